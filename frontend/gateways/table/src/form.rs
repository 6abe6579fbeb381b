//! The commands that run code: EVAL, EVALSHA, FCALL, and their read-only forms.

use bytes::Bytes;
use tercet_commands::{CodeSource, CommandError, Flag, Property, Spec, parse_i64};

/// The differences between the six commands that run code.
#[derive(Clone, Copy)]
pub struct Form {
    pub name: &'static str,
    pub source: CodeSource,
    pub is_read_only: bool,
}

impl Form {
    /// Returns the form of the command that this row describes, or `None` if the command runs no code.
    #[inline]
    pub fn of<R>(row: &Spec<R>) -> Option<Self> {
        let source = row.properties.iter().find_map(|property| match *property {
            Property::Runs(source) => Some(source),
            _ => None,
        })?;
        Some(Self { name: row.name, source, is_read_only: row.flags.contains(&Flag::ReadOnly) })
    }

    /// Finds KEYS and ARGV in the words of the command, its name first.
    pub fn split(self, words: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), CommandError> {
        let [_, _, count, rest @ ..] = words else { return Err(tercet_commands::wrong_arity(self.name)) };
        let count = parse_i64(count).ok_or(match self.source {
            CodeSource::Function => CommandError::text("ERR Bad number of keys provided"),
            CodeSource::Text | CodeSource::Sha => CommandError::NOT_AN_INTEGER,
        })?;
        let count =
            usize::try_from(count).map_err(|_| CommandError::text("ERR Number of keys can't be negative"))?;
        rest.split_at_checked(count)
            .ok_or(CommandError::text("ERR Number of keys can't be greater than number of args"))
    }
}
