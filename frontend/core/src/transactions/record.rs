//! The stored forms of the transaction log (`TransactionLog` in `tercet.proto`).

use bytes::Bytes;
use prost::Message;
use tercet_common::value::Damaged;
use tercet_common::{Ballot, Content, DataType, Database, Key, UnixMillis};
use tercet_proto::v1;
use tercet_proto::v1::redo_step::Action;

/// A change to one key. Replaying a key's steps gives the same result however many of them have
/// been applied already.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Redo {
    /// Replaces the key's content by a whole value or a tombstone.
    Put(Content),
    /// A large value, which the hidden row `name` holds until it is applied: see [`tercet_common::body::Holder`].
    /// `content` is `None` after a recovery, until that row has been read.
    Apart { name: Key, content: Option<Content>, expires_at: Option<UnixMillis> },
    /// Elements to put and remove, and the new expiry. Without edits only the expiry changes.
    Edit { edits: Vec<u8>, expires_at: Option<UnixMillis> },
}

/// The position of a batch in the transaction log. Positions order all batches that any frontend has ever
/// written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Position {
    /// The number of the tenure that wrote the batch, which is higher for each active frontend. Steps of
    /// format 2 have 0.
    pub tenure: u64,
    /// The number of the batch within its tenure, counted from 1.
    pub batch: u64,
}

/// The place of a batch in the log: its segment and its index there, which select the hidden key that stores
/// it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Slot {
    /// The number of the segment.
    pub segment: u64,
    /// The number of batches before this one in its segment.
    pub index: u64,
}

impl Slot {
    pub(super) fn next(self, ends_segment: bool) -> Self {
        match ends_segment {
            true => Self { segment: self.segment + 1, index: 0 },
            false => Self { index: self.index + 1, ..self },
        }
    }
}

/// The head of the transaction log, a hidden key that says which batches belong to the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Head {
    /// The number of the tenure that has put this head. Each recovery raises it.
    pub tenure: u64,
    /// The segment at which a recovery begins. Earlier ones are trimmed.
    pub first_segment: u64,
    /// The slot at which the batches of the head's own `tenure` begin. Earlier batches are sealed, and from
    /// here on only those of that tenure count.
    pub own_from: Slot,
    /// An upper bound on the slots that need clearing: trimmed segments have left batches in no slot from
    /// this index on.
    pub slots_used: u64,
    /// The position after which the log holds every write, as the archive needs. `None` if writes may bypass
    /// the log.
    pub complete_after: Option<Position>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// A redo step for one key. `origin` is the position at which it was first logged, if it was carried over
    /// from an earlier batch.
    Step {
        key: Key,
        redo: Redo,
        origin: Option<Position>,
    },
    /// The hidden row that holds further steps of a large transaction.
    Part(Key),
    Head(Head),
}

/// The decoded value of any hidden key of the transaction log. The fields other than `records` are set only
/// for a batch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Stored {
    /// The records, in the order in which they were appended.
    pub records: Vec<Record>,
    /// The tenure that has written the batch, and the batch's number there.
    pub position: Position,
    /// The segment for which the batch was written. Its slot may still hold a batch of a trimmed one.
    pub segment: u64,
    /// Whether the next batch begins a new segment.
    pub ends_segment: bool,
    /// When the batch was closed, if its frontend had an archive.
    pub time: UnixMillis,
}

/// A decoded exit marker, which says which of a key's logged steps must not be replayed. See [`super::exit`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct ExitMarker {
    /// The position up to which the key's steps are known to be applied.
    pub(super) applied: Option<Position>,
    /// The steps that are applied if the key has a certain ballot.
    pub(super) applying: Option<crate::earlier::AnnouncedExit>,
}

impl Redo {
    /// Whether the step replaces the whole value, which makes the key's earlier steps irrelevant.
    pub(super) fn replaces(&self) -> bool {
        !matches!(self, Self::Edit { .. })
    }

