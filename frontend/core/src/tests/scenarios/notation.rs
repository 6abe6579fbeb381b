//! How a trace writes messages. Those that no scenario shows appear in their `Debug` form.

use tercet_common::{Ballot, Content, Database, Key, Promise, Refusal, ReplicaReply, ReplicaRequest, Row};

use crate::tests::world::{FIRST_INCARNATION, START};
use crate::transactions::record::{self, Head, Position, Record, Redo};

pub(super) fn request(request: &ReplicaRequest) -> String {
    match request {
        ReplicaRequest::Prepare { partition, promise } => {
            format!("prepare partition {} under ({})", partition.get(), rank(*promise))
        }
        ReplicaRequest::Put { row } => format!("put {}", version(row)),
        ReplicaRequest::Get { key, digest: false, .. } => format!("get {}", name(key)),
        ReplicaRequest::Get { key, digest: true, .. } => format!("get the ballot of {}", name(key)),
        ReplicaRequest::GetForWrite { promise, key } => {
            format!("get-for-write {} under ({})", name(key), rank(*promise))
        }
        ReplicaRequest::Replicate { row, chosen: true, .. } => format!("repair {}", version(row)),
        ReplicaRequest::Flush { partition, ballot: at, chosen: None, .. } => {
            format!("flush partition {} at {}", partition.get(), ballot(*at))
        }
        ReplicaRequest::Promises { lease: None, .. } => "which promises have you raised?".to_owned(),
        other => format!("{other:?}"),
    }
}

pub(super) fn reply(reply: &ReplicaReply) -> String {
    match reply {
        ReplicaReply::Prepared { highest, .. } if *highest == Ballot::ZERO => "promised".to_owned(),
        ReplicaReply::Prepared { highest, .. } => format!("promised, highest ballot {}", ballot(*highest)),
        ReplicaReply::Stored => "stored".to_owned(),
        ReplicaReply::Version(held) => match &held.row {
            Some(row) => version(row),
            None if held.ballot == Ballot::ZERO => "nothing".to_owned(),
            None => format!("ballot {}", ballot(held.ballot)),
        },
        ReplicaReply::Promises(news) if news.raised.is_empty() => "none".to_owned(),
        ReplicaReply::Promises(news) => {
            let mut raised = news.raised.clone();
            raised.sort();
            list(raised.iter().map(|(id, promise)| format!("partition {} to ({})", id.get(), rank(*promise))))
        }
        ReplicaReply::Refused(Refusal::Promise { promised }) => {
            format!("refused, has promised ({})", rank(*promised))
        }
        ReplicaReply::Refused(Refusal::Epoch { current }) => format!("refused, is in epoch {}", current.0),
        other => format!("{other:?}"),
    }
}

pub(super) fn version(row: &Row) -> String {
    let is_log = row.key.database() == Database::TRANSACTIONS && row.content != Content::Tombstone;
    let value = if is_log { log_entry(&row.content) } else { value(&row.content) };
    format!("{} = {value} at {}", name(&row.key), ballot(row.ballot))
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

fn rank(Promise { epoch, term }: Promise) -> String {
    format!("{}, {}/f{}", epoch.0, term.n, term.incarnation.0 - FIRST_INCARNATION + 1)
}

fn ballot(ballot: Ballot) -> String {
    format!("({}, {})", rank(ballot.promise()), ballot.seq)
}

/// Formats a key for the trace, without the hash tag of a hidden key or the hash in the name of an exit
/// marker.
fn name(key: &Key) -> String {
    let name = String::from_utf8_lossy(key.as_bytes());
    match name.split_once('}').filter(|_| key.database().is_hidden()) {
        Some((_, rest)) if rest.starts_with("exit.") => "exit-marker".to_owned(),
        Some((_, rest)) => rest.escape_debug().to_string(),
        None => name.escape_debug().to_string(),
    }
}

fn value(content: &Content) -> String {
    let text = String::from_utf8_lossy(content.inline_data());
    match (content, content.expires_at()) {
        (Content::Tombstone, _) => "tombstone".to_owned(),
        (_, Some(end)) => format!("{text} until {} ms", end.0 - START.0),
        (_, None) => text.into_owned(),
    }
}

fn log_entry(content: &Content) -> String {
    let stored = record::decode(content.inline_data()).unwrap();
    if let [Record::Head(Head { tenure, first_segment, own_from, .. })] = stored.records[..] {
        let (segment, index) = (own_from.segment, own_from.index);
        return format!("[starts at {first_segment}.0, only tenure {tenure} from {segment}.{index}]");
    }
    let steps = stored.records.iter().map(|record| match record {
        Record::Step { key, redo: Redo::Put(content), .. } => format!("{} = {}", name(key), value(content)),
        other => format!("{other:?}"),
    });
    let end = stored.ends_segment.then(|| "end of segment".to_owned());
    let Position { tenure, batch } = stored.position;
    format!("[tenure {tenure}, batch {batch}: {}]", list(steps.chain(end)))
}
