//! Parses the moment of `tercet restore --at`, which may be a date and time, a time of day, a Unix time, or a phrase such
//! as "10 minutes ago".

use anyhow::{Context, bail};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::{Offset, TimeZone};
use tercet_cli::units::duration;
use tercet_common::{UnixMillis, strptime};

const EXPECTED: &str =
    "expected a moment such as 2026-12-27T14:03:00Z, \"2026-12-27 14:03\", 14:03 or \"10 minutes ago\"";
/// The forms of a moment in the notation of `strptime`, each as the parts before and after its optional zone. Those with a
/// weekday are what `date` prints in the English locales.
const FORMS: [(&str, &str); 12] = [
    ("%FT%T%.f", ""),
    ("%FT%R", ""),
    ("%F %T%.f", ""),
    ("%F %R", ""),
    ("%Y%m%dT%H%M%S%.f", ""),
    ("%T%.f", ""),
    ("%R", ""),
    ("%A %B %d %T", " %Y"),
    ("%A %B %d %r", " %Y"),
    ("%A %d %B %T", " %Y"),
    ("%A %d %B %Y %r", ""),
    ("%A %d %B %Y %T", ""),
];

pub(super) fn local_zone() -> TimeZone {
    // As for `date`, a zone that is unknown is UTC.
    TimeZone::try_system().unwrap_or(TimeZone::UTC)
}

/// Parses a moment, absolute or relative to `now`. A time without a zone is in the zone `local`. A time without a date
/// is on the current day of its zone.
pub(super) fn parse(text: &str, now: UnixMillis, local: &TimeZone) -> anyhow::Result<UnixMillis> {
    let text = text.trim().to_ascii_lowercase();
    let millis = |span: &str| duration(span).ok().and_then(|span| i64::try_from(span.as_millis()).ok());
    if let Some(span) = text.strip_suffix("ago") {
        return millis(span).map(|span| UnixMillis(now.0 - span)).context(EXPECTED);
    }
    if let Some(seconds) = text.strip_prefix('@') {
        return millis(&format!("{seconds}s")).map(UnixMillis).context(EXPECTED);
    }
    // `date -R` has a comma behind the weekday, and `date -Ins` one before the fraction.
    let text = text.to_ascii_uppercase().replace(", ", " ").replace(',', ".");
    let (parsed, name) = FORMS.iter().find_map(|form| read(&text, *form)).context(EXPECTED)?;
    let zone = parsed.offset().map_or_else(|| local.clone(), TimeZone::fixed);
    let date = match parsed.day() {
        Some(_) => parsed.to_date().context(EXPECTED)?,
        None => zone.to_datetime(Timestamp::from_millisecond(now.0).context("the clock is wrong")?).date(),
    };
    in_zone(date.to_datetime(parsed.to_time().context(EXPECTED)?), &zone, name)
}

/// Reads `text` in one of the [`FORMS`]. Also returns the name of its zone, unless that gives an offset.
fn read<'a>(text: &'a str, (before, after): (&str, &str)) -> Option<(BrokenDownTime, Option<&'a str>)> {
    let whole = |form: &str, text| strptime::parse_prefix(form, text).filter(|(_, rest)| rest.is_empty());
    let (mut parsed, rest) = strptime::parse_prefix(before, text)?;
    let (zone, rest) = rest.trim_start().split_once(' ').unwrap_or((rest.trim_start(), ""));
    parsed.set_year(whole(after, rest)?.0.year().or(parsed.year())).ok()?;
    match zone {
        "" => {}
        "Z" | "UTC" | "GMT" => parsed.set_offset(Some(Offset::UTC)),
        "AM" | "PM" => return None,
        name if name.chars().all(char::is_alphabetic) => return Some((parsed, Some(name))),
        offset => parsed.set_offset(whole("%z", offset)?.0.offset()),
    }
    Some((parsed, None))
}

