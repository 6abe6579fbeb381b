//! Code shared by the field expiry commands: `FIELDS numfields field [field …]`.

use bytes::Bytes;

use crate::{Args, CommandError, parse_i64};

/// Takes `FIELDS`, a count, and that many field names, which must end the command. `bad_count` is the error
/// if the count is not a positive integer.
pub(super) fn next_fields(args: &mut Args, bad_count: &'static str) -> Result<Vec<Bytes>, CommandError> {
    if !args.take_keyword("FIELDS") {
        return Err(CommandError::text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = parse_i64(&args.next_bytes()?).filter(|count| *count > 0);
    let count = count.ok_or(CommandError::text(bad_count))?;
    if usize::try_from(count) != Ok(args.len()) {
        return Err(CommandError::text("ERR The `numfields` parameter must match the number of arguments"));
    }
    Ok(args.rest())
}

/// Reorders a command's arguments so that options which follow `FIELDS numfields field …`, as Redis 8.8
/// allows, come before it. `width` is the number of words that each field takes.
pub(super) fn options_first(args: Args, width: usize) -> Args {
    const OPTIONS: &[&str] =
        &["NX", "XX", "GT", "LT", "FNX", "FXX", "EX", "PX", "EXAT", "PXAT", "KEEPTTL", "PERSIST"];
    let is = |word: &Bytes, keyword: &str| word.eq_ignore_ascii_case(keyword.as_bytes());
    let reordered = |words: &[Bytes]| {
        let (before, rest) = words.split_at(words.iter().position(|word| is(word, "FIELDS"))?);
        let count = usize::try_from(parse_i64(rest.get(1)?)?).ok()?;
        let (fields, behind) = rest.split_at_checked(count.checked_mul(width)?.checked_add(2)?)?;
        let next = behind.first()?;
        let are_options =
            OPTIONS.iter().any(|option| is(next, option)) && !behind.iter().any(|word| is(word, "FIELDS"));
        are_options.then(|| [before, behind, fields].concat())
    };
    match reordered(args.peek_all()) {
        Some(words) => args.with_rest(words),
        None => args,
    }
}

pub(super) const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";
