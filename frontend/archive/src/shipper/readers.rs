//! The second sites that read the spool, and the history of its positions. The rules:
//! `docs/protocol/followers.md#the-spool-and-its-readers`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::frame::Frame;

/// The most second sites that a cluster remembers.
const READERS_MAX: usize = 16;
/// The history forgets older epochs. A site that has missed this many needs an operator's consent to go on.
const EPOCHS_MAX: usize = 256;
/// The most sites about which evidence is kept, including those that an operator has given up.
const EVIDENCE_MAX: usize = 2 * READERS_MAX;

/// The end of the spool as second sites see it. It is a part of the index.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Tail {
    /// A random name for the tenure that writes the spool.
    pub(super) epoch: u64,
    /// The number of the next frame.
    pub(super) frame: u64,
    /// Grows by the size of each frame, and never goes back.
    pub(super) offset: u64,
    /// The frames from the end of the archive's run up to this one are deleted.
    pub(super) deleted: u64,
    /// The hash of the last frame, from which the next one continues the chain.
    #[serde(default)]
    pub(super) hash: u128,
}

/// A point in the history of a spool. A restored cluster uses its offsets again, but never in the same epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Mark {
    pub epoch: u64,
    pub offset: u64,
}

/// Identifies a frame by its content and that of all earlier frames. A cluster that is resumed from an image of its
/// memory uses its offsets again in the same epoch, and may even draw the same random numbers, but its frames differ.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fingerprint {
    /// The number of the frame.
    pub frame: u64,
    /// It is 0 only in the default value, which stands for no frame.
    pub hash: u64,
}

impl Fingerprint {
    pub(super) fn of(frame: &Frame) -> Self {
        Self { frame: frame.start.number, hash: (frame.end.hash as u64).max(1) }
    }
}

/// The place of a record in the spool.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    /// Names a stretch of the spool that misses no write.
    pub stream: u64,
    pub frame: u64,
    /// The offset at which that frame begins.
    pub offset: u64,
    /// The number of the frame's records that come before the place.
    pub record: u32,
}

/// A second site that the cluster remembers, whether or not it is connected.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReaderStatus {
    pub identity: String,
    /// The address from which it last connected.
    pub name: String,
    /// The time since it last acknowledged anything, or since this tenure began.
    pub silence: Duration,
    /// Whether the spool has stopped keeping changes for it.
    pub is_dropped: bool,
    /// The highest offset of a mark that it is known to have got from this cluster.
    pub confirmed: u64,
}

#[derive(Serialize, Deserialize)]
struct Reader {
    name: String,
    /// The number and the offset of the first frame that it needs. `None` once it is dropped.
    from: Option<(u64, u64)>,
    #[serde(skip, default = "Instant::now")]
    heard_at: Instant,
}

/// Shows that a site's mark comes from this cluster when the mark's frame has been deleted.
#[derive(Default, Serialize, Deserialize)]
struct Evidence {
    /// See [`ReaderStatus::confirmed`].
    confirmed: u64,
    /// The hashes of the first frames that the site had not acknowledged when it was dropped or given up. It may have
    /// stored some of those frames.
    hashes: Vec<u64>,
    /// The first of those frames, until their hashes have been read. No frame may be deleted meanwhile.
    unhashed_from: Option<u64>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Readers {
    /// See [`Cursor::stream`]. It is replaced when a site is added while no other is kept.
    stream: u64,
    /// The end of each earlier epoch that has advanced the offset, oldest first.
    history: Vec<Mark>,
    /// By their identities.
    sites: BTreeMap<String, Reader>,
    /// By the sites' identities. A frontend that does not know this field drops it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    evidence: BTreeMap<String, Evidence>,
    /// Whether it differs from its stored form.
    #[serde(skip)]
    pub(super) is_changed: bool,
    /// The number of sites that are about to be added, for which the tap has to stay open.
    #[serde(skip)]
    pub(super) arriving: usize,
}

impl Readers {
    /// Whether a second site has ever read the spool, or is about to.
    pub(super) fn needs_tidying(&self) -> bool {
        self.stream != 0 || self.arriving > 0
    }

