//! The commands SCAN and BLESS SCAN.
//!
//! A [cursor](Cursor) is a place in the order of the engine's listings, so nothing that a server keeps is needed
//! between two calls, and a cursor stays good through restarts and ring changes. A place has only the first bits
//! of a key's hash. A page therefore ends between two hashes that differ in these bits; keys that share them are
//! always on one page.
//!
//! A cursor must not give away a hidden key either. So for a user who may not read all keys, it is the place of a visible
//! key or the start of a partition.

mod cursor;

use std::time::{Duration, Instant};

use bytes::Bytes;
use tercet_commands::generic::bless::NO_EVICT;
use tercet_commands::glob::{glob_match, literal_prefix};
use tercet_commands::{
    Args, Category, CommandError, DatabaseOperation, Flag, Keys, Property, Reply, Syntax, Tips,
};
use tercet_common::{DataType, Database, KeyFilter, ListedKey};
use tercet_coordinator::read_ahead::{self, Ahead};
use tercet_coordinator::{Coordinator, OpError, RowId};
use tercet_messaging::inbox::Viewer;
use tercet_runner::Pending;

use self::cursor::{Cursor, ScanPoint};
pub use self::cursor::{cursor_at, partition_of};
use crate::command::{Handler, Spec};

pub(super) static SCAN: Spec = Spec {
    name: "scan",
    arity: -2,
    syntax: Syntax("cursor [MATCH pattern] [COUNT count] [TYPE type] [REQUIRE ALLKEYS]"),
    flags: &[Flag::ReadOnly],
    keys: Keys::NONE,
    tips: Tips::Special,
    categories: &[Category::Keyspace],
    properties: &[Property::OnDatabase(DatabaseOperation::Page)],
    group: "generic",
    summary: "Iterates over the key names in the database.",
    since: "2.8.0",
    complexity: "O(1) for every call. O(N) for a complete iteration. N is the number of keys inside the database.",
    notes: "A key that is there from the first call to the last is returned at least once. A key that is deleted \
            or expires meanwhile may be returned for two more seconds. COUNT is about how many keys are returned, not \
            how many are looked at; above 10000 it counts as 10000. `REQUIRE ALLKEYS` is not in Redis: it fails for a user from whom \
            [keys may be hidden](security.md#names-of-keys).",
    subcommands: &[],
    run: Some(Handler::Listing(run)),
};

pub(crate) static BLESS_SCAN: Spec = Spec {
    arity: -4,
    syntax: Syntax("cursor NO-EVICT [COUNT count]"),
    keys: Keys::NONE,
    tips: Tips::Special,
    summary: "Iterates over the names of the blessed keys in the database.",
    since: "8.12.0",
    notes: "It walks through all keys, as SCAN does.",
    run: Some(Handler::Listing(run_for_blessed)),
    ..SCAN
};

/// The largest COUNT for one call.
const COUNT_MAX: usize = 10_000;
const COUNT_DEFAULT: usize = 10;
const BLESSED_COUNT_DEFAULT: usize = 1024;

/// How long a SCAN call that has found no key keeps reading before it answers with an empty page.
const EMPTY_PAGE_TIMEOUT: Duration = Duration::from_millis(100);

struct Options {
    pattern: Option<Bytes>,
    count: usize,
    type_name: Option<Bytes>,
    only_blessed: bool,
    viewer: Viewer,
}

impl Options {
    fn parse(args: &mut Args, viewer: Viewer) -> Result<Self, CommandError> {
        let mut options =
            Self { pattern: None, count: COUNT_DEFAULT, type_name: None, only_blessed: false, viewer };
        while args.len() >= 2 {
            if args.take_keyword("MATCH") {
                options.pattern = Some(args.next_bytes()?);
            } else if args.take_keyword("COUNT") {
                let count = usize::try_from(args.next_i64()?).ok().filter(|count| *count > 0);
                options.count = count.ok_or(CommandError::SYNTAX)?.min(COUNT_MAX);
            } else if args.take_keyword("TYPE") {
                options.type_name = Some(args.next_bytes()?);
            } else if args.take_keyword("REQUIRE") && args.take_keyword("ALLKEYS") {
                if !options.viewer.sees_all() {
                    return Err(CommandError::text("NOPERM No permissions to read all keys"));
                }
            } else {
                return Err(CommandError::SYNTAX);
            }
        }
        args.finish()?;
        Ok(options)
    }

