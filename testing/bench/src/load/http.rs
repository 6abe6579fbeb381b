//! The part of HTTP/1.1 that the generators speak: GET and PUT under `/v1/kv`, with keep-alive.

use memchr::memmem;
use serde::Serialize;
use tercet_harness::resp::decimal;

use super::wire::{Malformed, Reply, Scan};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Request {
    Get,
    Put,
    /// With a `Content-Type` that has to be kept.
    TypedPut,
}

impl Request {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "REST GET",
            Self::Put => "REST PUT",
            Self::TypedPut => "REST PUT with a type",
        }
    }

    /// Appends the request. The key must need no escapes.
    pub(super) fn encode(self, out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
        out.extend_from_slice(if self == Self::Get { b"GET /v1/kv/" } else { b"PUT /v1/kv/" });
        out.extend_from_slice(key);
        out.extend_from_slice(b" HTTP/1.1\r\nhost: localhost\r\n");
        match self {
            Self::Get => return out.extend_from_slice(b"\r\n"),
            Self::Put => {}
            Self::TypedPut => out.extend_from_slice(b"content-type: text/plain\r\n"),
        }
        out.extend_from_slice(b"content-length: ");
        decimal(out, value.len() as u64);
        out.extend_from_slice(b"\r\n\r\n");
        out.extend_from_slice(value);
    }
}

/// The first response in `bytes`. Tercet writes the names of headers in lower case.
pub(super) fn scan(bytes: &[u8]) -> Result<Scan<'_>, Malformed> {
    let Some(end) = memmem::find(bytes, b"\r\n\r\n") else { return Ok(Scan::Incomplete(bytes.len() + 1)) };
    let head = str::from_utf8(&bytes[..end]).map_err(|_| Malformed)?;
    let length = head.lines().rev().find_map(|line| line.strip_prefix("content-length: "));
    let whole = end + 4 + length.map_or(Ok(0), str::parse::<u32>).map_err(|_| Malformed)? as usize;
    Ok(match bytes.get(end + 4..whole) {
        None => Scan::Incomplete(whole),
        Some(body) if head.starts_with("HTTP/1.1 2") => Scan::Whole(Reply::Value(body.len()), whole),
        Some(body) => Scan::Whole(Reply::Error(body), whole),
    })
}
