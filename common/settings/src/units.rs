//! Durations and byte sizes as people write them: `500ms`, `2s`, `64MiB`.

use std::time::Duration;

const DURATION_UNITS: &[(&str, u64)] =
    &[("ms", 1), ("s", 1_000), ("min", 60_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

/// The decimal size units and their factors. They match only in exactly these spellings, which existing settings rely
/// on.
const SI_BYTE_UNITS: &[(&str, u64)] =
    &[("kB", 1_000), ("KB", 1_000), ("MB", 1_000_000), ("GB", 1_000_000_000), ("TB", 1_000_000_000_000)];

/// The size units of redis.conf and the binary units, with their factors. They match in upper or lower case.
const BYTE_UNITS: &[(&str, u64)] = &[
    ("b", 1),
    ("k", 1_000),
    ("kb", 1 << 10),
    ("ki", 1 << 10),
    ("kib", 1 << 10),
    ("m", 1_000_000),
    ("mb", 1 << 20),
    ("mi", 1 << 20),
    ("mib", 1 << 20),
    ("g", 1_000_000_000),
    ("gb", 1 << 30),
    ("gi", 1 << 30),
    ("gib", 1 << 30),
    ("t", 1_000_000_000_000),
    ("tb", 1 << 40),
    ("ti", 1 << 40),
    ("tib", 1 << 40),
];

/// Parses a duration such as `500ms`, `1.5s`, `2m` or `1h`, to the millisecond. `0` needs no unit. The error describes
/// the expected form.
pub fn duration(text: &str) -> Result<Duration, String> {
    let expected = || "a duration such as 500ms, 2s, 1m or 1h".to_owned();
    scaled(text, DURATION_UNITS, false).map(Duration::from_millis).ok_or_else(expected)
}

/// Parses a size such as `64MiB`, `1.5GiB`, `500kB`, `512mb` or `2G`, or a plain number of bytes. The error describes
/// the expected form.
pub fn bytes(text: &str) -> Result<usize, String> {
    let expected = || "a size such as 65536, 64KiB, 256MiB or 1GiB".to_owned();
    scaled(text, SI_BYTE_UNITS, true)
        .or_else(|| scaled(&text.to_ascii_lowercase(), BYTE_UNITS, true))
        .and_then(|n| usize::try_from(n).ok())
        .ok_or_else(expected)
}

/// Parses a decimal number with one of `units`, and multiplies it by the unit's factor. With `plain`, a whole number
/// needs no unit. Returns `None` if the text is malformed or the result overflows.
fn scaled(text: &str, units: &[(&str, u64)], plain: bool) -> Option<u64> {
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = (text.get(..split)?, text.get(split..)?.trim_start());
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: u64 = whole.parse().ok()?;
    let factor = match units.iter().find(|(name, _)| *name == unit) {
        Some((_, factor)) => *factor,
        None if unit.is_empty() && (plain || whole == 0) && fraction.is_empty() => 1,
        None => return None,
    };
    let part = match fraction {
        "" if number.ends_with('.') => return None,
        "" => 0,
        // Nine digits are finer than any unit here needs.
        digits if digits.len() <= 9 => {
            let scale = 10u64.checked_pow(u32::try_from(digits.len()).ok()?)?;
            u64::try_from(u128::from(digits.parse::<u64>().ok()?) * u128::from(factor) / u128::from(scale))
                .ok()?
        }
        _ => return None,
    };
    whole.checked_mul(factor)?.checked_add(part)
}

/// Formats a number of milliseconds in a single, coarse unit, such as `350 ms`, `12 s`, `3 min`, `5 h` or `2 d`.
pub fn age(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms} ms"),
        1_000..120_000 => format!("{} s", ms / 1_000),
        120_000..7_200_000 => format!("{} min", ms / 60_000),
        7_200_000..172_800_000 => format!("{} h", ms / 3_600_000),
        _ => format!("{} d", ms / 86_400_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, millis) in
            [("500ms", 500), ("2s", 2_000), ("1.5s", 1_500), ("1m", 60_000), ("2 h", 7_200_000), ("0", 0)]
        {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "ms", "-1s", "1.s", "1..2s", "5 parsecs", "99999999999999999999h", "1e3s", "½s"]
        {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn sizes() {
        for (text, n) in [
            ("65536", 65_536),
            ("64KiB", 65_536),
            ("1.5GiB", 1_610_612_736),
            ("2 MB", 2_000_000),
            ("512mb", 512 << 20),
            ("1Gb", 1 << 30),
            ("2G", 2_000_000_000),
            ("1TiB", 1 << 40),
            ("64Mi", 64 << 20),
            ("0", 0),
        ] {
            assert_eq!(bytes(text), Ok(n), "{text}");
        }
        for text in ["", "MiB", "64mibs", "1.5", "-1", "18446744073709551616", "20000000000GiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }
}