    /// Whether the spool keeps changes for any site.
    pub(super) fn are_any_kept(&self) -> bool {
        self.oldest_frame().is_some()
    }

    pub(super) fn oldest_frame(&self) -> Option<u64> {
        self.sites.values().filter_map(|site| Some(site.from?.0)).min()
    }

    /// The stream whose frames are kept, if any are.
    pub(super) fn stream(&self) -> Option<u64> {
        self.are_any_kept().then_some(self.stream)
    }

    pub(super) fn is_kept(&self, identity: &str) -> bool {
        self.sites.get(identity).is_some_and(|site| site.from.is_some())
    }

    pub(super) fn has_room_for(&self, identity: &str) -> bool {
        self.sites.len() < READERS_MAX || self.sites.contains_key(identity)
    }

    /// The offset at which a spool begins that has lost its tail. It lies past the whole history.
    pub(super) fn next_offset(&self) -> u64 {
        self.history.last().map_or(0, |end| end.offset)
    }

    /// Notes where a predecessor's epoch has ended.
    pub(super) fn end_epoch(&mut self, tail: Tail) {
        if tail.offset > self.next_offset() {
            self.history.push(Mark { epoch: tail.epoch, offset: tail.offset });
            self.history.drain(..self.history.len().saturating_sub(EPOCHS_MAX));
        }
        self.is_changed = true;
    }

    /// Whether the cluster has had all writes up to this mark.
    pub(super) fn has(&self, mark: Mark, tail: Option<Tail>) -> bool {
        let present = tail.map(|tail| Mark { epoch: tail.epoch, offset: tail.offset });
        self.history.iter().chain(&present).any(|end| end.epoch == mark.epoch && mark.offset <= end.offset)
    }

    /// See [`ReaderStatus::confirmed`]. Without evidence, it is the offset of the first frame that the site needs.
    fn confirmed(&self, identity: &str) -> u64 {
        let stored = self.evidence.get(identity).map(|evidence| evidence.confirmed);
        stored.or_else(|| Some(self.sites.get(identity)?.from?.1)).unwrap_or(0)
    }

    /// The evidence about a site, which is created if there is none. That may displace the oldest evidence about a
    /// site that was given up.
    fn evidence_mut(&mut self, identity: &str) -> &mut Evidence {
        if self.evidence.len() >= EVIDENCE_MAX && !self.evidence.contains_key(identity) {
            let given_up = self.evidence.iter().filter(|(other, _)| !self.sites.contains_key(*other));
            let oldest = given_up.min_by_key(|(_, it)| it.confirmed).map(|(other, _)| other.clone());
            self.evidence.retain(|other, _| Some(other) != oldest.as_ref());
        }
        let confirmed = self.confirmed(identity);
        self.evidence.entry(identity.to_owned()).or_insert(Evidence { confirmed, ..Evidence::default() })
    }

    /// Notes that a site's data comes from this cluster up to this offset.
    pub(super) fn confirm(&mut self, identity: &str, offset: u64) {
        if self.confirmed(identity) < offset {
            self.evidence_mut(identity).confirmed = offset;
            self.is_changed = true;
        }
    }

    /// Whether a site is known to have got this mark from this cluster, although the mark's frame is deleted.
    pub(super) fn has_sent(&self, identity: &str, mark: Mark, fingerprint: Fingerprint) -> bool {
        mark.offset <= self.confirmed(identity)
            || self.evidence.get(identity).is_some_and(|it| it.hashes.contains(&fingerprint.hash))
    }

    /// The sites that wait for [`Self::set_hashes`], each with the first frame that it has not acknowledged.
    pub(super) fn unhashed(&self) -> Vec<(String, u64)> {
        self.evidence.iter().filter_map(|(site, it)| Some((site.clone(), it.unhashed_from?))).collect()
    }