    pub(crate) fn encode(&self, key: &Key, origin: Option<Position>, out: &mut Vec<u8>) {
        let mut kind = 0;
        let (action, expires_at) = match self {
            Self::Put(content) => match content.clone().packed() {
                Content::Value { data_type, data, expires_at, is_blessed } => {
                    kind = data_type.kind(is_blessed);
                    (Action::Value(data), expires_at)
                }
                _ => (Action::Delete(true), None),
            },
            Self::Apart { name, expires_at, .. } => (Action::OverflowRow(name.bytes()), *expires_at),
            Self::Edit { edits, expires_at } => (Action::Edits(Bytes::copy_from_slice(edits)), *expires_at),
        };
        let step = v1::RedoStep {
            key: key.bytes(),
            database: key.database().get().into(),
            data_type: kind.into(),
            expires_at_ms: expires_at.map(|at| at.0),
            action: Some(action),
            origin: origin.map(Into::into),
        };
        append_step(&step, out);
    }
}

/// Appends an encoded message to `out`. Concatenated Protobuf messages decode as one, so the log's values are
/// built piece by piece.
fn append(piece: &v1::TransactionLog, out: &mut Vec<u8>) {
    piece.encode(out).expect("a vector grows");
}

/// Appends the encoding of a `TransactionLog` message that has only this step.
fn append_step(step: &v1::RedoStep, out: &mut Vec<u8>) {
    const STEPS_FIELD: u32 = 1;
    prost::encoding::message::encode(STEPS_FIELD, step, out);
}

fn append_action(action: Action, out: &mut Vec<u8>) {
    append_step(&v1::RedoStep { action: Some(action), ..Default::default() }, out);
}

pub(super) fn encode_part(name: &Key, out: &mut Vec<u8>) {
    append_action(Action::Part(name.bytes()), out);
}

pub(super) fn encode_head(head: Head, out: &mut Vec<u8>) {
    let Head { tenure, first_segment, own_from, slots_used, complete_after } = head;
    let complete_after = complete_after.map(Into::into);
    let (own_segment, own_index) = (own_from.segment, own_from.index);
    append_action(
        Action::Head(v1::LogHead {
            tenure,
            first_segment,
            own_segment,
            own_index,
            slots_used,
            complete_after,
        }),
        out,
    );
}

/// Turns the encoded records in `out` into a batch, by appending the batch's position, segment and time.
pub(super) fn encode_batch(
    position: Position,
    segment: u64,
    ends_segment: bool,
    time: UnixMillis,
    out: &mut Vec<u8>,
) {
    append(
        &v1::TransactionLog {
            steps: Vec::new(),
            position: Some(position.into()),
            segment,
            ends_segment,
            time_ms: time.0,
        },
        out,
    );
}

pub fn decode(bytes: &[u8]) -> Result<Stored, Damaged> {
    let v1::TransactionLog { steps, position, segment, ends_segment, time_ms } =
        Message::decode(bytes).map_err(|_| Damaged)?;
    let records = steps.into_iter().map(decode_record).collect::<Option<_>>().ok_or(Damaged)?;
    Ok(Stored {
        records,
        position: position.unwrap_or_default().into(),
        segment,
        ends_segment,
        time: UnixMillis(time_ms),
    })
}

fn decode_record(step: v1::RedoStep) -> Option<Record> {
    let named_row = |name: Bytes| Key::new(Database::LOG_PARTS, name).ok();
    let expires_at = step.expires_at_ms.map(UnixMillis);
    let redo = match step.action? {
        Action::Delete(_) => Redo::Put(Content::Tombstone),
        Action::Value(data) => {
            let (data_type, is_blessed) = DataType::from_kind(step.data_type)?;
            Redo::Put(Content::Value { data_type, data, expires_at, is_blessed })
        }
        Action::OverflowRow(name) => Redo::Apart { name: named_row(name)?, content: None, expires_at },
        Action::Edits(edits) => Redo::Edit { edits: edits.into(), expires_at },
        Action::Part(name) => return named_row(name).map(Record::Part),
        Action::Head(v1::LogHead {
            tenure,
            first_segment,
            own_segment,
            own_index,
            slots_used,
            complete_after,
        }) => {
            let own_from = Slot { segment: own_segment, index: own_index };
            let complete_after = complete_after.map(Into::into);
            return Some(Record::Head(Head { tenure, first_segment, own_from, slots_used, complete_after }));
        }
    };
    let key = Key::new(Database::new(step.database.try_into().ok()?)?, step.key).ok()?;
    Some(Record::Step { key, redo, origin: step.origin.map(Into::into) })
}

impl ExitMarker {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, Damaged> {
        let v1::ExitMarker { applied, applying, ballot } = Message::decode(bytes).map_err(|_| Damaged)?;
        let ballot = ballot.map(Ballot::try_from).transpose().map_err(|_| Damaged)?;
        Ok(Self { applied: applied.map(Into::into), applying: applying.map(Into::into).zip(ballot) })
    }
}

