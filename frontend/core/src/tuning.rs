//! The settings of a core.

use std::time::Duration;

use tercet_common::{Content, DataType};

use crate::op::OpError;

/// How long lost or refused requests wait before they are sent again; doubles up to the replica
/// timeout.
const RESEND_AFTER: Duration = Duration::from_millis(20);

/// The timeouts and size limits with which a core works.
#[derive(Clone, Debug)]
pub struct Tuning {
    /// A read or base read asks the next replica after this long.
    pub hedge_after: Duration,
    /// A call is lost if its worker answers nothing for this long, plus a second per 16 MiB of
    /// unanswered requests (four seconds at most).
    pub replica_timeout: Duration,
    /// An operation without an outcome for this long ends with an error.
    pub request_timeout: Duration,
    /// The timeout that applies instead of `request_timeout` while a quorum of the replicas is merely slow.
    pub slow_timeout: Duration,
    /// How long operations wait for a replica to come back while less than a quorum is in reach.
    pub quorum_grace: Duration,
    /// The length of the longest string that a key may get, in bytes.
    pub value_bytes_max: usize,
    /// The most elements that a collection may have.
    pub collection_len_max: usize,
    /// The largest size that a collection may have, in bytes.
    pub collection_bytes_max: usize,
    /// The length of the longest value that is stored in its row, in bytes. Longer values are stored as bodies.
    pub inline_bytes_max: usize,
    /// The capacity of the owner cache, in bytes.
    pub cache_bytes: usize,
    /// The memory for decoded collections in bytes, not counting their pages.
    pub opened_bytes: usize,
}

impl Tuning {
    /// Checks a value against the size limits.
    pub fn check(&self, content: &Content) -> Result<(), OpError> {
        if content.is_quarantined() {
            return Err(OpError::Damaged);
        }
        if content.body().is_some() {
            // It was checked when its bytes were written.
            return Ok(());
        }
        let open = content.open().filter(|open| open.data_type() != DataType::String);
        if let Some(open) = open.filter(|open| open.count() > self.collection_len_max) {
            return Err(OpError::TooManyElements { len: open.count(), max: self.collection_len_max });
        }
        let max = if open.is_some() { self.collection_bytes_max } else { self.value_bytes_max };
        let len = content.data_len();
        if len > max { Err(OpError::ValueTooLarge { len, max }) } else { Ok(()) }
    }

    /// The pause before a request is sent again, after this many attempts.
    pub(super) fn resend_delay(&self, attempt: u32) -> Duration {
        (RESEND_AFTER * (1 << attempt.min(8))).min(self.replica_timeout)
    }

    /// How much later than its deadline an operation fails if its replicas are merely slow.
    pub(super) fn overtime(&self) -> Duration {
        self.slow_timeout.saturating_sub(self.request_timeout)
    }
}
