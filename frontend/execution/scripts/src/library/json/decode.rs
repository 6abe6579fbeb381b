//! Decodes JSON to Lua values for `cjson`, without recursion.

use mlua::{Lua, Table, Value};

use super::{ARRAY_MARK, DEPTH_MAX, JsonOptions};
use crate::raise::{Args, Raise};
use crate::run::check;

const VALUES_PER_CHECK: usize = 10_000;

#[derive(Debug, PartialEq)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    Text(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Wrong(&'static str),
}

impl Token {
    /// Returns the name that error messages use for this token.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::Text(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Wrong(text) => text,
        }
    }
}

/// A JSON array or object that is being decoded, and whose closing bracket has not been read yet. An object
/// also holds the key of the member whose value comes next.
enum Open {
    Array { table: Table, len: i64 },
    Object { table: Table, key: Vec<u8> },
}

pub(super) fn decode(args: &Args<'_>, options: &JsonOptions) -> Result<Value, Raise> {
    if args.len() != 1 {
        return Err(Raise::Argument(1, "expected 1 argument".to_owned()));
    }
    let text = args.string(1)?;
    let text = text.as_bytes();
    if text.len() >= 2 && text[..2].contains(&0) {
        return Err(Raise::text("JSON parser does not support UTF-16 or UTF-32"));
    }
    let mut reader = Reader { text: &text, at: 0, token_at: 0, allows_invalid: options.decode_invalid };
    let value = value(args.lua, &mut reader, options)?;
    match reader.next() {
        Token::End => Ok(value),
        token => Err(reader.expected("the end", &token)),
    }
}

fn value(lua: &Lua, reader: &mut Reader<'_>, options: &JsonOptions) -> Result<Value, Raise> {
    let of_arrays = options.marks_arrays.then(|| lua.create_table_from([(ARRAY_MARK, true)])).transpose()?;
    let mut open: Vec<Open> = Vec::new();
    let mut token = reader.next();
    let mut count = 0;
    loop {
        count += 1;
        if count % VALUES_PER_CHECK == 0 {
            check(lua)?;
        }
        // Reads the next value: a scalar, or a collection that is opened and may be closed at once.
        let mut value = match token {
            Token::Text(text) => Value::String(lua.create_string(text)?),
            Token::Number(n) => Value::Number(n),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin | Token::ArrayBegin => {
                let depth = open.len() as i64 + 1;
                if depth > options.decode_max_depth.min(DEPTH_MAX) {
                    let at = reader.at;
                    return Err(Raise::text(format!(
                        "Found too many nested data structures ({depth}) at character {at}"
                    )));
                }
                let table = lua.create_table()?;
                let is_array = token == Token::ArrayBegin;
                if is_array && of_arrays.is_some() {
                    table.set_metatable(of_arrays.clone())?;
                }
                token = reader.next();
                match token {
                    Token::ArrayEnd if is_array => Value::Table(table),
                    Token::ObjectEnd if !is_array => Value::Table(table),
                    _ if is_array => {
                        open.push(Open::Array { table, len: 0 });
                        continue;
                    }
                    _ => {
                        let key = reader.key(token)?;
                        open.push(Open::Object { table, key });
                        token = reader.next();
                        continue;
                    }
                }
            }
            token => return Err(reader.expected("value", &token)),
        };
        // Puts the value into the innermost open collection, and closes the collections that end after it.
        loop {
            let Some(last) = open.last_mut() else { return Ok(value) };
            token = reader.next();
            match last {
                Open::Array { table, len } => {
                    *len += 1;
                    table.raw_set(*len, value)?;
                    match token {
                        Token::Comma => break,
                        Token::ArrayEnd => value = Value::Table(table.clone()),
                        token => return Err(reader.expected("comma or array end", &token)),
                    }
                }
                Open::Object { table, key } => {
                    table.raw_set(lua.create_string(&*key)?, value)?;
                    match token {
                        Token::Comma => {
                            token = reader.next();
                            *key = reader.key(token)?;
                            break;
                        }
                        Token::ObjectEnd => value = Value::Table(table.clone()),
                        token => return Err(reader.expected("comma or object end", &token)),
                    }
                }
            }
            open.pop();
        }
        token = reader.next();
    }
}

struct Reader<'a> {
    text: &'a [u8],
    at: usize,
    token_at: usize,
    /// Whether the decoder accepts numbers that JSON does not allow: `inf`, `nan`, hexadecimal numbers and
    /// leading zeros.
    allows_invalid: bool,
}

