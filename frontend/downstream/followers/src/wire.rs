//! The steps of the stream as they travel between two clusters (`FollowerStep` in `frontends.proto`). Pure.

use bytes::Bytes;
use prost::Message;
use tercet_changes::{ChangeStep, is_followed};
use tercet_commands::Entry;
use tercet_common::{Content, DataType, Database, Databases, Key, UnixMillis};
use tercet_proto::frontends::follower_step::Action;
use tercet_proto::frontends::{FollowerMoment, FollowerStep};

use crate::dialect::CHUNK_BYTES;

/// The most steps that are decoded at once: four times the number of keys in the largest transaction.
const STEPS_MAX: usize = 4 * tercet_runner::KEYS_MAX;
pub(crate) const DAMAGED: &str = "the steps are damaged, or come from a later release";

/// A step as the follower gets it.
#[derive(Clone)]
pub(crate) enum Received {
    Key(Key, KeyStep),
    Flush(Databases),
    Swap(Database, Database),
}

#[derive(Clone)]
pub(crate) enum KeyStep {
    Delete,
    Put { data_type: DataType, data: Bytes, expires_at: Option<UnixMillis>, is_blessed: bool },
    Edit { edits: Bytes, expires_at: Option<UnixMillis> },
}

/// Appends a step with this action in this database. `rest` has its other fields.
fn push(out: &mut Vec<u8>, database: Database, action: Action, rest: FollowerStep) {
    let step = FollowerStep { database: database.get().into(), action: Some(action), ..rest };
    step.encode_length_delimited(out).expect("a vector grows");
}

pub(crate) fn push_key(out: &mut Vec<u8>, key: &Key, step: KeyStep) {
    let (action, data_type, expires_at) = match step {
        KeyStep::Delete => (Action::Delete(true), 0, None),
        KeyStep::Put { data_type, data, expires_at, is_blessed } => {
            (Action::Value(data), data_type.kind(is_blessed).into(), expires_at)
        }
        KeyStep::Edit { edits, expires_at } => (Action::Edits(edits), 0, expires_at),
    };
    let expires_at_ms = expires_at.map(|at| at.0);
    push(
        out,
        key.database(),
        action,
        FollowerStep { key: key.bytes(), data_type, expires_at_ms, ..FollowerStep::default() },
    );
}

/// Appends a step with about one chunk of a value, from the element with index `from` on. The first part puts the
/// value, and later ones edit it. Returns the index of the next element, or `None` once the value is complete.
pub(crate) fn push_part(
    out: &mut Vec<u8>,
    key: &Key,
    &Entry { ref value, expires_at, is_blessed }: &Entry,
    from: usize,
) -> Option<usize> {
    let data_type = value.data_type();
    let (step, next) = if from == 0 {
        let (data, next) = value.encode_part(0, CHUNK_BYTES);
        (KeyStep::Put { data_type, data, expires_at, is_blessed }, next)
    } else {
        let (edits, next) = value.edits_part(from, CHUNK_BYTES);
        (KeyStep::Edit { edits, expires_at }, next)
    };
    push_key(out, key, step);
    next
}

/// Appends the encoding of one step to `out`. A step that puts a whole value reads all pages of that value.
pub(crate) fn push_step(out: &mut Vec<u8>, step: &ChangeStep) {
    match step {
        ChangeStep::Put { key, content } => match content.clone().packed() {
            Content::Value { data_type, data, expires_at, is_blessed } => {
                push_key(out, key, KeyStep::Put { data_type, data, expires_at, is_blessed })
            }
            Content::Tombstone => push_key(out, key, KeyStep::Delete),
            Content::Large { .. } | Content::Open { .. } => unreachable!("the sequencer waits for the bytes"),
        },
        ChangeStep::Edit { key, after, edits, .. } => {
            push_key(out, key, KeyStep::Edit { edits: edits.clone().into(), expires_at: after.expires_at() });
        }
        ChangeStep::Flush(Databases { first, last }) => {
            push(out, *first, Action::FlushAll(first != last), FollowerStep::default())
        }
        ChangeStep::Swap(one, other) => {
            push(out, *one, Action::SwapWith(other.get().into()), FollowerStep::default())
        }
    }
}

/// Returns `moment` without its claim that the source is demoted, for when writes have followed it. Writes may mean
/// that the demotion was undone. If they were only expiries, the next heartbeat says so.
pub(crate) fn followed_by_writes(moment: FollowerMoment) -> FollowerMoment {
    FollowerMoment { time_ms: moment.time_ms, horizon_ms: moment.horizon_ms, ..FollowerMoment::default() }
}

/// Why steps cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Undecodable {
    #[error("{DAMAGED}")]
    Damaged,
    #[error("the transaction has too many steps")]
    TooManySteps,
    #[error(
        "the source uses more databases than this cluster has; raise the setting `databases` above {0} on all its \
         frontends, and start the import again"
    )]
    Database(u32),
}

/// Decodes the steps in `bytes` for a cluster that has `databases` databases. The steps keep no part of `bytes`.
pub(crate) fn decode(mut bytes: &[u8], databases: u16) -> Result<Vec<Received>, Undecodable> {
    let any = |number: u32| number.try_into().ok().and_then(Database::new).ok_or(Undecodable::Damaged);
    let selectable = |number: u32| match number < databases.into() {
        true => any(number),
        false => Err(Undecodable::Database(number)),
    };
    let mut steps = Vec::new();
    while !bytes.is_empty() {
        if steps.len() >= STEPS_MAX {
            return Err(Undecodable::TooManySteps);
        }
        let FollowerStep { database, key, data_type, expires_at_ms, action } =
            Message::decode_length_delimited(&mut bytes).map_err(|_| Undecodable::Damaged)?;
        let expires_at = expires_at_ms.map(UnixMillis);
        let key = || {
            let database = if any(database)?.is_hidden() { any(database) } else { selectable(database) }?;
            Key::new(database, key).ok().filter(is_followed).ok_or(Undecodable::Damaged)
        };
        steps.push(match action.ok_or(Undecodable::Damaged)? {
            Action::Delete(_) => Received::Key(key()?, KeyStep::Delete),
            Action::Value(data) => {
                let (data_type, is_blessed) = DataType::from_kind(data_type).ok_or(Undecodable::Damaged)?;
                Received::Key(key()?, KeyStep::Put { data_type, data, expires_at, is_blessed })
            }
            Action::Edits(edits) => Received::Key(key()?, KeyStep::Edit { edits, expires_at }),
            Action::FlushAll(true) => Received::Flush(Databases::CLIENTS),
            // A database that this cluster lacks has no keys here.
            Action::FlushAll(false) if database >= databases.into() => continue,
            Action::FlushAll(false) => Received::Flush(selectable(database)?.into()),
            Action::SwapWith(other) => Received::Swap(selectable(database)?, selectable(other)?),
        });
    }
    Ok(steps)
}
