//! How far a group has read.
//!
//! A stream counts the entries that were ever added, a group those up to the last one that it
//! delivered. The difference is the group's lag. Deleted entries spoil the count where they lie
//! ahead of the group; it is known again at either end of the stream.

use tercet_common::value::{Group, Stream, StreamId};

/// Limits a group's count of entries read to the entries that were ever added. Redis 8.12 refuses a whole file in which
/// one group has read more.
pub(crate) fn capped(stream: &Stream, entries_read: Option<u64>) -> Option<u64> {
    entries_read.map(|read| read.min(stream.counters().entries_added))
}

/// Returns the number of entries that a group has yet to read, if that is known.
pub(super) fn lag(stream: &Stream, group: &Group) -> Option<i64> {
    let added = stream.counters().entries_added;
    if added == 0 || stream.is_empty() {
        return Some(0);
    }
    if is_behind_all(stream, group) && !has_holes_after(stream, first_id(stream)) {
        return i64::try_from(stream.len()).ok();
    }
    let counted = group.entries_read.filter(|_| !has_holes_after(stream, group.last_delivered_id));
    let read = counted.or_else(|| added_up_to(stream, group.last_delivered_id))?;
    i64::try_from(added.saturating_sub(read)).ok()
}

/// Returns the group's count of entries read after it has delivered its next entry, which has this id.
/// Returns `None` if that count cannot be known.
pub(super) fn read_after(stream: &Stream, group: &Group, id: StreamId) -> Option<u64> {
    let is_sure = !is_behind_all(stream, group) && !has_holes_after(stream, group.last_delivered_id);
    let counted = group.entries_read.filter(|_| is_sure).map(|read| read.saturating_add(1));
    capped(stream, counted.or_else(|| added_up_to(stream, id)))
}

/// Returns the number of entries that were ever added to the stream with ids up to and including `id`.
/// Returns `None` if the stream's counters cannot tell, as for an id in the middle of the stream.
pub(crate) fn added_up_to(stream: &Stream, id: StreamId) -> Option<u64> {
    let counters = stream.counters();
    let (added, len) = (counters.entries_added, stream.len() as u64);
    if added == 0 || stream.is_empty() && id <= counters.last_id || id == counters.last_id {
        return Some(added);
    }
    if id > counters.last_id || has_holes_after(stream, first_id(stream)) {
        return None;
    }
    match id.cmp(&first_id(stream)) {
        std::cmp::Ordering::Less => Some(added.saturating_sub(len)),
        std::cmp::Ordering::Equal => Some(added.saturating_sub(len).saturating_add(1)),
        std::cmp::Ordering::Greater => None,
    }
}

fn first_id(stream: &Stream) -> StreamId {
    stream.first().map_or(StreamId::MIN, |entry| entry.id)
}

/// Returns whether the consumer group's last delivered id lies before the stream's first entry, so that it
/// has read none of the existing entries.
fn is_behind_all(stream: &Stream, group: &Group) -> bool {
    group.last_delivered_id < first_id(stream)
}

/// Returns whether the stream is not empty, and an entry with this id or a higher one was deleted singly, as
/// by XDEL, rather than trimmed.
fn has_holes_after(stream: &Stream, id: StreamId) -> bool {
    let deleted = stream.counters().max_deleted_id;
    !stream.is_empty() && deleted != StreamId::MIN && id <= deleted
}

#[cfg(test)]
mod tests {
    use crate::Reply;
    use crate::testing::{Store, show, words};

    /// Asserts the number of entries read and the lag that XINFO GROUPS reports for the only group of the
    /// stream `s`.
    #[track_caller]
    fn check(store: &mut Store, read: &str, lag: &str) {
        let Reply::Array(groups) = store.run(&words("xinfo groups s")) else { panic!("there is no stream") };
        let [Reply::Map(fields)] = &groups[..] else { panic!("there is no single group") };
        assert_eq!([show(&fields[4].1), show(&fields[5].1)], [read, lag]);
    }

    fn store(script: &str) -> Store {
        let mut store = Store::default();
        (1..=5).for_each(|ms| store.script(&format!("xadd s {ms} f v => \"{ms}-0\"")));
        store.script(script);
        store
    }

    fn read(store: &mut Store, count: usize) {
        store.run(&words(&format!("xreadgroup group g c count {count} streams s >")));
    }

    #[test]
    fn reading_brings_the_lag_down() {
        let mut store = store("xgroup create s g 0 => +OK");
        check(&mut store, "nil", ":5");
        read(&mut store, 1);
        check(&mut store, ":1", ":4");
        read(&mut store, 3);
        check(&mut store, ":4", ":1");
        store.script("xadd s 6 f v => \"6-0\"");
        check(&mut store, ":4", ":2");
        read(&mut store, 9);
        check(&mut store, ":6", ":0");
    }

    #[test]
    fn a_hole_ahead_hides_the_lag_until_the_end() {
        let mut store = store("xgroup create s g 0 => +OK");
        read(&mut store, 1);
        store.script("xdel s 3 => :1");
        check(&mut store, ":1", "nil");
        read(&mut store, 1);
        check(&mut store, "nil", "nil");
        read(&mut store, 9);
        check(&mut store, ":5", ":0");
    }

    #[test]
    fn trimmed_entries_do_not_count_as_lag() {
        let mut store = store("xgroup create s g 0 => +OK");
        read(&mut store, 1);
        store.script("xtrim s maxlen 2 => :3");
        check(&mut store, ":1", ":2");
        read(&mut store, 1);
        check(&mut store, ":4", ":1");
        store.script("xtrim s maxlen 0 => :2");
        check(&mut store, ":4", ":0");
    }

    #[test]
    fn no_command_lets_a_group_have_read_more_than_was_added() {
        check(&mut store("xgroup create s g 3 entriesread 9 => +OK"), ":5", ":0");
        let mut store = store("xgroup create s g 0 => +OK");
        store.script("xgroup setid s g 3 entriesread 9 => +OK");
        check(&mut store, ":5", ":0");
        read(&mut store, 9);
        check(&mut store, ":5", ":0");
        store.script("xtrim s maxlen 2 => :3\n xsetid s 5 entriesadded 2 => +OK");
        check(&mut store, ":2", ":0");
    }

    #[test]
    fn lag_is_unknown_for_a_group_created_in_the_middle() {
        check(&mut store("xgroup create s g 3 => +OK"), "nil", "nil");
        check(&mut store("xgroup create s g 1 => +OK"), "nil", ":4");
        check(&mut store("xgroup create s g $ => +OK"), "nil", ":0");
        check(&mut store("xgroup create s g 3 entriesread 3 => +OK"), ":3", ":2");
    }
}
