//! The command SSCAN.

use tercet_common::value::Scan;

use super::ROW;
use crate::scan::{Options, next_cursor, page};
use crate::{Args, Call, Command, CommandError, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips};

pub(super) static SSCAN: Command = Command {
    name: "sscan",
    arity: -3,
    syntax: Syntax("key cursor [MATCH pattern] [COUNT count]"),
    flags: &[Flag::ReadOnly],
    keys: Keys(&[KeySpec::at(1, KeyFlags::READ)]),
    tips: Tips::None,
    summary: "Iterates over members of a set.",
    since: "2.8.0",
    complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the \
                 cursor to return back to 0. N is the number of elements inside the collection.",
    run: Some(sscan),
    ..ROW
};

fn sscan(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let cursor = next_cursor(&mut args)?;
    // Redis checks the options only if the key exists.
    let options = Options::parse(args, None);
    Ok(Call::read(key, move |view| {
        let Some(set) = view.set_of(0)? else { return Ok(page(0, Vec::new())) };
        let options = options.clone()?;
        let is_compact = view.server.encoding_limits().is_compact_set(set.stored());
        let (members, next) = set.scan(Scan { cursor, count: options.count, is_compact });
        let wanted = members.into_iter().filter(|member| options.wants(member));
        Ok(page(next, wanted.map(Reply::Bulk).collect()))
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{Store, show, words};

    #[test]
    fn a_few_members_come_all_at_once() {
        Store::check(
            r#"
            sscan s 0 foo => ["0", []]
            sscan s x => -ERR invalid cursor
            sadd s b a => :2
            sscan s 0 count 1 => ["0", ["b", "a"]]
            sscan s 18446744073709551615 => ["0", ["b", "a"]]
            sscan s 18446744073709551616 => -ERR invalid cursor
            sscan s 0 match a* => ["0", ["a"]]
            sscan s 0 match => -ERR syntax error
            sscan s 0 novalues => -ERR syntax error
            sscan s 0 count 0 => -ERR syntax error
            sscan s 0 count x => -ERR value is not an integer or out of range
            "#,
        );
    }

    #[test]
    fn many_members_come_in_pages() {
        let mut store = Store::default();
        for n in 0..300 {
            store.run(&words(&format!("sadd s m{n}")));
        }
        let (mut seen, mut cursor, mut pages) = (BTreeSet::new(), "\"0\"".to_owned(), 0);
        while pages == 0 || cursor != "\"0\"" {
            let reply = store.run(&words(&format!("sscan s {cursor} count 50")));
            let Reply::Array(parts) = reply else { panic!("{reply:?}") };
            let [next, Reply::Array(members)] = &parts[..] else { panic!("{parts:?}") };
            seen.extend(members.iter().map(show));
            (cursor, pages) = (show(next), pages + 1);
        }
        assert_eq!((seen.len(), pages), (300, 6));
    }
}