    /// Returns the part of the scan's options that workers can apply, or `None` if TYPE names no known type.
    fn filter(&self, database: Database) -> Option<KeyFilter> {
        let data_type = match &self.type_name {
            None => None,
            Some(name) => Some(data_type(name)?),
        };
        let prefix = self.pattern.as_ref().map(|pattern| pattern.slice(..literal_prefix(pattern)));
        Some(KeyFilter { prefix: prefix.unwrap_or_default(), data_type, database })
    }

    fn wants(&self, key: &ListedKey) -> bool {
        (key.is_blessed || !self.only_blessed)
            && self.pattern.as_ref().is_none_or(|pattern| glob_match(pattern, key.key.as_bytes(), false))
    }
}

fn data_type(name: &[u8]) -> Option<DataType> {
    let mut all = (0..=u8::MAX).map_while(|code| DataType::from_code(code + 1));
    all.find(|data_type| name.eq_ignore_ascii_case(data_type.name().as_bytes()))
}

fn run(coordinator: &Coordinator, viewer: Viewer, mut args: Args) -> Result<Pending, CommandError> {
    let cursor = Cursor::parse(&args.next_bytes()?)?;
    start(coordinator, cursor, Options::parse(&mut args, viewer)?, args.database())
}

fn run_for_blessed(
    coordinator: &Coordinator,
    viewer: Viewer,
    mut args: Args,
) -> Result<Pending, CommandError> {
    let (cursor, mut count) = (Cursor::parse(&args.next_bytes()?)?, BLESSED_COUNT_DEFAULT);
    if !args.take_keyword(NO_EVICT) {
        return Err(CommandError::SYNTAX);
    }
    if args.len() == 2 && args.take_keyword("COUNT") {
        count = usize::try_from(args.next_i64()?).ok().filter(|count| *count > 0).ok_or(
            CommandError::text("ERR value is out of range, value must between 1 and 9223372036854775807"),
        )?;
    }
    args.finish()?;
    if coordinator.hub().blessings().are_none() {
        return Ok(Pending::Ready(reply(Cursor::ZERO, Vec::new())));
    }
    let options =
        Options { pattern: None, count: count.min(COUNT_MAX), type_name: None, only_blessed: true, viewer };
    start(coordinator, cursor, options, args.database())
}

fn start(
    coordinator: &Coordinator,
    cursor: Cursor,
    options: Options,
    database: Database,
) -> Result<Pending, CommandError> {
    let (Some(_), Some(filter)) = (cursor.place.position(), options.filter(database)) else {
        return Ok(Pending::Ready(reply(Cursor::ZERO, Vec::new())));
    };
    let now = Instant::now();
    // A scan of one shard ends elsewhere than one of the whole frontend, so they share no pages.
    let is_here = |at| ScanPoint::before(at) == cursor.place && !coordinator.is_of_shard();
    let ahead = coordinator.ahead().take(cursor.number, &filter, is_here, now);
    let mut scan = Scan { cursor, began: now, options, filter, ahead, last: cursor.place, found: Vec::new() };
    if let Some(next) = scan.take() {
        return Ok(Pending::Ready(scan.end(coordinator, next)));
    }
    let coordinator = coordinator.clone();
    Ok(Pending::later(async move {
        loop {
            scan.read(&coordinator, Instant::now()).await?;
            if let Some(next) = scan.take().or_else(|| scan.give_up(now.elapsed())) {
                return Ok(scan.end(&coordinator, next));
            }
        }
    }))
}

fn reply(cursor: Cursor, keys: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::bulk(cursor.as_number().to_string()), Reply::Array(keys)])
}