/// Converts a wall-clock time in `zone` to Unix time. Fails if a change of the clocks makes it ambiguous or skips it.
///
/// `name` is the zone abbreviation that the user wrote. It must be one of `zone`'s own, because names such as CST stand
/// for several offsets.
fn in_zone(time: DateTime, zone: &TimeZone, name: Option<&str>) -> anyhow::Result<UnixMillis> {
    let (readings, mut moments) = (zone.to_ambiguous_timestamp(time), Vec::new());
    for moment in [readings.earlier()?, readings.later()?] {
        if zone.to_datetime(moment) == time
            && name.is_none_or(|name| name.eq_ignore_ascii_case(zone.to_offset_info(moment).abbreviation()))
        {
            moments.push(UnixMillis(moment.as_millisecond()));
        }
    }
    moments.dedup();
    match (&moments[..], name) {
        ([moment], _) => Ok(*moment),
        ([], Some(name)) => {
            bail!("{name} is not this machine's zone at that time: give an offset, such as +01:00")
        }
        _ => bail!("the clocks were changed at that local time: add its offset, such as +01:00"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    #[test]
    fn a_time_without_a_date_is_on_the_day_of_its_own_zone() {
        let now = parse("2026-12-28T23:50Z", UnixMillis(0), &berlin()).unwrap();
        for text in ["23:46:31Z", "23:46:31 UTC", "18:46:31-05:00", "08:46:31+09", "00:46:31", "00:46:31 CET"]
        {
            assert_eq!(now.0 - parse(text, now, &berlin()).unwrap().0, 209_000, "{text}");
        }
    }

    #[test]
    fn a_change_of_the_clocks_needs_a_name_or_an_offset() {
        let at = |text| parse(text, UnixMillis(0), &berlin()).ok();
        assert_eq!([at("2026-10-25 02:30"), at("2026-03-29 02:30")], [None; 2]);
        assert_eq!(at("Sun Oct 25 02:30:00 CEST 2026").unwrap(), at("2026-10-25 00:30Z").unwrap());
        assert_eq!(at("Sun Oct 25 02:30:00 CET 2026").unwrap(), at("2026-10-25 01:30Z").unwrap());
    }

    #[test]
    fn moments_are_absolute_local_or_relative() {
        let (at, zone) = (1_798_380_180_000, berlin());
        let offset = |text| parse(text, UnixMillis(at + 600_000), &zone).ok().map(|moment| moment.0 - at);
        for text in [
            "2026-12-27T14:03:00Z",
            "2026-12-27t14:03z",
            "2026-12-27 14:03:00 UTC",
            "2026-12-27T09:03:00-05:00",
            "2026-12-27 16:03:00+02",
            "2026-12-27 15:03",
            "15:03:00",
            "20261227T140300Z",
            "2026-12-27T15:03:00,000000000+01:00",
            "Sun Dec 27 14:03:00 UTC 2026",
            "Sun Dec 27 15:03:00 CET 2026",
            "Sun Dec 27 03:03:00 PM CET 2026",
            "Sun 27 Dec 2026 03:03:00 PM CET",
            "Sun 27 Dec 14:03:00 GMT 2026",
            "Sun 27 Dec 2026 15:03:00 CET",
            "Sunday 27 December 2026 03:03:00 PM CET",
            "Sun Dec 27 11:03:00 -03 2026",
            "Sun, 27 Dec 2026 15:03:00 +0100",
            "10 minutes ago",
            "600s ago",
            "@1798380180",
        ] {
            assert_eq!(offset(text), Some(0), "{text}");
        }
        assert_eq!(offset("2026-12-27T14:03:00.123456Z"), Some(123));
        assert_eq!(offset("@1798380180.5"), Some(500));
        assert_eq!(offset("Mon Dec  7 14:03:00 UTC 2026"), Some(-20 * 86_400_000));
        for text in [
            "",
            "ago",
            "10 ago",
            "1 month ago",
            "-1h ago",
            "2026-02-30 10:00",
            "15:03 CST",
            "15:03Z +01",
            "Mon Dec 27 14:03:00 UTC 2026",
            "140312",
            "3:03pm",
            "15:03:99",
            "2026-12-27",
            "14:03Z yesterday",
            "Z",
            "1798380180",
        ] {
            assert_eq!(offset(text), None, "{text}");
        }
    }
}
