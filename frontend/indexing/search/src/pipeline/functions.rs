//! The built-in functions of APPLY and FILTER expressions. Times are seconds since 1970, in UTC.

use bytes::Bytes;
use jiff::fmt::strtime::{BrokenDownTime, Config, PosixCustom};
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};
use memchr::memmem;
use tercet_commands::geo::Point;
use tercet_common::strptime;

use super::Cell;
use crate::Result;
use crate::budget::Budget;
use crate::document::parse_point;
use crate::errors::about;
use crate::text::lowercase;

const DAY: i64 = 24 * 60 * 60;
const TIME_FORMAT: &str = "%FT%TZ";

#[derive(Clone, Copy)]
pub(super) enum Function {
    OfNumber(fn(f64) -> f64),
    OfTime(fn(&ZonedDateTime) -> i64),
    /// A function that takes cells of any type. A result of `None` becomes null.
    General(fn(&[Cell]) -> Option<Cell>),
    /// A function of any cells whose result may take a whole cell for each byte of its arguments. That memory
    /// is charged before the call.
    Expanding(fn(&[Cell]) -> Option<Cell>),
}

impl Function {
    pub(super) fn find(name: &[u8], arguments: usize) -> Result<Self> {
        use Function::{Expanding, General, OfNumber, OfTime};
        let (arity, function) = match &name.to_ascii_lowercase()[..] {
            b"exists" => (1..=1, General(|args| Some((!args[0].is_null()).into()))),
            b"case" => (3..=3, General(|args| Some(args[if args[0].is_true() { 1 } else { 2 }].clone()))),
            b"to_number" => (1..=1, General(|args| args[0].to_number().map(Cell::Number))),
            b"to_str" => (1..=1, General(|args| args[0].to_text().map(Cell::Text))),

            b"abs" => (1..=1, OfNumber(f64::abs)),
            b"ceil" => (1..=1, OfNumber(f64::ceil)),
            b"floor" => (1..=1, OfNumber(f64::floor)),
            b"exp" => (1..=1, OfNumber(f64::exp)),
            b"log" => (1..=1, OfNumber(f64::ln)),
            b"log2" => (1..=1, OfNumber(f64::log2)),
            b"sqrt" => (1..=1, OfNumber(f64::sqrt)),

            b"lower" => (1..=1, General(|args| Some(Cell::text(&lowercase(text(&args[0])?))))),
            b"upper" => (1..=1, General(|args| Some(Cell::Text(string(&args[0])?.to_uppercase().into())))),
            b"strlen" => (1..=1, General(|args| Some(Cell::Number(text(&args[0])?.len() as f64)))),
            b"startswith" => {
                (2..=2, General(|args| Some(text(&args[0])?.starts_with(text(&args[1])?).into())))
            }
            b"contains" => (2..=2, General(contains)),
            b"substr" => (3..=3, General(substring)),
            b"format" => (1..=usize::MAX, General(format)),
            b"split" => (1..=3, Expanding(split)),

            b"timefmt" => (1..=2, Expanding(format_time)),
            b"parsetime" => (1..=2, General(parse_time)),
            b"minute" => (1..=1, OfTime(|time| round_down(time, 60))),
            b"hour" => (1..=1, OfTime(|time| round_down(time, 60 * 60))),
            b"day" => (1..=1, OfTime(|time| round_down(time, DAY))),
            b"month" => (1..=1, OfTime(|time| round_down(time, DAY) - DAY * i64::from(time.day() - 1))),
            b"year" => (1..=1, OfTime(|time| time.year().into())),
            b"dayofweek" => (1..=1, OfTime(|time| time.weekday().to_sunday_zero_offset().into())),
            b"dayofmonth" => (1..=1, OfTime(|time| time.day().into())),
            b"dayofyear" => (1..=1, OfTime(|time| (time.day_of_year() - 1).into())),
            b"monthofyear" => (1..=1, OfTime(|time| (time.month() - 1).into())),

            b"geodistance" => (2..=4, General(geo_distance)),
            _ => return Err(about("Unknown function name '{}'", name)),
        };
        if !arity.contains(&arguments) {
            return Err(about("Wrong number of arguments for the function '{}'", name));
        }
        Ok(function)
    }

    /// Calls the function, and charges the work to `budget`. `args` must hold the number of arguments that
    /// the function was looked up with.
    pub(super) fn call(self, args: &[Cell], budget: &mut Budget) -> Result<Cell> {
        budget.step(4)?;
        Ok(match self {
            Self::OfNumber(function) => Cell::Number(args[0].to_number().map_or(f64::NAN, function)),
            Self::OfTime(function) => time(&args[0]).map(|time| function(&time) as f64).into(),
            Self::General(function) => function(args).unwrap_or_default(),
            Self::Expanding(function) => {
                budget.allocate(
                    args.iter().filter_map(text).map(|text| text.len() * size_of::<Cell>()).sum(),
                )?;
                function(args).unwrap_or_default()
            }
        })
    }
}

