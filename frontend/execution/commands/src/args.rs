//! The arguments of a command, and the numbers in them.

use std::borrow::Cow;

use bytes::Bytes;
use tercet_common::{Database, Key, UnixMillis};

use super::{CommandError, Limits};

/// A function that returns the present time. Parsers get it from their caller, because this crate reads no
/// clock itself. It is a function, and not a value, so that commands without an expiry do not pay for it.
pub type Clock = fn() -> UnixMillis;

/// A cursor over a command's arguments. [`Args::finish`] refuses any arguments that the parser has not taken.
#[derive(Clone)]
pub struct Args {
    name: &'static str,
    args: std::vec::IntoIter<Bytes>,
    limits: Limits,
    database: Database,
    clock: Clock,
    is_from_script: bool,
    is_resp3: bool,
}

impl Args {
    /// Creates a cursor over `args`, which exclude the names of the command and subcommand. The command's
    /// keys are in `database`. `clock` serves only to refuse a relative expiry that would overflow.
    pub fn new(name: &'static str, database: Database, args: Vec<Bytes>, clock: Clock) -> Self {
        Self {
            name,
            args: args.into_iter(),
            limits: Limits::default(),
            database,
            clock,
            is_from_script: false,
            is_resp3: false,
        }
    }

    /// Replaces the default limits on the arguments by `limits`.
    pub fn within(self, limits: Limits) -> Self {
        Self { limits, ..self }
    }

    /// Marks the arguments as those of a command that a script calls.
    pub fn in_script(self) -> Self {
        Self { is_from_script: true, ..self }
    }

    pub(crate) fn is_from_script(&self) -> bool {
        self.is_from_script
    }

    /// Records whether the caller speaks RESP3.
    pub fn in_resp3(self, is_resp3: bool) -> Self {
        Self { is_resp3, ..self }
    }

    /// Whether the caller speaks RESP3. A command needs this only if its replies in the two protocol versions
    /// differ by more than the usual conversion of a [`crate::Reply`] to RESP2.
    pub fn is_resp3(&self) -> bool {
        self.is_resp3
    }

    /// The name of the command that these arguments belong to.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// The database in which the command's keys are looked up.
    pub fn database(&self) -> Database {
        self.database
    }

    /// Returns the clock against which relative expiries are checked for overflow.
    pub(crate) fn clock(&self) -> Clock {
        self.clock
    }

    /// Returns the server's limits that arguments are checked against, such as the maximum size of a value.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Returns the number of arguments that have not been taken yet.
    pub fn len(&self) -> usize {
        self.args.len()
    }

    pub fn is_empty(&self) -> bool {
        self.args.len() == 0
    }

    pub fn peek(&self) -> Option<&Bytes> {
        self.args.as_slice().first()
    }

    /// Returns the remaining arguments without taking them.
    pub(crate) fn peek_all(&self) -> &[Bytes] {
        self.args.as_slice()
    }

    /// Returns a cursor over `rest` that keeps this cursor's command name, limits, database and flags.
    pub(crate) fn with_rest(&self, rest: Vec<Bytes>) -> Self {
        Self { args: rest.into_iter(), ..*self }
    }

    /// Takes all remaining arguments, unparsed.
    pub fn rest(&mut self) -> Vec<Bytes> {
        self.args.by_ref().collect()
    }

    /// Takes all remaining arguments as keys of the command's database.
    pub fn rest_as_keys(&mut self) -> Result<Vec<Key>, CommandError> {
        let database = self.database;
        self.args.by_ref().map(|name| key(database, name)).collect()
    }

    pub fn next_bytes(&mut self) -> Result<Bytes, CommandError> {
        self.args.next().ok_or_else(|| wrong_arity(self.name))
    }

    pub fn next_key(&mut self) -> Result<Key, CommandError> {
        let name = self.next_bytes()?;
        self.key(name)
    }

    /// Returns the key with this name in the command's database.
    pub fn key(&self, name: Bytes) -> Result<Key, CommandError> {
        key(self.database, name)
    }

    /// Returns an error that names `action` if the cluster has several shards, where that action is not
    /// available.
    pub fn check_one_shard(&self, action: &str) -> Result<(), CommandError> {
        match self.limits.is_sharded {
            true => Err(CommandError::text(format!("ERR {action} is not allowed in cluster mode"))),
            false => Ok(()),
        }
    }

    /// Takes the next argument as the number of an existing database. In a cluster with several shards, any
    /// number but 0 is refused with an error that names `action`. See [`Self::check_one_shard`].
    pub fn next_database(&mut self, action: &str) -> Result<Database, CommandError> {
        const NO_INT: &str = "ERR value is out of range, value must between -2147483648 and 2147483647";
        let number = i32::try_from(self.next_i64()?).map_err(|_| CommandError::text(NO_INT))?;
        if number != 0 {
            self.check_one_shard(action)?;
        }
        let number = u16::try_from(number).ok().filter(|number| *number < self.limits.databases);
        number.and_then(Database::new).ok_or(CommandError::text("ERR DB index is out of range"))
    }

    pub fn next_i64(&mut self) -> Result<i64, CommandError> {
        parse_i64(&self.next_bytes()?).ok_or(CommandError::NOT_AN_INTEGER)
    }

