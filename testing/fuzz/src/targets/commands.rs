//! Every data command: parsed and run on an engine in memory.
//!
//! Checks that nothing panics, replies are valid, no value exceeds the limit, and neither errors
//! nor read-only commands change data.
//!
//! Input: lines in the syntax of inline commands. A first word that names no data command picks one
//! by its bytes, so that little of the input is wasted on unknown names.

use std::cell::LazyCell;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use tercet_commands::{Flag, Reply};
use tercet_common::{DataType, PartitionId};
use tercet_coordinator::{RowId, ScanFilter, ScanPage};
use tercet_resp::scanner::{Limits, Scanner};
use tercet_session::command::table::{Entry, TABLE};

use crate::Corpus;
use crate::store::{Store, VALUE_BYTES_MAX};

const COMMANDS_MAX: usize = 64;
const LIMITS: Limits =
    Limits { authenticated: true, bulk_bytes_max: VALUE_BYTES_MAX, command_bytes_max: 4 * VALUE_BYTES_MAX };

static DATA: LazyLock<Vec<&'static Entry>> = LazyLock::new(|| {
    let table = &*TABLE;
    table.entries().iter().filter(|entry| entry.is_data()).collect()
});

thread_local! {
    static STORE: LazyCell<Store> = LazyCell::new(Store::default);
}

pub(super) fn fuzz(input: &[u8]) -> Corpus {
    STORE.with(|store| run(store, input))
}

fn run(store: &Store, input: &[u8]) -> Corpus {
    store.clear();
    let (mut scanner, mut buf) = (Scanner::default(), BytesMut::from(input));
    for _ in 0..COMMANDS_MAX {
        let Ok(Some(mut words)) = scanner.next(&mut buf, &LIMITS) else { break };
        let Some(entry) = choose(&mut words) else { continue };
        if words.len() < usize::from(entry.spec.arity.unsigned_abs())
            || entry.spec.arity > 0 && words.len() > usize::from(entry.spec.arity.unsigned_abs())
        {
            continue;
        }
        let before = contents(store);
        let reply = store.run(entry, &words);
        let after = contents(store);
        let unchanged = before.rows == after.rows;
        assert!(
            unchanged || !matches!(reply, Reply::Error(_)) && !entry.has(Flag::ReadOnly),
            "{} {words:?} answered {reply:?} and changed the store",
            entry.name
        );
        for row in after.rows.iter().filter(|row| row.content.data_type() == Some(DataType::String)) {
            assert!(row.content.data_len() <= VALUE_BYTES_MAX, "{} made a value too large", entry.name);
        }
    }
    Corpus::Keep
}

/// Returns the table entry of the command in `words`. If they name no data command, one is picked by the bytes of the
/// first word, which its name then replaces.
fn choose(words: &mut Vec<Bytes>) -> Option<&'static Entry> {
    let named = TABLE.resolve(words).ok().filter(|entry| entry.is_data());
    if named.is_some() {
        return named;
    }
    let sum = words
        .first()?
        .iter()
        .fold(0_usize, |sum, byte| sum.wrapping_mul(31).wrapping_add(usize::from(*byte)));
    let entry = DATA[sum % DATA.len()];
    words.splice(..1, entry.name.split('|').map(|word| Bytes::from_static(word.as_bytes())));
    Some(entry)
}

fn contents(store: &Store) -> ScanPage {
    let from = RowId::start_of(PartitionId::new(0).expect("there are partitions"));
    let filter = ScanFilter {
        limit: usize::MAX,
        with_data: true,
        expired_by: None,
        databases: tercet_common::Databases::ALL,
    };
    store.runtime.block_on(store.coordinator.scan(from, filter)).expect("memory does not fail")
}