fn text(cell: &Cell) -> Option<&[u8]> {
    match cell {
        Cell::Text(text) => Some(text),
        _ => None,
    }
}

fn string(cell: &Cell) -> Option<&str> {
    std::str::from_utf8(text(cell)?).ok()
}

fn contains(args: &[Cell]) -> Option<Cell> {
    Some(Cell::Number(memmem::find_iter(text(&args[0])?, text(&args[1])?).count() as f64))
}

/// Returns the part of a text that an offset and a count select. A negative offset counts from the end. A
/// negative count leaves that many bytes off the end.
fn substring(args: &[Cell]) -> Option<Cell> {
    let within = |cell: &Cell, len: usize| {
        let number = cell.to_number()?.trunc();
        Some((if number < 0.0 { len as f64 + number } else { number } as usize).min(len))
    };
    let text = text(&args[0])?;
    let rest = &text[within(&args[1], text.len())?..];
    Some(Cell::text(&rest[..within(&args[2], rest.len())?]))
}

fn format(args: &[Cell]) -> Option<Cell> {
    let (mut template, mut values, mut out) = (text(&args[0])?.iter(), args[1..].iter(), Vec::new());
    while let Some(&byte) = template.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        match template.next()? {
            b'%' => out.push(b'%'),
            b's' => out.extend_from_slice(&values.next()?.to_text().unwrap_or(Bytes::from_static(b"(null)"))),
            _ => return None,
        }
    }
    Some(Cell::Text(out.into()))
}

/// Implements `split(text, separators, padding)`. The separators default to a comma, and the padding to a
/// space.
fn split(args: &[Cell]) -> Option<Cell> {
    let byte_set = |at: usize, default: &[u8]| {
        let mut set = [false; 256];
        args.get(at).map_or(Some(default), text)?.iter().for_each(|byte| set[usize::from(*byte)] = true);
        Some(move |byte: &u8| set[usize::from(*byte)])
    };
    let (is_separator, is_padding) = (byte_set(1, b",")?, byte_set(2, b" ")?);
    let parts = text(&args[0])?.split(is_separator).filter_map(|part| {
        let is_kept = |byte| !is_padding(byte);
        Some(Cell::text(&part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?]))
    });
    Some(Cell::List(parts.collect()))
}

fn time(cell: &Cell) -> Option<ZonedDateTime> {
    let seconds = cell.to_number().filter(|seconds| seconds.is_finite())?;
    Some(Timestamp::from_second(seconds as i64).ok()?.to_zoned_datetime(TimeZone::UTC))
}

fn round_down(time: &ZonedDateTime, seconds: i64) -> i64 {
    time.timestamp().as_second().div_euclid(seconds) * seconds
}

fn format_time(args: &[Cell]) -> Option<Cell> {
    let (format, time) = (args.get(1).map_or(Some(TIME_FORMAT), string)?, time(&args[0])?);
    let posix = Config::new().custom(PosixCustom::new());
    Some(Cell::Text(BrokenDownTime::from(&time).to_string_with_config(&posix, format).ok()?.into()))
}

/// Parses a text as a time, with an optional format, and returns its Unix time in seconds. Parts that the
/// format leaves out are taken from the start of the year or the day.
fn parse_time(args: &[Cell]) -> Option<Cell> {
    let format = args.get(1).map_or(Some(TIME_FORMAT), string)?;
    let (mut time, "") = strptime::parse_prefix(format, string(&args[0])?)? else { return None };
    if time.to_date().is_err() {
        time.set_month(time.month().or(Some(1))).ok()?;
        time.set_day(time.day().or(Some(1))).ok()?;
    }
    time.set_hour(time.hour().or(Some(0))).ok()?;
    time.set_minute(time.minute().or(Some(0))).ok()?;
    time.set_offset(time.offset().or(Some(Offset::UTC)));
    Some(Cell::Number(time.to_timestamp().ok()?.as_second() as f64))
}

/// Returns the distance between two points in meters, rounded to a hundredth. Each point is given as one text
/// or as two numbers.
fn geo_distance(args: &[Cell]) -> Option<Cell> {
    let mut args = args.iter();
    let mut point = || {
        let first = args.next()?;
        text(first)
            .and_then(parse_point)
            .or_else(|| Point::new(first.to_number()?, args.next()?.to_number()?))
    };
    Some(Cell::Number((point()?.distance(point()?) * 100.0).round() / 100.0))
}
