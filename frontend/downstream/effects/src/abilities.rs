//! Describes the features that a Redis follower supports, and reduces values to them.
//!
//! Data that a follower cannot load is left out, and reported as an [`Omission`].

use std::borrow::Cow;

use tercet_commands::Entry;
use tercet_commands::rdb::{Trailers, disputed_entries};
use tercet_common::Value;
use tercet_common::value::{Field, Hash, Stream, StreamId};

use crate::BEFORE_ALL;

/// The size of the largest value that is sent to a follower, in bytes. A snapshot, and any edit
/// that no command expresses, encodes a value whole in the frontend's memory.
const VALUE_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The optional features that a Redis follower can load beyond the types of Redis 7.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct FollowerFeatures {
    /// Whether the follower supports expiring hash fields in the form of Redis 7.4. Valkey has the
    /// same commands, but another form in files.
    pub field_expiry: bool,
    /// Whether the follower has the expiring set members and the blessed keys of Redis 8.12.
    pub member_expiry: bool,
    pub json: bool,
    /// The form of streams that the follower expects, if its handshake shows that.
    pub trailers: Option<Trailers>,
}

/// A kind of data that is left out of a follower's snapshot and stream, because the follower cannot
/// hold it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, derive_more::Display)]
pub enum Omission {
    #[display("JSON documents")]
    Json,
    #[display("Bloom filters")]
    Bloom,
    #[display("the expiry of hash fields")]
    FieldExpiry,
    #[display("the expiry of set members")]
    MemberExpiry,
    #[display("the marks of BLESS")]
    Blessing,
    #[display("the IDMP state of streams")]
    StreamIdempotence,
    #[display("the XNACK state of streams")]
    NackedEntries,
    #[display("values above 1 GiB")]
    HugeValues,
    /// Entries that servers encode in different ways. [`crate::push_whole`] can send them, but a snapshot cannot.
    #[display("stream entries with a field or value of 16,378 or 2,097,146 bytes")]
    DisputedEntries,
}

impl FollowerFeatures {
    /// Returns the RDB version for the header of the follower's snapshot: that of Redis 8.12 if the follower
    /// has expiring set members, that of 7.4 if it has expiring hash fields, and otherwise that of 7.0.
    pub fn rdb_version(self) -> u16 {
        if self.member_expiry {
            17
        } else if self.field_expiry {
            12
        } else {
            10
        }
    }

    /// Returns the reason why the follower cannot hold this value at all, or `None` if it can.
    pub(crate) fn missing_type(self, value: &Value) -> Option<Omission> {
        match value {
            Value::Bloom(_) => Some(Omission::Bloom),
            _ if value.stored_len() > VALUE_BYTES_MAX => Some(Omission::HugeValues),
            Value::String(_) | Value::Rope(_) | Value::Hash(_) | Value::List(_) => None,
            Value::Set(_) | Value::SortedSet(_) | Value::Stream(_) => None,
            Value::Json(_) => (!self.json).then_some(Omission::Json),
        }
    }

    /// Returns the omission if this key is blessed, and the follower cannot know that.
    pub(crate) fn missing_blessing(self, entry: &Entry) -> Option<Omission> {
        (entry.is_blessed && !self.member_expiry).then_some(Omission::Blessing)
    }

    /// Returns the ids of the entries that the follower might misread in an RDB encoding of this stream.
    pub(crate) fn unsafe_entries(self, stream: &Stream) -> Vec<StreamId> {
        if self.trailers.is_some() { Vec::new() } else { disputed_entries(stream).collect() }
    }

    /// Returns the value without the features that the follower lacks, such as the expiry of hash fields, and
    /// the kind of data that was removed, if any.
    pub(crate) fn reduce(self, value: &Value) -> (Cow<'_, Value>, Option<Omission>) {
        let (reduced, omission) = match value {
            Value::Hash(hash) if !self.field_expiry && hash.next_expiry().is_some() => {
                (without_field_expiry(hash), Omission::FieldExpiry)
            }
            Value::Set(set) if !self.member_expiry && set.has_expiries() => {
                (Value::Set(set.iter().collect()), Omission::MemberExpiry)
            }
            Value::Stream(stream) if stream.groups().any(|group| stream.nacked_count(group.number) > 0) => {
                (plain_stream(stream), Omission::NackedEntries)
            }
            Value::Stream(stream) if stream.idempotence().is_some() => {
                (plain_stream(stream), Omission::StreamIdempotence)
            }
            _ => return (Cow::Borrowed(value), None),
        };
        (Cow::Owned(reduced), Some(omission))
    }
}

pub(crate) fn without_entries(stream: &Stream, ids: &[StreamId]) -> Value {
    let mut rest = stream.clone();
    ids.iter().for_each(|id| _ = rest.remove(*id));
    Value::Stream(rest.into())
}

fn without_field_expiry(hash: &Hash) -> Value {
    let mut lasting = Hash::default();
    for (name, field) in hash.iter(BEFORE_ALL) {
        lasting.insert(name, Field { expires_at: None, ..field }, BEFORE_ALL);
    }
    Value::Hash(lasting)
}

fn plain_stream(stream: &Stream) -> Value {
    let mut plain = stream.without_idempotence();
    for group in stream.groups() {
        // The group itself holds its nacked entries.
        for id in stream.held_by(group.number, StreamId::MIN) {
            plain.release(group.number, id);
        }
    }
    Value::Stream(plain.into())
}
