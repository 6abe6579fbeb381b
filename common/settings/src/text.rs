//! Text as editors and shells save it: UTF-8 or UTF-16, with or without a byte order mark.

use std::io::{self, BufReader, Cursor, Read};

/// The byte order mark in UTF-8.
pub const MARK: &[u8] = "\u{feff}".as_bytes();

/// Yields `source` as UTF-8 without a mark. UTF-16 is recognised by its mark, or by two ASCII
/// characters at its start. Any other input passes unchanged, so it may be binary.
pub fn decode<'a>(mut source: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    source.by_ref().take(4).read_to_end(&mut start)?;
    let (mark_len, unit): (usize, Option<ByteOrder>) = match start[..] {
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [1..0x80, 0, 1..0x80, 0] => (0, Some(u16::from_le_bytes)),
        [0, 1..0x80, 0, 1..0x80] => (0, Some(u16::from_be_bytes)),
        _ if start.starts_with(MARK) => (MARK.len(), None),
        _ => (0, None),
    };
    let source = Cursor::new(start.split_off(mark_len)).chain(source);
    Ok(match unit {
        Some(unit) => {
            Box::new(Utf16 { source: BufReader::new(source).bytes(), unit, decoded: Cursor::default() })
        }
        None => Box::new(source),
    })
}

/// Reads all of `source` as UTF-8, converted by [`decode`]. Fails if the result is longer than `bytes_max` bytes.
pub fn read(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    if decode(source)?.take(bytes_max + 1).read_to_end(&mut text)? as u64 > bytes_max {
        return Err(invalid(&format!("larger than {bytes_max} bytes")));
    }
    Ok(text)
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

type ByteOrder = fn([u8; 2]) -> u16;

/// A reader that converts UTF-16 to UTF-8. It fails on malformed input, since a replacement character would change a
/// key or a password.
struct Utf16<R> {
    source: io::Bytes<BufReader<R>>,
    unit: ByteOrder,
    /// The UTF-8 bytes of the current character, and how many of them have been read.
    decoded: Cursor<String>,
}

impl<R: Read> Utf16<R> {
    fn next_unit(&mut self) -> io::Result<Option<u16>> {
        let Some(first) = self.source.next().transpose()? else { return Ok(None) };
        let second = self.source.next().ok_or_else(|| invalid("the UTF-16 text is cut off"))??;
        Ok(Some((self.unit)([first, second])))
    }

    fn next_char(&mut self) -> io::Result<Option<char>> {
        let first = self.next_unit()?;
        let second = if matches!(first, Some(0xd800..0xdc00)) { self.next_unit()? } else { None };
        let decoded = char::decode_utf16(first.into_iter().chain(second)).next();
        decoded.transpose().map_err(|_| invalid("the UTF-16 text has half a surrogate pair"))
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.decoded.position() == self.decoded.get_ref().len() as u64 {
            let next = self.next_char()?;
            self.decoded.set_position(0);
            self.decoded.get_mut().clear();
            self.decoded.get_mut().extend(next);
        }
        self.decoded.read(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "pa\u{df}\u{1f511}\u{feff}\r\n".repeat(2_000);
        for saved in [text.clone(), format!("\u{feff}{text}")] {
            let little = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for bytes in [little, big, saved.into_bytes()] {
                assert!(read(&bytes[..], text.len() as u64).unwrap() == text.as_bytes());
            }
        }
        for other in [&b""[..], b"a", b"\xef\xbb", b"REDIS\0\xff"] {
            assert_eq!(read(other, 9).unwrap(), other);
        }
    }

    #[test]
    fn nothing_is_replaced_or_truncated() {
        for (bytes, error) in [
            (&b"\xff\xfea\0b"[..], "cut off"),
            (b"\xff\xfe\0\xd8", "surrogate"),
            (b"\xff\xfe\0\xdca\0", "surrogate"),
            (b"12345", "larger than 4"),
        ] {
            assert!(read(bytes, 4).unwrap_err().to_string().contains(error), "{error}");
        }
    }
}