impl From<Position> for v1::LogPosition {
    fn from(Position { tenure, batch }: Position) -> Self {
        Self { tenure, batch }
    }
}

impl From<v1::LogPosition> for Position {
    fn from(v1::LogPosition { tenure, batch }: v1::LogPosition) -> Self {
        Self { tenure, batch }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One step of each kind, as releases have stored them.
    const STORED: &[u8] = b"\x0a\x05\x0a\x01a\x28\x01\
        \x0a\x0c\x0a\x01b\x10\x03\x18\x01\x20\x07\x32\x01v\
        \x0a\x06\x0a\x01c\x3a\x01n\
        \x0a\x08\x0a\x01d\x42\x03\x01f\x00";

    fn steps() -> Vec<(Key, Redo)> {
        let key = |name: &'static str| Key::new(Database::ZERO, name).unwrap();
        let name = key("n").within(Database::LOG_PARTS);
        vec![
            (key("a"), Redo::Put(Content::Tombstone)),
            (
                key("b").within(Database::new(3).unwrap()),
                Redo::Put(Content::string("v", Some(UnixMillis(7)))),
            ),
            (key("c"), Redo::Apart { name, content: None, expires_at: None }),
            (key("d"), Redo::Edit { edits: b"\x01f\x00".to_vec(), expires_at: None }),
        ]
    }

    #[test]
    fn the_stored_form_never_changes() {
        let mut encoded = Vec::new();
        steps().iter().for_each(|(key, redo)| redo.encode(key, None, &mut encoded));
        assert_eq!(encoded, STORED);
        let records = steps().into_iter().map(|(key, redo)| Record::Step { key, redo, origin: None });
        assert_eq!(decode(STORED).unwrap().records, records.collect::<Vec<_>>());
    }

    #[test]
    fn heads_batches_and_markers_keep_their_stored_form() {
        let head = Head {
            tenure: 2,
            first_segment: 1,
            own_from: Slot { segment: 1, index: 3 },
            slots_used: 4,
            complete_after: None,
        };
        let (part, position) =
            (Key::new(Database::LOG_PARTS, "n").unwrap(), Position { tenure: 2, batch: 5 });
        let mut encoded = Vec::new();
        encode_head(head, &mut encoded);
        encode_part(&part, &mut encoded);
        encode_batch(position, 1, true, UnixMillis(0), &mut encoded);
        let stored = b"\x0a\x0c\x52\x0a\x08\x02\x10\x01\x18\x01\x20\x03\x28\x04\
            \x0a\x03\x4a\x01n\x12\x04\x08\x02\x10\x05\x18\x01\x20\x01";
        assert_eq!(encoded, stored);
        let records = vec![Record::Head(head), Record::Part(part)];
        assert_eq!(
            decode(stored),
            Ok(Stored { records, position, segment: 1, ends_segment: true, time: UnixMillis(0) })
        );

        let marker = ExitMarker { applied: Some(position), applying: None };
        assert_eq!(ExitMarker::decode(b"\x0a\x04\x08\x02\x10\x05"), Ok(marker));
    }

    #[test]
    fn the_fields_for_the_archive_keep_their_stored_form() {
        let head =
            Head { tenure: 2, complete_after: Some(Position { tenure: 1, batch: 7 }), ..Head::default() };
        let (position, time) = (Position { tenure: 2, batch: 5 }, UnixMillis(1_798_401_898_773));
        let mut encoded = Vec::new();
        encode_head(head, &mut encoded);
        encode_batch(position, 0, false, time, &mut encoded);
        let stored = b"\x0a\x0a\x52\x08\x08\x02\x32\x04\x08\x01\x10\x07\
            \x12\x04\x08\x02\x10\x05\x28\x95\xf2\xec\xc8\xab\x34";
        assert_eq!(encoded, stored);
        let records = vec![Record::Head(head)];
        assert_eq!(decode(stored), Ok(Stored { records, position, time, ..Stored::default() }));
    }

    #[test]
    fn a_cut_or_unknown_step_is_refused() {
        assert_eq!(decode(&STORED[..STORED.len() - 1]), Err(Damaged));
        assert_eq!(decode(b"\x0a\x05\x0a\x01a\x78\x01"), Err(Damaged));
    }
}