/// The state of one SCAN command while it gathers its page of keys.
struct Scan {
    cursor: Cursor,
    began: Instant,
    options: Options,
    filter: KeyFilter,
    ahead: Option<Ahead>,
    /// The place of the last key that was examined, or of the client's cursor before the first. The
    /// returned cursor must lie past it.
    last: ScanPoint,
    found: Vec<Reply>,
}

impl Scan {
    /// Reads the next page, or the first one.
    async fn read(&mut self, coordinator: &Coordinator, now: Instant) -> Result<(), OpError> {
        let from = self.ahead.as_ref().map_or(self.cursor.place.position(), |ahead| ahead.next);
        let Some(from) = from else { return Ok(()) };
        let limit = read_ahead::keys_to_read(self.options.count, self.ahead.as_ref(), now);
        let page = coordinator.keys(from, limit, self.filter.clone()).await?;
        self.ahead = Some(Ahead::new(page, self.filter.clone(), now));
        Ok(())
    }

    /// Moves the matching keys that have been read into the reply, up to COUNT. Returns the place
    /// at which the next call continues, or `None` if more keys have to be read first.
    fn take(&mut self) -> Option<ScanPoint> {
        let ahead = self.ahead.as_mut()?;
        while let Some(next) = ahead.peek() {
            if !self.options.viewer.sees(next.key.as_bytes()) {
                ahead.take()?;
                continue;
            }
            let place = ScanPoint::of(next);
            if self.found.len() >= self.options.count && place > self.last {
                return Some(place);
            }
            self.last = place;
            let key = ahead.take()?;
            if self.options.wants(&key) {
                self.found.push(Reply::Bulk(key.key.bytes()));
            }
        }
        match ahead.next.map(ScanPoint::before) {
            None => Some(ScanPoint::START),
            Some(next) => {
                (next > self.last && !self.found.is_empty() && self.options.viewer.sees_all()).then_some(next)
            }
        }
    }

    /// Returns the place at which to end this call with a short page, once it has taken
    /// [`EMPTY_PAGE_TIMEOUT`] and has advanced past the last place. Otherwise returns `None`.
    fn give_up(&self, elapsed: Duration) -> Option<ScanPoint> {
        let next = self.ahead.as_ref()?.next?;
        let next = ScanPoint::before(if self.options.viewer.sees_all() {
            next
        } else {
            RowId::start_of(next.partition)
        });
        (elapsed >= EMPTY_PAGE_TIMEOUT && next > self.last).then_some(next)
    }

