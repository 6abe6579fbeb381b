//! The header `Idempotency-Key`, which makes a write safe to send again.
//!
//! Once the cluster has had shards, a receipt lies in the partition of the key that is written. A repetition
//! names the same key, so it finds the receipt however the partitions are divided by then.

use std::sync::Arc;

use axum::http::header;
use axum::http::request::Parts;
use blake3::Hasher;
use bytes::Bytes;
use tercet_commands::Reply;
use tercet_common::memory::Headroom;
use tercet_common::{Content, Database, Key, Row, UnixMillis};
use tercet_coordinator::api::data_of;
use tercet_coordinator::receipts::{CommandId, KEY_REUSED, LIFETIME_MS};
use tercet_coordinator::{Change, loaded};
use tercet_core::transactions::names;
use tercet_runner::rows;

use super::caller::Caller;
use super::problem::{Kind, Problem};

pub(super) const HEADER: &str = "Idempotency-Key";
pub(super) const KEY_BYTES_MAX: usize = 255;

/// The identity of a writing request that has an idempotency key, by which a repetition is recognized.
#[derive(Clone, Copy)]
pub(super) struct Idempotency {
    /// A hash of the user and the idempotency key, so that no user is given another user's answer.
    id: u128,
    /// A hash of everything in the request that determines its effect.
    fingerprint: u128,
}

fn hash<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u128 {
    let (mut hasher, mut hash) = (Hasher::new(), [0; 16]);
    for part in parts {
        hasher.update(&(part.len() as u64).to_be_bytes()).update(part);
    }
    hasher.finalize_xof().fill(&mut hash);
    u128::from_be_bytes(hash)
}

impl Idempotency {
    pub(super) fn of(request: &Parts, user: &[u8]) -> Result<Option<Self>, Problem> {
        let mut keys = request.headers.get_all(HEADER).iter();
        let is_write = !request.method.is_safe() && request.uri.path().starts_with("/v1/");
        let Some(key) = keys.next().filter(|_| is_write) else { return Ok(None) };
        if keys.next().is_some() || !(1..=KEY_BYTES_MAX).contains(&key.len()) {
            return Err(Problem::bad_request(format!("send one `{HEADER}` of 1 to {KEY_BYTES_MAX} bytes")));
        }
        let line = [request.method.as_str(), request.uri.path(), request.uri.query().unwrap_or_default()];
        let names = [header::CONTENT_TYPE, header::IF_MATCH, header::IF_NONE_MATCH];
        let values = |name| request.headers.get_all(name).iter().map(|value| value.as_bytes());
        let headers = names.iter().flat_map(|name| values(name).chain([name.as_ref()]));
        let fingerprint = hash(line.map(str::as_bytes).into_iter().chain(headers));
        Ok(Some(Self { id: hash([user, key.as_bytes()]), fingerprint }))
    }

    /// Returns this identity with the [`digest`] of the request's body mixed into its fingerprint.
    pub(super) fn with(self, digest: u128) -> Self {
        Self { fingerprint: self.fingerprint ^ digest, ..self }
    }

    /// Returns the id under which the receipt of the request's `nth` transaction is stored. `nth` counts from
    /// 0, and `key` is the key that this transaction writes.
    ///
    /// If the cluster has had shards, this also looks for a receipt from before the shards. For transaction 0
    /// without such a receipt, it claims the `Idempotency-Key`, and fails if another request has used that.
    pub(super) async fn id(self, caller: &Caller, nth: usize, key: &Key) -> Result<CommandId, Problem> {
        let (id, fingerprint) =
            (self.id.wrapping_add(nth as u128), Bytes::from(self.fingerprint.to_be_bytes().to_vec()));
        if caller.app.gateway.is_cache(key.database()) {
            // The receipt lives as the write does: in memory, and perhaps not for long.
            let name = names::receipts_in(key.partition(), id).within(Database::CACHE_RECORDS);
            return Ok(CommandId::request(name, fingerprint));
        }
        let unsharded = CommandId::request(names::receipts(id), fingerprint.clone());
        if !caller.app.gateway.failover.was_resharded() {
            return Ok(unsharded);
        }
        let earlier =
            reply_in(&unsharded, caller.old_record(&names::receipts(id)).await?).await?.map(Arc::new);
        if nth == 0 && earlier.is_none() {
            claim(caller, names::request(id), &fingerprint).await?;
        }
        Ok(CommandId::Request { key: names::receipts_in(key.partition(), id), fingerprint, earlier })
    }
}

/// Returns a hash of a request's content, which is its body or the command arguments that were made of the
/// body.
pub(super) fn digest(content: &[Bytes]) -> u128 {
    hash(content.iter().map(|part| &part[..]))
}

/// Returns the reply that an earlier attempt of the request `id` has stored, or `None` if there was no such
/// attempt. `row` is the row that holds the receipt, if that row exists.
pub(super) async fn reply_in(id: &CommandId, row: Option<Arc<Row>>) -> Result<Option<Reply>, Problem> {
    let entry = match row {
        // A request that was applied must get its reply, however little memory is left.
        Some(row) => rows::entry(Some(&*loaded(row, &Headroom::default()).await?))?,
        None => None,
    };
    Ok(id.find_receipt(entry.as_ref())?)
}

/// Claims an `Idempotency-Key` for the request with this fingerprint. Fails if the key came with another request, whose
/// receipt may be in any partition.
async fn claim(caller: &Caller, name: Key, fingerprint: &Bytes) -> Result<(), Problem> {
    let write = || {
        let fingerprint = fingerprint.clone();
        caller.app.coordinator.write(name.clone(), false, move |current, now| match current {
            Some(row) => (Change::Keep, data_of(row) == fingerprint),
            None => (
                Change::Write(Content::string(fingerprint.clone(), Some(UnixMillis(now.0 + LIFETIME_MS)))),
                true,
            ),
        })
    };
    let (_, is_ours) = caller.prepare(write).await?;
    if is_ours { Ok(()) } else { Err(Problem::new(Kind::IdempotencyKeyReused, KEY_REUSED)) }
}
