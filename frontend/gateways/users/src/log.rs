//! ACL LOG: recent denials and failed logins at this frontend.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tercet_commands::Reply;
use tercet_common::UnixMillis;
use tercet_messaging::inbox::Viewer;
use tercet_table::REDACTED;

use super::Denial;

const LEN_DEFAULT: usize = 128;
/// How many of the latest log entries are searched for one equal to a new event. If there is one
/// from within [`GROUPING_MS`], the event only raises its count.
const GROUPING_ENTRIES: usize = 10;
const GROUPING_MS: i64 = 60_000;
const NAME_BYTES_MAX: usize = 1_024;

/// The context in which a denied command was issued, as ACL LOG shows it.
#[derive(Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Context {
    TopLevel,
    Multi,
    Lua,
}

#[derive(PartialEq, Eq)]
struct Event {
    reason: &'static str,
    context: Context,
    object: Bytes,
    user: Bytes,
}

struct Record {
    id: usize,
    event: Event,
    count: usize,
    client: String,
    first_at: UnixMillis,
    last_at: UnixMillis,
}

#[derive(smart_default::SmartDefault)]
pub struct Log {
    /// The entries of the ACL log, latest first.
    records: Mutex<VecDeque<Record>>,
    next_id: AtomicUsize,
    /// The number of events by reason, for INFO. ACL LOG RESET leaves them alone.
    totals: Mutex<BTreeMap<&'static str, u64>>,
    /// The maximum number of entries in the ACL log: the parameter `acllog-max-len`.
    #[default(LEN_DEFAULT.into())]
    len_max: AtomicUsize,
}

impl Log {
    pub fn len_max(&self) -> usize {
        self.len_max.load(Ordering::Relaxed)
    }

    pub fn set_len_max(&self, len: usize) {
        self.len_max.store(len, Ordering::Relaxed);
    }

    pub fn denied(&self, denial: &Denial, context: Context, user: &[u8], client: String) {
        let (reason, object) = denial.subject();
        self.add(Event { reason, context, object: shortened(object), user: shortened(user) }, client);
    }

    pub fn login_failed(&self, user: &[u8], client: String) {
        let (context, object) = (Context::TopLevel, "AUTH".into());
        self.add(Event { reason: "auth", context, object, user: shortened(user) }, client);
    }

    pub(crate) fn certificate_failed(&self, user: &[u8], client: String) {
        let (context, object) = (Context::TopLevel, Bytes::new());
        self.add(Event { reason: "tls-cert", context, object, user: shortened(user) }, client);
    }

    /// Returns an empty ACL log with the same length limit. It collects events that may yet be withdrawn, until
    /// [`Self::merge`] adds them to this log.
    pub fn fork(&self) -> Self {
        Self { len_max: self.len_max().into(), ..Self::default() }
    }

    /// Moves the events of a [fork](Self::fork) into this log.
    pub fn merge(&self, fork: &Self) {
        for (reason, count) in std::mem::take(&mut *fork.totals.lock()) {
            *self.totals.lock().entry(reason).or_default() += count;
        }
        for Record { event, count, client, .. } in fork.records.lock().drain(..).rev() {
            self.record(event, count, client);
        }
    }

    fn add(&self, event: Event, client: String) {
        *self.totals.lock().entry(event.reason).or_default() += 1;
        self.record(event, 1, client);
    }

    fn record(&self, event: Event, count: usize, client: String) {
        let (now, mut records) = (UnixMillis::now(), self.records.lock());
        let is_same = |record: &Record| record.event == event && now.0 - record.last_at.0 <= GROUPING_MS;
        let same = records.iter().take(GROUPING_ENTRIES).position(is_same);
        let (id, count, first_at) = match same.and_then(|at| records.remove(at)) {
            Some(earlier) => (earlier.id, earlier.count + count, earlier.first_at),
            None => (self.next_id.fetch_add(1, Ordering::Relaxed), count, now),
        };
        records.push_front(Record { id, event, count, client, first_at, last_at: now });
        records.truncate(self.len_max());
    }

    pub fn total(&self, reason: &str) -> u64 {
        self.totals.lock().get(reason).copied().unwrap_or(0)
    }

    pub fn clear_totals(&self) {
        self.totals.lock().clear();
    }

    pub fn clear(&self) {
        self.records.lock().clear();
    }

    pub fn latest(&self, count: usize, viewer: &Viewer) -> Reply {
        Reply::array(self.records.lock().iter().take(count).map(|record| record.describe(viewer)))
    }
}

fn shortened(name: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)])
}

impl Record {
    fn describe(&self, viewer: &Viewer) -> Reply {
        let Event { reason, object, .. } = &self.event;
        let is_shown = match *reason {
            "key" => viewer.sees(object),
            "channel" => viewer.sees_channel(object),
            _ => true,
        };
        let context: &str = self.event.context.into();
        Reply::fields([
            ("count", Reply::length(self.count)),
            ("reason", Reply::bulk(self.event.reason)),
            ("context", Reply::bulk(context)),
            ("object", Reply::Bulk(if is_shown { object.clone() } else { REDACTED })),
            ("username", Reply::Bulk(self.event.user.clone())),
            ("age-seconds", Reply::Double((UnixMillis::now().0 - self.last_at.0) as f64 / 1e3)),
            ("client-info", Reply::bulk(self.client.clone())),
            ("entry-id", Reply::length(self.id)),
            ("timestamp-created", Reply::Integer(self.first_at.0)),
            ("timestamp-last-updated", Reply::Integer(self.last_at.0)),
        ])
    }
}
