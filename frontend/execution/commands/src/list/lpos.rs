//! The command LPOS.

use bytes::Bytes;
use tercet_common::value::List;

use super::ROW;
use crate::draw::next_count;
use crate::{Args, Call, Command, CommandError, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips};

pub(super) static LPOS: Command = Command {
    name: "lpos",
    arity: -3,
    syntax: Syntax("key element [RANK rank] [COUNT count] [MAXLEN length]"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Returns the index of matching elements in a list.",
    since: "6.0.6",
    complexity: "O(N) where N is the number of elements in the list, for the average case. When searching \
                 for elements near the head or the tail of the list, or when the MAXLEN option is provided, \
                 the command may run in constant time.",
    run: Some(run),
    ..ROW
};

struct Options {
    /// The RANK option, which names the first match to report: 1 is the first match in the list, and -1 the
    /// last.
    rank: i64,
    /// The option COUNT: the number of matches to return, where 0 means all. With `None`, one match is
    /// returned, and not as an array.
    count: Option<i64>,
    /// The option MAXLEN: the number of items to examine, where 0 means all.
    maxlen: i64,
}

fn run(mut args: Args) -> Result<Call, CommandError> {
    let (key, wanted) = (args.next_key()?, args.next_bytes()?);
    let options = Options::parse(&mut args)?;
    Ok(Call::read(key, move |view| {
        let hits = view.list(0)?.map_or_default(|list| options.search(list, &wanted));
        let mut hits = hits.into_iter().map(Reply::length);
        Ok(if options.count.is_some() { Reply::array(hits) } else { hits.next().unwrap_or(Reply::Null) })
    }))
}

impl Options {
    fn parse(args: &mut Args) -> Result<Self, CommandError> {
        let mut options = Self { rank: 1, count: None, maxlen: 0 };
        while !args.is_empty() {
            if args.len() == 1 {
                return Err(CommandError::SYNTAX);
            } else if args.take_keyword("RANK") {
                options.rank = parse_rank(args)?;
            } else if args.take_keyword("COUNT") {
                options.count = Some(args.next_at_least(0, "ERR COUNT can't be negative")?);
            } else if args.take_keyword("MAXLEN") {
                options.maxlen = args.next_at_least(0, "ERR MAXLEN can't be negative")?;
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        Ok(options)
    }

    /// Returns the places of the matches, in the direction of the search.
    fn search(&self, list: &List, wanted: &Bytes) -> Vec<usize> {
        let limit = |number: i64| match usize::try_from(number) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(number) => number,
        };
        let items = list.iter().enumerate();
        let items: Box<dyn Iterator<Item = _>> =
            if self.rank > 0 { Box::new(items) } else { Box::new(items.rev()) };
        let hits = items.take(limit(self.maxlen)).filter(|(_, item)| *item == wanted).map(|(at, _)| at);
        let skipped = usize::try_from(self.rank.unsigned_abs() - 1).unwrap_or(usize::MAX);
        hits.skip(skipped).take(limit(self.count.unwrap_or(1))).collect()
    }
}

fn parse_rank(args: &mut Args) -> Result<i64, CommandError> {
    match next_count(args)? {
        0 => Err(CommandError::text(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use \
             negative to start from the end of the list",
        )),
        rank => Ok(rank),
    }
}

#[cfg(test)]
mod tests {
    use crate::list::tests::check;

    #[test]
    fn matches_are_found_from_either_end() {
        check(
            "
            rpush l a b c 1 2 3 c c => :8
            lpos l c => :2
            lpos l c rank 2 => :6
            lpos l c rank -1 => :7
            lpos l c rank 4 => nil
            lpos l none => nil
            lpos l c count 2 => [:2, :6]
            lpos l c COUNT 0 RANK 2 => [:6, :7]
            lpos l c count 0 rank -2 => [:6, :2]
            lpos l c rank 4 count 0 => []
            lpos l c rank -9223372036854775807 => nil
            lpos l c rank 2 rank 1 count 0 count 1 => [:2]
            ",
        );
    }

    #[test]
    fn maxlen_limits_the_items_that_are_examined() {
        check(
            "
            rpush l a b c 1 2 3 c c => :8
            lpos l c maxlen 2 => nil
            lpos l c maxlen 3 => :2
            lpos l c rank -1 maxlen 2 count 0 => [:7, :6]
            lpos l a rank -1 maxlen 7 => nil
            lpos l c maxlen 7 count 0 => [:2, :6]
            ",
        );
    }

    #[test]
    fn a_missing_list_has_no_matches() {
        check(
            "
            lpos l a => nil
            lpos l a count 1 => []
            ",
        );
    }

    #[test]
    fn invalid_input_is_refused_as_in_redis() {
        check(
            "
            lpos s a => -WRONGTYPE Operation against a key holding the wrong kind of value
            lpos s a count -1 => -ERR COUNT can't be negative
            lpos s a count x => -ERR COUNT can't be negative
            lpos s a maxlen -1 => -ERR MAXLEN can't be negative
            lpos s a rank x => -ERR value is not an integer or out of range
            lpos s a rank 0 => -ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from the end of the list
            lpos s a rank -9223372036854775808 => -ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807
            lpos s a rank => -ERR syntax error
            lpos s a first 1 => -ERR syntax error
            ",
        );
    }
}
