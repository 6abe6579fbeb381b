//! Commands as Redis writes them to its AOF and to its replicas: RESP arrays of strings.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

/// A marker, 20 digits and the line's end.
const HEAD_BYTES_MAX: u64 = 23;
/// A length may be a lie, so more than this is allocated only as it arrives.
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

/// The words of the next command, at least one, and how many bytes it took.
pub(crate) fn read(input: &mut impl BufRead) -> Result<(Vec<Bytes>, u64), Error> {
    let mut input = input.take(u64::MAX);
    let mut line = Vec::new();
    let count = head(&mut input, &mut line, b'*', "it does not start with * and a count")?;
    if count == 0 {
        return Err(Error::Damaged("it has no words"));
    }
    let mut words = Vec::new();
    for _ in 0..count {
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

/// The number in a line such as `*3`.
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
