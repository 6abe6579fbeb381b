//! What HSCAN, SSCAN and ZSCAN have in common: `cursor [MATCH pattern] [COUNT count]`.

use bytes::Bytes;

use crate::glob::glob_match;
use crate::{Args, CommandError, Reply};

/// Members looked at for a page if the client does not say how many.
const COUNT: usize = 10;

#[derive(Clone)]
pub(crate) struct Options {
    pattern: Option<Bytes>,
    pub count: usize,
    /// `NOVALUES` or `NOSCORES`: the names alone.
    pub names_only: bool,
}

impl Options {
    /// `names_only`: the command's word for that option, if it has one.
    pub(crate) fn parse(mut args: Args, names_only: Option<&str>) -> Result<Self, CommandError> {
        let mut options = Self { pattern: None, count: COUNT, names_only: false };
        while !args.is_empty() {
            if names_only.is_some_and(|word| args.take_keyword(word)) {
                options.names_only = true;
            } else if args.len() > 1 && args.take_keyword("MATCH") {
                options.pattern = Some(args.next_bytes()?);
            } else if args.len() > 1 && args.take_keyword("COUNT") {
                let count = usize::try_from(args.next_i64()?).ok().filter(|count| *count > 0);
                options.count = count.ok_or(CommandError::SYNTAX)?;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }

    pub(crate) fn wants(&self, name: &[u8]) -> bool {
        self.pattern.as_ref().is_none_or(|pattern| glob_match(pattern, name, false))
    }
}

pub(crate) fn next_cursor(args: &mut Args) -> Result<u64, CommandError> {
    let text = args.next_bytes()?;
    let cursor = std::str::from_utf8(&text).ok().and_then(|text| text.parse().ok());
    cursor.ok_or(CommandError::text("ERR invalid cursor"))
}

/// The reply: where to go on, and what was found.
pub(crate) fn page(next: u64, found: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(found)])
}
