//! Places on the globe, as members of a sorted set: the score of each is the number of its cell
//! ([`cell`]).

mod add;
mod area;
mod cell;
mod globe;
mod polygon;
mod query;
mod read;
mod search;

use tercet_common::value::Score;

use self::globe::{Point, Unit};
use super::{Args, Command, CommandError, double};

/// The rows of this group.
pub const COMMANDS: &[Command] = &[
    add::GEOADD,
    read::GEOPOS,
    read::GEODIST,
    read::GEOHASH,
    search::GEOSEARCH,
    search::GEOSEARCHSTORE,
    search::GEORADIUS,
    search::GEORADIUS_RO,
    search::GEORADIUSBYMEMBER,
    search::GEORADIUSBYMEMBER_RO,
];

impl Point {
    /// The middle of the cell that a score means.
    fn of_score(score: Score) -> Self {
        cell::decode(score.get() as u64)
    }

    /// Takes longitude and latitude.
    fn parse(args: &mut Args) -> Result<Self, CommandError> {
        let mut number = || double::parse(&args.next_bytes()?).ok_or(CommandError::NOT_A_FLOAT);
        let (longitude, latitude) = (number()?, number()?);
        Self::new(longitude, latitude).ok_or_else(|| {
            CommandError::text(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))
        })
    }
}

impl Unit {
    fn parse(args: &mut Args) -> Result<Self, CommandError> {
        let word = args.next_bytes()?.to_ascii_lowercase();
        Ok(match &word[..] {
            b"m" => Self::METERS,
            b"km" => Self::KILOMETERS,
            b"ft" => Self::FEET,
            b"mi" => Self::MILES,
            _ => return Err(CommandError::text("ERR unsupported unit provided. please use M, KM, FT, MI")),
        })
    }
}
