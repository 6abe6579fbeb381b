//! The header `Idempotency-Key`, which makes a write safe to send again.

use axum::http::header;
use axum::http::request::Parts;
use blake3::Hasher;

use super::problem::Problem;
use crate::receipts::CommandId;

pub(super) const HEADER: &str = "Idempotency-Key";
pub(super) const KEY_BYTES_MAX: usize = 255;

/// A writing request with the header.
#[derive(Clone, Copy)]
pub(super) struct Idempotency {
    /// A hash of the user and the key, so that nobody is given another user's answer.
    id: u128,
    /// A hash of all that decides what the request does.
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

    /// Adds the body, or the words that were made of it.
    pub(super) fn with(self, content: &[bytes::Bytes]) -> Self {
        Self { fingerprint: self.fingerprint ^ hash(content.iter().map(|part| &part[..])), ..self }
    }

    /// The id of one of the request's transactions, counted from 0.
    pub(super) fn id(self, nth: usize) -> CommandId {
        CommandId::request(self.id.wrapping_add(nth as u128), self.fingerprint.to_be_bytes().to_vec().into())
    }
}
