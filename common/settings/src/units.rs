//! Durations and byte sizes as people write them: `500ms`, `2s`, `64MiB`.

use std::time::Duration;

use bytesize::ByteSize;
use jiff::SpanRelativeTo;
use jiff::fmt::friendly::SpanParser;

/// The only spellings in which a size unit of two letters is decimal. In any other it is binary, as in redis.conf.
const DECIMAL_UNITS: [&str; 5] = ["kB", "KB", "MB", "GB", "TB"];

/// Parses a duration such as `500ms`, `1.5s`, `2m` or `10 minutes`, to the millisecond. `0` needs no unit. The error
/// describes the expected form.
///
/// It has one unit, from milliseconds to weeks.
pub fn duration(text: &str) -> Result<Duration, String> {
    let (text, unit) = (text.trim(), unit_of(text));
    let millis = if text == "0" { Some(0) } else { millis_of(text.trim_suffix(unit).trim_end(), unit) };
    millis.map(Duration::from_millis).ok_or_else(|| "a duration such as 500ms, 2s, 1m or 1h".to_owned())
}

/// Multiplies a decimal number by a unit. The library reads them one by one, since it takes no fraction of a day.
fn millis_of(number: &str, unit: &str) -> Option<u64> {
    let is_taken = unit.starts_with(['s', 'm', 'h', 'd', 'w']) && unit.chars().all(char::is_alphabetic);
    let unit = is_taken.then(|| SpanParser::new().parse_span(format!("1{unit}")).ok())??;
    let unit = unit.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.unsigned_abs().as_millis();
    let billionths = SpanParser::new().parse_unsigned_duration(format!("{number}s")).ok()?.as_nanos();
    (billionths.checked_mul(unit).filter(|_| unit > 0)? / 1_000_000_000).try_into().ok()
}

/// Parses a size such as `64MiB`, `1.5GiB`, `500kB`, `512mb` or `2G`, or a whole number of bytes. The error describes
/// the expected form.
pub fn bytes(text: &str) -> Result<usize, String> {
    let (text, unit) = (text.trim(), unit_of(text));
    let size = match text.strip_suffix(['b', 'B']) {
        _ if unit.is_empty() => text.parse().ok().map(ByteSize),
        Some(start) if unit.len() == 2 && !DECIMAL_UNITS.contains(&unit) => format!("{start}iB").parse().ok(),
        _ => text.parse().ok(),
    };
    // The library gives the highest number for a size that overflows.
    let size = size.filter(|size| size.0 < u64::MAX).and_then(|size| size.0.try_into().ok());
    size.ok_or_else(|| "a size such as 65536, 64KiB, 256MiB or 1GiB".to_owned())
}

/// Returns what follows the number at the start of `text`.
fn unit_of(text: &str) -> &str {
    text.trim().trim_start_matches(|c: char| c.is_ascii_digit() || c == '.').trim_start()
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
        assert_eq!(["1.5d", "2 weeks"].map(duration), [36, 336].map(|hours| Ok(Duration::from_hours(hours))));
        for text in ["", "5", "ms", "-1s", "1.s", "1..2s", "5 parsecs", "99999999999999999999h", "1e3s", "½s"]
        {
            assert!(duration(text).is_err(), "{text}");
        }
        for text in
            ["5M", "1month", "1y", "500us", "5micros", "1 5s", "1m30s", "18446744073709551615s 1000ms"]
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
            ("1gb", 1 << 30),
            ("1 gB", 1 << 30),
            ("1kB", 1_000),
            ("1k", 1_000),
            ("1kib", 1_024),
            ("7b", 7),
        ] {
            assert_eq!(bytes(text), Ok(n), "{text}");
        }
        for text in ["", "MiB", "64mibs", "1.5", "-1", "18446744073709551616", "20000000000GiB"] {
            assert!(bytes(text).is_err(), "{text}");
        }
    }
}