    /// Records the hashes of the frames from `first` on for a site, if it still waits for them.
    pub(super) fn set_hashes(&mut self, identity: &str, first: u64, hashes: Vec<u64>) {
        if let Some(evidence) = self.evidence.get_mut(identity).filter(|it| it.unhashed_from == Some(first)) {
            (evidence.hashes, evidence.unhashed_from, self.is_changed) = (hashes, None, true);
        }
    }

    /// The mark of a site that has read up to this cursor. It names the earliest epoch that has all those records.
    pub(super) fn mark_at(&self, cursor: Cursor, present_epoch: u64) -> Mark {
        let offset = cursor.offset.saturating_add(u64::from(cursor.record > 0));
        let earlier = self.history.iter().find(|end| offset <= end.offset);
        Mark { epoch: earlier.map_or(present_epoch, |end| end.epoch), offset }
    }

    /// Begins a stream that no earlier cursor continues. No site may be kept.
    pub(super) fn begin_stream(&mut self, random: u64) {
        (self.stream, self.is_changed) = (random.max(1), true);
    }

    /// Whether all frames from this cursor on are kept.
    pub(super) fn can_continue(&self, cursor: Cursor) -> bool {
        cursor.stream == self.stream && self.oldest_frame().is_some_and(|oldest| oldest <= cursor.frame)
    }

    /// Keeps the frames from this place on for a site. Its earlier ones stay, since another importer may need them.
    pub(super) fn keep(&mut self, identity: &str, name: &str, from: (u64, u64)) {
        // The site has not confirmed the frames before this place.
        self.evidence_mut(identity);
        let earlier = self.sites.get(identity).and_then(|site| site.from);
        let from = Some(earlier.map_or(from, |earlier| earlier.min(from)));
        self.sites
            .insert(identity.to_owned(), Reader { name: name.to_owned(), from, heard_at: Instant::now() });
        self.is_changed = true;
    }

    /// Notes that a site has stored all records before this cursor, and a mark with the offset `confirmed`.
    pub(super) fn advance(&mut self, identity: &str, cursor: Cursor, confirmed: u64) {
        self.confirm(identity, confirmed);
        let Some(site) = self.sites.get_mut(identity).filter(|_| cursor.stream == self.stream) else {
            return;
        };
        site.heard_at = Instant::now();
        if site.from.is_some_and(|(frame, _)| frame < cursor.frame) {
            (site.from, self.is_changed) = (Some((cursor.frame, cursor.offset)), true);
            self.evidence_mut(identity).hashes.clear();
        }
    }

    /// Stops keeping changes for a site.
    fn release(&mut self, identity: &str) {
        let Some((frame, _)) = self.sites.get(identity).and_then(|site| site.from) else { return };
        self.evidence_mut(identity).unhashed_from = Some(frame);
        if let Some(site) = self.sites.get_mut(identity) {
            (site.from, self.is_changed) = (None, true);
        }
    }

    /// Stops keeping changes for the sites that have yet to read the frame at this offset, or an earlier one.
    pub(super) fn drop_before(&mut self, offset: u64, reason: &str) {
        let behind = self.sites.iter().filter(|(_, site)| site.from.is_some_and(|(_, from)| from < offset));
        for identity in Vec::from_iter(behind.map(|(identity, _)| identity.clone())) {
            tracing::error!(site = identity, reason, "a second site needs a new copy");
            self.release(&identity);
        }
    }

    pub(super) fn drop_all(&mut self, reason: &str) {
        self.drop_before(u64::MAX, reason);
    }

    /// Returns whether the site was known.
    pub(super) fn forget(&mut self, identity: &str) -> bool {
        self.release(identity);
        let was_known = self.sites.remove(identity).is_some();
        self.is_changed |= was_known;
        was_known
    }

