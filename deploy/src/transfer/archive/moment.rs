//! Moments as people write them.

use anyhow::{Context, bail};
use chrono::{DateTime, MappedLocalTime, NaiveDateTime, TimeZone};
use tercet_common::UnixMillis;

use crate::units::duration;

const EXPECTED: &str =
    "expected a moment such as 2026-12-27T14:03:00Z, \"2026-12-27 14:03\", 14:03 or \"10 minutes ago\"";

/// A time without a zone is in `zone`, and one without a date is on the day of `now`.
pub(super) fn parse(text: &str, now: UnixMillis, zone: &impl TimeZone) -> anyhow::Result<UnixMillis> {
    let text = text.trim();
    if let Some(span) = text.to_ascii_lowercase().strip_suffix("ago") {
        return millis(span).map(|span| UnixMillis(now.0 - span)).context(EXPECTED);
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return millis(&format!("{seconds}s")).map(UnixMillis).context(EXPECTED);
    }
    let today = zone.timestamp_millis_opt(now.0).single().context("the clock is wrong")?.date_naive();
    let text = text.to_ascii_uppercase().replace("UTC", "Z").replace('T', " ");
    for dated in [text.clone(), format!("{today} {text}"), format!("{text} 00:00")] {
        for format in ["%F %T%.f", "%F %R"] {
            if let Ok(at) = DateTime::parse_from_str(&dated, &format!("{format} %#z")) {
                return Ok(UnixMillis(at.timestamp_millis()));
            }
            match NaiveDateTime::parse_from_str(&dated, format).map(|at| zone.from_local_datetime(&at)) {
                Ok(MappedLocalTime::Single(at)) => return Ok(UnixMillis(at.timestamp_millis())),
                Ok(_) => bail!("the clocks were changed at that local time: add its offset, such as +01:00"),
                Err(_) => {}
            }
        }
    }
    bail!(EXPECTED)
}

/// `90s`, `10 minutes`, `1.5 days`.
fn millis(span: &str) -> Option<i64> {
    let (number, unit) = span.split_at(span.find(char::is_alphabetic)?);
    let (unit, factor) = match unit.trim() {
        "sec" | "secs" | "second" | "seconds" => ("s", 1),
        "mins" | "minute" | "minutes" => ("m", 1),
        "hour" | "hours" => ("h", 1),
        "day" | "days" => ("d", 1),
        "week" | "weeks" => ("d", 7),
        short => (short, 1),
    };
    (duration(&format!("{number}{unit}")).ok()?.as_millis() * factor).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_absolute_local_or_relative() {
        let (at, zone) = (1_798_380_180_000, chrono::FixedOffset::east_opt(3600).unwrap());
        let offset = |text| parse(text, UnixMillis(at + 600_000), &zone).ok().map(|moment| moment.0 - at);
        for text in [
            "2026-12-27T14:03:00Z",
            "2026-12-27t14:03z",
            "2026-12-27 14:03:00 UTC",
            "2026-12-27T09:03:00-05:00",
            "2026-12-27 16:03:00+02",
            "2026-12-27 15:03",
            "15:03:00",
            "10 minutes ago",
            "600s ago",
            "@1798380180",
        ] {
            assert_eq!(offset(text), Some(0), "{text}");
        }
        assert_eq!(offset("2026-12-27T14:03:00.123456Z"), Some(123));
        assert_eq!(offset("@1798380180.5"), Some(500));
        assert_eq!(offset("2026-12-27"), offset("00:00"));
        for text in
            ["", "ago", "10 ago", "1 month ago", "-1h ago", "2026-02-30 10:00", "15:03 CET", "1798380180"]
        {
            assert_eq!(offset(text), None, "{text}");
        }
    }
}