impl Reader<'_> {
    fn expected(&self, what: &str, found: &Token) -> Raise {
        let at = self.token_at + 1;
        Raise::text(format!("Expected {what} but found {} at character {at}", found.name()))
    }

    /// Takes `token` as the key of an object member, and consumes the colon after it.
    fn key(&mut self, token: Token) -> Result<Vec<u8>, Raise> {
        let Token::Text(key) = token else { return Err(self.expected("object key string", &token)) };
        match self.next() {
            Token::Colon => Ok(key),
            token => Err(self.expected("colon", &token)),
        }
    }

    fn next(&mut self) -> Token {
        while matches!(self.text.get(self.at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
        self.token_at = self.at;
        let rest = &self.text[self.at..];
        let (token, len) = match rest {
            [] | [0, ..] => (Token::End, 0),
            [b'{', ..] => (Token::ObjectBegin, 1),
            [b'}', ..] => (Token::ObjectEnd, 1),
            [b'[', ..] => (Token::ArrayBegin, 1),
            [b']', ..] => (Token::ArrayEnd, 1),
            [b',', ..] => (Token::Comma, 1),
            [b':', ..] => (Token::Colon, 1),
            [b'"', ..] => return self.string(),
            [b'-' | b'0'..=b'9', ..] => return self.number(),
            _ if rest.starts_with(b"true") => (Token::Boolean(true), 4),
            _ if rest.starts_with(b"false") => (Token::Boolean(false), 5),
            _ if rest.starts_with(b"null") => (Token::Null, 4),
            [b'+' | b'i' | b'I' | b'n' | b'N', ..] if self.allows_invalid && is_invalid_number(rest) => {
                return self.number();
            }
            _ => (Token::Wrong("invalid token"), 0),
        };
        self.at += len;
        token
    }

    fn wrong(&mut self, why: &'static str) -> Token {
        self.token_at = self.at;
        Token::Wrong(why)
    }

    fn string(&mut self) -> Token {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let rest = &self.text[self.at..];
            match rest {
                [] | [0, ..] => return self.wrong("unexpected end of string"),
                [b'"', ..] => break,
                [b'\\', b'u', ..] => match unicode(rest) {
                    Some((c, len)) => {
                        text.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
                        self.at += len;
                    }
                    None => return self.wrong("invalid unicode escape code"),
                },
                [b'\\', escape, ..] => {
                    text.push(match escape {
                        b'"' | b'\\' | b'/' => *escape,
                        b'b' => 0x08,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 0x0c,
                        b'r' => b'\r',
                        _ => return self.wrong("invalid escape code"),
                    });
                    self.at += 2;
                }
                [b'\\'] => return self.wrong("invalid escape code"),
                _ => {
                    let plain = rest.iter().position(|b| matches!(b, 0 | b'"' | b'\\')).unwrap_or(rest.len());
                    text.extend_from_slice(&rest[..plain]);
                    self.at += plain;
                }
            }
        }
        self.at += 1;
        Token::Text(text)
    }

    /// Reads a number token, taking as much of the input as C's `strtod` would.
    fn number(&mut self) -> Token {
        let rest = &self.text[self.at..];
        if !self.allows_invalid && is_invalid_number(rest) {
            return self.wrong("invalid number");
        }
        match float(rest) {
            Some((value, len)) => {
                self.at += len;
                Token::Number(value)
            }
            None => self.wrong("invalid number"),
        }
    }
}

/// Whether C reads this as a number although JSON does not allow it.
fn is_invalid_number(text: &[u8]) -> bool {
    let unsigned = text.trim_prefix(b"-");
    match unsigned {
        _ if text.starts_with(b"+") => true,
        [b'0', next, ..] => matches!(next, b'x' | b'X' | b'0'..=b'9'),
        _ => starts_with_word(unsigned, b"inf") || starts_with_word(unsigned, b"nan"),
    }
}

fn starts_with_word(text: &[u8], word: &[u8]) -> bool {
    text.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word))
}

/// Parses the number at the start of `text`, in decimal or hexadecimal or as `inf` or `nan`. Returns it with
/// the number of bytes that it takes, or `None` if the text starts with no number.
fn float(text: &[u8]) -> Option<(f64, usize)> {
    let sign_len = usize::from(matches!(text, [b'+' | b'-', ..]));
    let sign = if text.starts_with(b"-") { -1.0 } else { 1.0 };
    let unsigned = &text[sign_len..];
    for (word, value) in [(&b"infinity"[..], f64::INFINITY), (b"inf", f64::INFINITY), (b"nan", f64::NAN)] {
        if starts_with_word(unsigned, word) {
            return Some((sign * value, sign_len + word.len()));
        }
    }
    let digits = |text: &[u8]| text.iter().take_while(|b| b.is_ascii_digit()).count();
    if let [b'0', b'x' | b'X', hex @ ..] = unsigned {
        let len = hex.iter().take_while(|b| b.is_ascii_hexdigit()).count();
        if len > 0 {
            let digit = |b: &u8| f64::from(char::from(*b).to_digit(16).unwrap_or(0));
            let value = hex[..len].iter().fold(0.0, |value, b| value * 16.0 + digit(b));
            return Some((sign * value, sign_len + 2 + len));
        }
    }
    let mut len = digits(unsigned);
    let mut count = len;
    if unsigned.get(len) == Some(&b'.') {
        let decimals = digits(&unsigned[len + 1..]);
        count += decimals;
        len += 1 + decimals;
    }
    if count == 0 {
        return None;
    }
    if let Some(b'e' | b'E') = unsigned.get(len) {
        let exponent = &unsigned[len + 1..];
        let sign_len = usize::from(matches!(exponent, [b'+' | b'-', ..]));
        let exponent_len = digits(&exponent[sign_len..]);
        if exponent_len > 0 {
            len += 1 + sign_len + exponent_len;
        }
    }
    let value: f64 = std::str::from_utf8(&unsigned[..len]).ok()?.parse().ok()?;
    Some((sign * value, sign_len + len))
}

/// Decodes an escape such as `\u00e4`, or a surrogate pair of them, and returns the character with the length
/// of its escape.
fn unicode(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
        digits.iter().try_fold(0, |value, b| Some(value << 4 | char::from(*b).to_digit(16)?))
    };
    let high = unit(0)?;
    if !(0xd800..0xe000).contains(&high) {
        return Some((char::from_u32(high)?, 6));
    }
    let low = unit(6).filter(|low| (0xdc00..0xe000).contains(low))?;
    // If the first unit is a low surrogate, the code lies beyond Unicode's range, and is refused.
    let code = ((high & 0x7ff) << 10 | (low & 0x3ff)) + 0x1_0000;
    Some((char::from_u32(code)?, 12))
}
