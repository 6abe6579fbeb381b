//! Reads a time in a format of C's `strptime`.
//!
//! jiff is stricter than C: it wants a name at the length that its specifier writes, and an offset with or without its
//! colon. So the format is tried in each spelling that C would accept.

use jiff::fmt::strtime::BrokenDownTime;

/// The specifiers that jiff only writes, and what they stand for in the POSIX locale.
const SHORTHANDS: [(&str, &str); 4] =
    [("%c", "%a %b %e %T %Y"), ("%r", "%I:%M:%S %p"), ("%x", "%D"), ("%X", "%T")];
/// Specifiers, each with the one that reads its other spelling.
const OTHER_SPELLINGS: [(&str, &str); 3] = [("%A", "%a"), ("%B", "%b"), ("%z", "%:::z")];

/// Reads as much of `text` as `format` can, and returns the time with the rest of the text.
pub fn parse_prefix<'a>(format: &str, text: &'a str) -> Option<(BrokenDownTime, &'a str)> {
    let read = |format: &str| {
        let (time, len) = BrokenDownTime::parse_prefix(format, text).ok()?;
        Some((time, text.get(len..)?))
    };
    if let Some(whole @ (_, "")) = read(format) {
        return Some(whole);
    }
    let mut formats = vec![SHORTHANDS.into_iter().fold(format.to_owned(), |format, it| respell(&format, it))];
    for spelling in OTHER_SPELLINGS {
        formats.extend(Vec::from_iter(formats.iter().map(|format| respell(format, spelling))));
    }
    formats.iter().filter_map(|format| read(format)).min_by_key(|(_, rest)| rest.len())
}

/// Replaces a specifier in `format`. The escape `%%` begins none.
fn respell(format: &str, (specifier, other): (&str, &str)) -> String {
    Vec::from_iter(format.split("%%").map(|part| part.replace(specifier, other))).join("%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_offsets_are_read_in_each_spelling() {
        for (format, text) in [
            ("%A %B %d %Y %T %z", "Sunday December 27 2026 15:03:00 +0100"),
            ("%A %B %d %Y %X %z", "Sun December 27 2026 15:03:00 +01:00"),
            ("%A %B %d %Y %r %z", "Sunday Dec 27 2026 03:03:00 PM +01"),
            ("%%c %c %z", "%c Sun Dec 27 14:03:00 2026 +0000"),
        ] {
            let (time, rest) = parse_prefix(format, text).expect(text);
            assert_eq!((time.to_timestamp().unwrap().as_second(), rest), (1_798_380_180, ""), "{text}");
        }
        assert_eq!(parse_prefix("%B", "Dec 27").unwrap().1, " 27");
        assert!(parse_prefix("%B", "De").is_none());
    }
}
