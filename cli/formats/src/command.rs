//! Commands as Redis writes them to its AOF and to its replicas: RESP arrays of strings.

use std::io::{self, BufRead, Read};

use bytes::Bytes;
use redis_protocol::resp2::decode::decode_range;
use redis_protocol::resp2::types::RangeFrame;

/// The longest valid header line such as `*3` or `$5`, in bytes: a marker, 20 digits and CRLF.
const HEAD_BYTES_MAX: u64 = 23;
/// The most bytes that are allocated for a word in advance. Its stated length may be false, so further memory is
/// allocated only as the bytes arrive.
const RESERVED_BYTES_MAX: u64 = 1024 * 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("it ends in the middle of a command")]
    CutOff,
    #[error("{0}")]
    Damaged(&'static str),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads the next command. Returns its words, of which there is at least one, and the number of bytes consumed.
pub(crate) fn read(input: &mut impl BufRead) -> Result<(Vec<Bytes>, u64), Error> {
    let mut input = input.take(u64::MAX);
    let mut line = Vec::new();
    let count = head(&mut input, &mut line, b'*', "it does not start with * and a count")?;
    if count == 0 {
        return Err(Error::Damaged("it has no words"));
    }
    let mut words = Vec::new();
    for _ in 0..count {
        let arrived = match input.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => &[][..],
            arrived => arrived?,
        };
        if let Some((word, len)) = whole_word(arrived) {
            words.push(word);
            input.consume(len);
            continue;
        }
        let len = head(&mut input, &mut line, b'$', "a word does not start with $ and a length")?;
        let len = len.saturating_add(2);
        let mut word = Vec::with_capacity(len.min(RESERVED_BYTES_MAX) as usize);
        if ((&mut input).take(len).read_to_end(&mut word)? as u64) < len {
            return Err(Error::CutOff);
        }
        if !word.ends_with(b"\r\n") {
            return Err(Error::Damaged("a word is not as long as it says"));
        }
        word.truncate(word.len() - 2);
        words.push(word.into());
    }
    Ok((words, u64::MAX - input.limit()))
}

/// The first word and how many bytes it takes, if it is intact and all of it has arrived.
///
/// `redis-protocol` gets only strings. Given an array, it would recurse into nested ones, and parse
/// all words again whenever more bytes arrive. It does not check the two bytes that end a string.
fn whole_word(arrived: &[u8]) -> Option<(Bytes, usize)> {
    let [b'$', b'0'..=b'9', ..] = arrived else { return None };
    let (RangeFrame::BulkString((start, end)), len) = decode_range(arrived).ok()?? else { return None };
    let is_intact = start as u64 <= HEAD_BYTES_MAX && arrived[end..].starts_with(b"\r\n");
    is_intact.then(|| (Bytes::copy_from_slice(&arrived[start..end]), len))
}

/// Reads a header line such as `*3` that starts with `marker`, and returns its number. `line` is a scratch buffer, and
/// `wrong` is the error message for a malformed line.
fn head(input: &mut impl BufRead, line: &mut Vec<u8>, marker: u8, wrong: &'static str) -> Result<u64, Error> {
    line.clear();
    let len = input.take(HEAD_BYTES_MAX).read_until(b'\n', line)? as u64;
    let Some((first, rest)) = line.split_first() else { return Err(Error::CutOff) };
    let (digits, end) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    match end {
        b"\r\n" if *first == marker => number(digits).ok_or(Error::Damaged(wrong)),
        b"" | b"\r" if *first == marker && len < HEAD_BYTES_MAX => Err(Error::CutOff),
        _ => Err(Error::Damaged(wrong)),
    }
}

pub(crate) fn number<T: std::str::FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}

pub(crate) fn is(word: &[u8], keyword: &str) -> bool {
    word.eq_ignore_ascii_case(keyword.as_bytes())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::BufReader;

    use super::*;

    #[test]
    fn a_command_is_the_same_however_its_bytes_arrive() {
        let command = b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$10\r\n\r\n$1\r\n*1\r\n\r\n";
        let words = ["SET", "", "\r\n$1\r\n*1\r\n"].map(Bytes::from).to_vec();
        let twice = command.repeat(2);
        for piece in 1..=twice.len() {
            for cut in command.len()..twice.len() {
                let mut input = BufReader::with_capacity(piece, &twice[..cut]);
                assert_eq!(read(&mut input).unwrap(), (words.clone(), command.len() as u64));
                assert!(matches!(read(&mut input), Err(Error::CutOff)), "{piece}, {cut}");
            }
        }
    }

    #[test]
    fn only_strings_of_the_declared_length_are_words() {
        let (nested, padded) = ("*1\r\n".repeat(100_000), format!("${}\r\n\r\n", "0".repeat(100)));
        for word in [&*nested, &*padded, ":1\r\n", "$-1\r\n", "$\r\n", "$+1\r\na\r\n", "$1\r\nabc", "$x"] {
            let command = format!("*1\r\n{word}");
            for piece in [1, command.len()] {
                let outcome = read(&mut BufReader::with_capacity(piece, command.as_bytes()));
                assert!(matches!(outcome, Err(Error::Damaged(_))), "{word:.30}");
            }
        }
    }

    #[test]
    fn declared_sizes_are_not_allocated() {
        let command = format!("*{0}\r\n${0}\r\nab", isize::MAX);
        assert_matches!(read(&mut command.as_bytes()), Err(Error::CutOff));
    }
}