    /// Builds the reply with a cursor at `next`, and keeps the keys that were read ahead for the
    /// client's next call.
    fn end(self, coordinator: &Coordinator, next: ScanPoint) -> Reply {
        let cursor = match self.ahead {
            _ if coordinator.is_of_shard() => Cursor { place: next, number: 0 },
            Some(page) if next != ScanPoint::START => {
                let number = match self.cursor.number {
                    0 => coordinator.ahead().begin(self.began),
                    number => number,
                };
                coordinator.ahead().keep(number, page);
                Cursor { place: next, number }
            }
            _ => Cursor::ZERO,
        };
        reply(cursor, self.found)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use tercet_commands::testing::words;
    use tercet_common::{KeyHash, PartitionId, UnixMillis};
    use tercet_coordinator::KeyPage;

    use super::cursor::TAIL_BITS;
    use super::*;
    use crate::command::testing::Gateway;

    fn words_of(reply: Reply) -> (String, Vec<Bytes>) {
        let Reply::Array(parts) = reply else { panic!("{reply:?}") };
        let [Reply::Bulk(cursor), Reply::Array(keys)] = &parts[..] else { panic!("{parts:?}") };
        let keys = keys.iter().map(|key| match key {
            Reply::Bulk(key) => key.clone(),
            other => panic!("{other:?}"),
        });
        (String::from_utf8(cursor.to_vec()).unwrap(), keys.collect())
    }

    fn scan_all(gateway: &Gateway, options: &str) -> Vec<Bytes> {
        let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
        for _ in 0..10_000 {
            let (next, keys) = words_of(gateway.run(&words(&format!("scan {cursor} {options}"))));
            seen.extend(keys);
            if next == "0" {
                return seen;
            }
            cursor = next;
        }
        panic!("the scan does not end");
    }

    #[test]
    fn a_scan_sees_each_key_once() {
        let gateway = Gateway::new();
        for i in 0..500 {
            gateway.run(&words(&format!("set key:{i} v")));
            // One partition, so that pages end inside it.
            gateway.run(&words(&format!("set {{tag}}:{i} v")));
        }
        for count in [1, 7, 10, 333, 10_000] {
            let mut seen = scan_all(&gateway, &format!("count {count}"));
            seen.sort();
            seen.dedup();
            assert_eq!(seen.len(), 1_000, "COUNT {count}");
        }
        assert_eq!(scan_all(&gateway, "match {tag}:*").len(), 500);
        assert_eq!(scan_all(&gateway, "count 100 match key:1?? type STRING").len(), 100);
        assert_eq!(scan_all(&gateway, "type hash"), [] as [Bytes; 0]);
    }

    #[test]
    fn options_and_refusals() {
        Gateway::check(
            r#"
            scan 0 => ["0", []]
            set k v => +OK
            scan 0 => ["0", ["k"]]
            scan 0 match K => ["0", []]
            scan 0 type nosuchtype => ["0", []]
            scan 9223372036854775807 => ["0", []]
            scan abc => -ERR invalid cursor
            scan -1 => -ERR invalid cursor
            scan 18446744073709551616 => -ERR invalid cursor
            scan 0 count => -ERR syntax error
            scan 0 count 0 => -ERR syntax error
            scan 0 count -5 => -ERR syntax error
            scan 0 count x => -ERR value is not an integer or out of range
            scan 0 nonsense 1 => -ERR syntax error
            scan 0 match => -ERR syntax error
            scan abc count x => -ERR invalid cursor
            "#,
        );
    }

    #[test]
    fn bless_scan_lists_only_blessed_keys() {
        Gateway::check(
            r#"
            mset a 1 b 2 => +OK
            bless scan 0 no-evict => ["0", []]
            bless set b no-evict => :1
            bless scan 0 no-evict count 5 => ["0", ["b"]]
            bless clear b no-evict => :1
            bless scan 0 no-evict => ["0", []]
            bless scan 0 other => -ERR syntax error
            bless scan 0 no-evict match b => -ERR syntax error
            "#,
        );
    }

    #[test]
    fn a_cursor_alone_is_enough() {
        let gateway = Gateway::new();
        for i in 0..300 {
            gateway.run(&words(&format!("set key:{i} v")));
        }
        let (mut cursor, mut seen) = ("0".to_owned(), HashSet::new());
        loop {
            let (next, keys) = words_of(gateway.run(&words(&format!("scan {cursor} count 7"))));
            seen.extend(keys);
            if next == "0" {
                break;
            }
            cursor = next;
            // As after a restart.
            gateway.coordinator.ahead().forget(Instant::now());
        }
        assert_eq!(seen.len(), 300);
    }

    #[test]
    fn a_new_scan_sees_keys_written_since_the_last_one_began() {
        let gateway = Gateway::new();
        for i in 0..50 {
            gateway.run(&words(&format!("set key:{i} v")));
            assert!(scan_all(&gateway, "count 5").contains(&Bytes::from(format!("key:{i}"))), "{i}");
        }
    }

    #[test]
    fn a_page_holds_count_keys_however_few_match() {
        let gateway = Gateway::new();
        for i in 0..2_000 {
            gateway.run(&words(&format!("set key:{i} v")));
        }
        for options in ["count 25", "count 25 match key:*7*", "count 25 match *7*"] {
            let (cursor, keys) = words_of(gateway.run(&words(&format!("scan 0 {options}"))));
            assert!(cursor != "0" && (1..=25).contains(&keys.len()), "{options}: {}", keys.len());
        }
        assert_eq!(scan_all(&gateway, "match key:1999").len(), 1);
    }

    #[test]
    fn flushed_keys_are_not_shown_from_a_page_that_was_read_ahead() {
        let mut gateway = Gateway::new();
        for i in 0..50 {
            gateway.run(&words(&format!("set key:{i} v")));
        }
        let (cursor, _) = words_of(gateway.run(&words("scan 0 count 5")));
        gateway.script("flushall => +OK");
        let (cursor, keys) = words_of(gateway.run(&words(&format!("scan {cursor} count 5"))));
        assert_eq!((cursor.as_str(), keys.len()), ("0", 0));
    }

    fn listed(tail: u128) -> ListedKey {
        // Real keys with the same prefix are rare, so these lie at tails of one prefix.
        let key = tercet_common::Key::new(Database::ZERO, tail.to_string()).unwrap();
        let hash = KeyHash((7 << TAIL_BITS | tail).to_be_bytes());
        ListedKey {
            place: (PartitionId::MIN, hash),
            key,
            data_type: DataType::String,
            expires_at: None,
            is_blessed: false,
        }
    }

    fn scan_of(ahead: Vec<ListedKey>, next: Option<RowId>, count: usize) -> Scan {
        let options =
            Options { pattern: None, count, type_name: None, only_blessed: false, viewer: Viewer::default() };
        let (filter, began) = (KeyFilter::default(), Instant::now());
        let page = KeyPage { keys: ahead, next };
        let ahead = Some(Ahead::new(page, filter.clone(), began));
        Scan {
            cursor: Cursor::ZERO,
            began,
            options,
            filter,
            ahead,
            last: ScanPoint::START,
            found: Vec::new(),
        }
    }

    #[test]
    fn a_key_that_was_read_ahead_is_returned_although_it_would_have_expired_without_a_renewal() {
        let key = ListedKey { expires_at: Some(UnixMillis(1)), ..listed(0) };
        let mut scan = scan_of(vec![key], None, 10);
        assert_eq!((scan.take(), scan.found.len()), (Some(ScanPoint::START), 1));
    }

    #[test]
    fn keys_of_one_prefix_are_on_one_page() {
        let crowd: Vec<_> = (0..10).map(listed).collect();
        let position = |key: &ListedKey| RowId { partition: key.place.0, hash: key.place.1 };
        let mut scan = scan_of(crowd.clone(), None, 3);
        assert_eq!((scan.take(), scan.found.len()), (Some(ScanPoint::START), 10));
        // The engine's page ends among these keys, so the scan must read on, however long it has taken.
        let mut scan = scan_of(crowd[..5].to_vec(), Some(position(&crowd[5])), 3);
        assert_eq!((scan.take(), scan.give_up(EMPTY_PAGE_TIMEOUT)), (None, None));
        // The page ends before these keys.
        let mut scan = scan_of(Vec::new(), Some(position(&crowd[0])), 3);
        assert_eq!(scan.take(), None);
        assert_eq!(scan.give_up(EMPTY_PAGE_TIMEOUT), Some(ScanPoint::of(&crowd[0])));
    }

    #[test]
    fn no_cursor_is_the_place_of_a_hidden_key() {
        struct Nothing;
        impl tercet_messaging::inbox::ReadRights for Nothing {
            fn may_read(&self, _: Option<Database>, _: &[u8]) -> bool {
                false
            }
            fn may_read_all(&self, _: Option<Database>) -> bool {
                false
            }
        }
        let second = PartitionId::new(1).unwrap();
        for (partition, cursor) in
            [(PartitionId::MIN, None), (second, Some(ScanPoint::before(RowId::start_of(second))))]
        {
            let mut scan = scan_of(vec![listed(0)], Some(RowId { partition, hash: KeyHash([0x5a; 16]) }), 1);
            scan.options.viewer = Viewer::new(std::sync::Arc::new(Nothing));
            assert_eq!((scan.take(), scan.give_up(EMPTY_PAGE_TIMEOUT), scan.found.len()), (None, cursor, 0));
        }
    }

    #[test]
    fn the_literal_prefix_of_a_pattern_is_found() {
        for (pattern, len) in
            [("", 0), ("user:*", 5), ("*", 0), ("a?c", 1), ("ab[c]", 2), (r"a\*b", 1), ("abc", 3)]
        {
            assert_eq!(literal_prefix(pattern.as_bytes()), len, "{pattern}");
        }
    }
}