    /// Forgets all earlier epochs, so that no earlier mark counts. The present one must be replaced too.
    pub(super) fn forget_history(&mut self, offset: u64) {
        (self.history, self.is_changed) = (vec![Mark { epoch: 0, offset }], true);
    }

    pub(super) fn statuses(&self) -> Vec<ReaderStatus> {
        let status = |(identity, site): (&String, &Reader)| ReaderStatus {
            identity: identity.clone(),
            name: site.name.clone(),
            silence: site.heard_at.elapsed(),
            is_dropped: site.from.is_none(),
            confirmed: self.confirmed(identity),
        };
        self.sites.iter().map(status).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::assert_stored_as;

    fn tail(epoch: u64, offset: u64) -> Tail {
        Tail { epoch, frame: 0, offset, deleted: 0, hash: 0 }
    }

    #[test]
    fn a_mark_counts_only_in_its_own_epoch_and_up_to_its_end() {
        let mut readers = Readers::default();
        for (epoch, offset) in [(1, 10), (2, 10), (3, 20)] {
            readers.end_epoch(tail(epoch, offset));
        }
        let mark_at =
            |offset, record| readers.mark_at(Cursor { stream: 1, frame: 0, offset, record }, 4).epoch;
        assert_eq!([mark_at(10, 0), mark_at(10, 1), mark_at(20, 0), mark_at(25, 0)], [1, 3, 3, 4]);
        let has = |epoch, offset| readers.has(Mark { epoch, offset }, Some(tail(4, 30)));
        assert!(has(1, 10) && has(3, 15) && has(4, 30));
        assert!(!has(1, 11) && !has(4, 31) && !has(5, 1));
    }

    #[test]
    fn the_evidence_about_a_site_outlasts_it_until_many_others_have_been_given_up() {
        let mut readers = Readers::default();
        let has_sent = |readers: &Readers, offset, hash| {
            readers.has_sent("site", Mark { epoch: 1, offset }, Fingerprint { frame: 0, hash })
        };
        readers.keep("site", "", (4, 50));
        assert!(!has_sent(&readers, 50, 1));
        readers.confirm("site", 50);
        readers.forget("site");
        assert_eq!(readers.unhashed(), [("site".to_owned(), 4)]);
        readers.set_hashes("site", 4, vec![7]);
        // Another trim may find the frames deleted by now.
        readers.set_hashes("site", 4, Vec::new());
        assert!(has_sent(&readers, 50, 1) && has_sent(&readers, 60, 7) && !has_sent(&readers, 60, 1));
        (0..EVIDENCE_MAX).for_each(|other| readers.confirm(&other.to_string(), 100));
        assert!(readers.evidence.len() == EVIDENCE_MAX && !has_sent(&readers, 50, 1));
    }

    /// A release that cannot read this makes each second site wait for an operator.
    #[test]
    fn the_readers_keep_their_stored_form() {
        let mut readers = Readers::default();
        readers.begin_stream(1);
        readers.end_epoch(tail(2, 3));
        readers.keep("dropped", "a", (4, 5));
        readers.keep("kept", "b", (6, 7));
        readers.drop_before(7, "the test says so");
        readers.confirm("kept", 8);
        let sites = concat!(
            r#"{"stream":1,"history":[{"epoch":2,"offset":3}],"#,
            r#""sites":{"dropped":{"name":"a","from":null},"kept":{"name":"b","from":[6,7]}}"#,
        );
        let evidence = concat!(
            r#""evidence":{"dropped":{"confirmed":0,"hashes":[],"unhashed_from":4},"#,
            r#""kept":{"confirmed":8,"hashes":[],"unhashed_from":null}}"#,
        );
        assert_stored_as(&readers, &format!("{sites},{evidence}}}"));
        let without_evidence: Readers = serde_json::from_str(&format!("{sites}}}")).unwrap();
        assert_eq!(["dropped", "kept"].map(|site| without_evidence.confirmed(site)), [0, 7]);
    }
}
