//! The command XSETID.

use tercet_common::value::{Group, Stream, StreamCounters, StreamId};

use super::{ROW, existing_mut, id, progress};
use crate::{Args, Call, Command, CommandError, Event, Flag, KeyFlags, KeySpec, Keys, Reply, Syntax, Tips};

pub(super) static XSETID: Command = Command {
    name: "xsetid",
    arity: -3,
    syntax: Syntax("key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]"),
    flags: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    keys: Keys(&[KeySpec::at(1, KeyFlags::CHANGE)]),
    tips: Tips::None,
    summary: "An internal command for replicating stream values.",
    since: "5.0.0",
    complexity: "O(1)",
    run: Some(parse),
    ..ROW
};

fn parse(mut args: Args) -> Result<Call, CommandError> {
    let key = args.next_key()?;
    let last_id = id::parse(&args.next_bytes()?)?;
    let mut wanted = Wanted { last_id, entries_added: None, max_deleted_id: StreamId::MIN };
    while args.len() > 1 {
        if args.take_keyword("entriesadded") {
            let added = u64::try_from(args.next_i64()?);
            let added = added.map_err(|_| CommandError::text("ERR entries_added must be positive"))?;
            wanted.entries_added = Some(added);
        } else if args.take_keyword("maxdeletedid") {
            wanted.max_deleted_id = id::parse(&args.next_bytes()?)?;
            if last_id < wanted.max_deleted_id {
                return Err(smaller_than("the provided max_deleted_entry_id"));
            }
        } else {
            break;
        }
    }
    args.finish()?;
    Ok(Call::update(key, move |view| {
        let stream = existing_mut(view)?;
        let (old, new) = (stream.counters(), wanted.counters(stream)?);
        stream.set_counters(new);
        if new.entries_added < old.entries_added {
            cap_groups(stream);
        }
        view.notify(0, Event::stream("xsetid"));
        Ok(Reply::OK)
    })
    .bookkeeping())
}

struct Wanted {
    last_id: StreamId,
    entries_added: Option<u64>,
    /// The new value for the stream's highest deleted id. Zero leaves that id unchanged.
    max_deleted_id: StreamId,
}

impl Wanted {
    fn counters(&self, stream: &Stream) -> Result<StreamCounters, CommandError> {
        let old = stream.counters();
        if self.last_id < old.max_deleted_id {
            return Err(smaller_than("current max_deleted_entry_id"));
        }
        if stream.last().is_some_and(|last| self.last_id < last.id) {
            return Err(smaller_than("the target stream top item"));
        }
        if self.entries_added.is_some_and(|added| added < stream.len() as u64) {
            let text = "ERR The entries_added specified in XSETID is smaller than the target stream length";
            return Err(CommandError::text(text));
        }
        let max_deleted_id = match self.max_deleted_id {
            StreamId::MIN => old.max_deleted_id,
            id => id,
        };
        let entries_added = self.entries_added.unwrap_or(old.entries_added);
        Ok(StreamCounters { last_id: self.last_id, max_deleted_id, entries_added })
    }
}

/// Lowers the count of each group that has read more entries than the stream now says were added.
fn cap_groups(stream: &mut Stream) {
    for group in Vec::from_iter(stream.groups()) {
        let entries_read = progress::capped(stream, group.entries_read);
        if entries_read != group.entries_read {
            stream.update_group(Group { entries_read, ..group });
        }
    }
}

fn smaller_than(what: &str) -> CommandError {
    CommandError::text(format!("ERR The ID specified in XSETID is smaller than {what}"))
}

#[cfg(test)]
mod tests {
    use crate::testing::Store;

    #[test]
    fn xsetid_sets_the_counters() {
        Store::check(
            r#"
            xsetid s 5 => -ERR no such key
            xadd s 3 f v => "3-0"
            xsetid s 9-1 ENTRIESADDED 7 MAXDELETEDID 2 => +OK
            xinfo stream s => {"length": :1, "radix-tree-keys": :1, "radix-tree-nodes": :2, "last-generated-id": "9-1", "max-deleted-entry-id": "2-0", "entries-added": :7, "recorded-first-entry-id": "3-0", "groups": :0, "first-entry": ["3-0", ["f", "v"]], "last-entry": ["3-0", ["f", "v"]]}
            xadd s 9-1 f v => -ERR The ID specified in XADD is equal or smaller than the target stream top item
            xadd s 9-* f v => "9-2"
            "#,
        );
    }

    #[test]
    fn ids_do_not_go_back_behind_entries() {
        Store::check(
            r#"
            xadd s 3 f v => "3-0"
            xadd s 4 f v => "4-0"
            xadd s 5 f v => "5-0"
            xdel s 5 => :1
            xsetid s 3 => -ERR The ID specified in XSETID is smaller than current max_deleted_entry_id
            xsetid s 5 maxdeletedid 6 => -ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id
            xsetid s 5 entriesadded 1 => -ERR The entries_added specified in XSETID is smaller than the target stream length
            xsetid s 5 entriesadded -1 => -ERR entries_added must be positive
            xsetid s 5 maxdeletedid => -ERR syntax error
            xsetid s 5 foo 6 => -ERR syntax error
            xadd t 3 f v => "3-0"
            xsetid t 2 => -ERR The ID specified in XSETID is smaller than the target stream top item
            "#,
        );
    }
}