    /// Takes the next argument as an integer of at least `min`. Any other argument gets the error `refusal`.
    pub fn next_at_least(&mut self, min: i64, refusal: &'static str) -> Result<i64, CommandError> {
        let number = parse_i64(&self.next_bytes()?).filter(|number| *number >= min);
        number.ok_or(CommandError::text(refusal))
    }

    /// Takes the next argument as a count, like [`Self::next_at_least`] with a `min` that is not negative.
    pub(crate) fn next_count(&mut self, min: i64, refusal: &'static str) -> Result<usize, CommandError> {
        Ok(usize::try_from(self.next_at_least(min, refusal)?).unwrap_or(usize::MAX))
    }

    /// Takes the number of a LIMIT option, up to which the members of an intersection are counted. A limit of
    /// 0 means all, and becomes `usize::MAX`.
    pub fn next_limit(&mut self) -> Result<usize, CommandError> {
        let limit = self.next_count(0, "ERR LIMIT can't be negative")?;
        Ok(if limit == 0 { usize::MAX } else { limit })
    }

    /// Takes the next argument if it is this keyword, in any case.
    pub fn take_keyword(&mut self, keyword: &str) -> bool {
        let hit = self.peek().is_some_and(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()));
        if hit {
            self.args.next();
        }
        hit
    }

    /// Takes the next argument if it is one of the keywords in `choices`, in any case, and returns the value
    /// that goes with it.
    pub fn take_choice<T: Copy>(&mut self, choices: &[(&str, T)]) -> Option<T> {
        choices.iter().find(|(keyword, _)| self.take_keyword(keyword)).map(|(_, value)| *value)
    }

    /// Returns the "wrong number of arguments" error for this command. Some commands report surplus arguments
    /// with it instead of a syntax error.
    pub fn wrong_arity(&self) -> CommandError {
        wrong_arity(self.name)
    }

    /// Ends the parsing, and returns a syntax error if any arguments are left.
    pub fn finish(&self) -> Result<(), CommandError> {
        if self.is_empty() { Ok(()) } else { Err(CommandError::SYNTAX) }
    }
}

pub fn key(database: Database, bytes: Bytes) -> Result<Key, CommandError> {
    Key::new(database, bytes).map_err(|e| CommandError::fatal(format!("ERR {e}")))
}

pub fn wrong_arity(name: &str) -> CommandError {
    CommandError::text(format!("ERR wrong number of arguments for '{name}' command"))
}

/// Returns the error for surplus arguments of a subcommand that Redis's arity check lets through and the
/// subcommand refuses itself. Give both names in capitals, as most clients send them.
pub fn wrong_subcommand_arity(container: &str, subcommand: &str) -> CommandError {
    CommandError::text(format!(
        "ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {container} HELP."
    ))
}

/// The maximum number of bytes of a client's input that an error message quotes.
pub const QUOTED_BYTES_MAX: usize = 128;

/// Returns the part of a client's word that an error message quotes: as in C, the bytes before the first NUL,
/// and at most [`QUOTED_BYTES_MAX`] of them.
pub fn quoted(word: &[u8]) -> Cow<'_, str> {
    quoted_to(word, QUOTED_BYTES_MAX)
}

/// Returns the part of a client's word that an error message quotes, like [`quoted`]: the bytes before the
/// first zero byte, but at most `max` of them.
pub fn quoted_to(word: &[u8], max: usize) -> Cow<'_, str> {
    let end = word.iter().position(|b| *b == 0).unwrap_or(word.len()).min(max);
    String::from_utf8_lossy(&word[..end])
}

/// Parses a signed 64-bit integer as strictly as Redis's `string2ll`: without spaces, a plus sign or leading
/// zeros.
pub fn parse_i64(text: &[u8]) -> Option<i64> {
    let digits = text.trim_prefix(b"-");
    // Nineteen digits cannot overflow the magnitude.
    if digits.len() > 19 || !matches!(digits, [b'1'..=b'9', ..]) {
        return (text == b"0").then_some(0);
    }
    let magnitude = digits
        .iter()
        .try_fold(0_u64, |sum, digit| digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0')))?;
    if digits.len() < text.len() {
        0_i64.checked_sub_unsigned(magnitude)
    } else {
        i64::try_from(magnitude).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_quote_the_start_of_a_word_only() {
        assert_eq!(quoted(b"a\0b"), "a");
        assert_eq!(quoted(&[b'x'; 1_000]).len(), QUOTED_BYTES_MAX);
        assert_eq!(quoted(b"\xff"), "\u{fffd}");
    }

    #[test]
    fn integers_are_parsed_as_redis_does() {
        for (text, value) in
            [("0", 0), ("-1", -1), ("9223372036854775807", i64::MAX), ("-9223372036854775808", i64::MIN)]
        {
            assert_eq!(parse_i64(text.as_bytes()), Some(value), "{text}");
        }
        for text in ["", "-", "+1", " 1", "1 ", "01", "-0", "9223372036854775808", "1.0", "0x1"] {
            assert_eq!(parse_i64(text.as_bytes()), None, "{text}");
        }
    }
}
