//! The cursor of a change feed, which records how far it has read each worker's journal. Clients keep it as
//! text, so any frontend can resume their feed.

use std::fmt;

use tercet_common::home::Boot;
use tercet_ring::ring::MEMBERS_MAX;
use tercet_ring::{Member, RingConfig};

/// The most journal positions that a cursor keeps for workers that have left the ring. They are kept because
/// most such workers come back.
const DEPARTED_MAX: usize = 4;
/// The most marks in a cursor. A few are enough, since the others notice a worker that was restored alone.
const MARKS_MAX: usize = 8;
const BOOT_TAG_BITS: u32 = 22;
/// The bit that tells the name of a mark from a [`JournalId`] in a cursor's text. Both have the same form, so that
/// frontends of release 0.8.0 take a mark for the position of a worker that has left.
const MARK_BIT: u64 = 1 << 62;

/// A position in each worker's journal, written as `epoch.journal-seq.journal-seq…` in hexadecimal.
/// The default cursor, `0`, has seen nothing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cursor {
    /// The ring's epoch when the feed last caught up.
    pub(super) epoch: u64,
    positions: Vec<(JournalId, u64)>,
    marks: Vec<Mark>,
}

/// The end of a worker's journal when a cursor was given out. The client may have seen every commit up to there, since
/// events carry the keys' latest values. A restored database uses the same seqs again, but never in the same boot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Mark {
    journal: JournalId,
    boot_tag: u64,
    seq: u64,
}

/// Returns a short hash of a boot.
fn boot_tag(boot: &Boot) -> u64 {
    let hash = blake3::hash(&[boot.generation, boot.opened_seq].map(u64::to_be_bytes).concat());
    hash.as_bytes()[..4].iter().fold(0, |tag, byte| tag << 8 | u64::from(*byte)) % (1 << BOOT_TAG_BITS)
}

impl Mark {
    pub(super) fn new(worker: &Member, boot: Boot, seq: u64) -> Self {
        Self { journal: journal_id(worker), boot_tag: boot_tag(&boot), seq }
    }

    /// Whether a journal with these boots, oldest first, has all commits up to this mark.
    pub(super) fn is_within(self, boots: &[Boot]) -> bool {
        let mut from_own = boots.iter().skip_while(|boot| boot_tag(boot) != self.boot_tag);
        from_own.next().is_some() && from_own.next().is_none_or(|next| self.seq <= next.opened_seq)
    }
}

/// A short hash of the uuid of a worker's data.
type JournalId = u64;

fn journal_id(worker: &Member) -> JournalId {
    let hash = blake3::hash(worker.uuid.as_bytes());
    hash.as_bytes()[..5].iter().fold(0, |id, byte| id << 8 | u64::from(*byte))
}

impl Cursor {
    pub fn parse(text: &str) -> Option<Self> {
        // PostgreSQL stores a seq as a signed number.
        let number = |text| u64::try_from(i64::from_str_radix(text, 16).ok()?).ok();
        let mut parts = text.split('.');
        let mut cursor = Self { epoch: number(parts.next()?)?, ..Self::default() };
        for part in parts.by_ref().take(2 * MEMBERS_MAX) {
            let (journal, seq) = part.split_once('-')?;
            match (number(journal)?, number(seq)?) {
                (name @ MARK_BIT.., seq) => cursor.marks.push(Mark {
                    journal: (name - MARK_BIT) >> BOOT_TAG_BITS,
                    boot_tag: name % (1 << BOOT_TAG_BITS),
                    seq,
                }),
                position => cursor.positions.push(position),
            }
        }
        parts.next().is_none().then_some(cursor)
    }

    /// Returns the seq up to which the feed has read this worker's journal, or `None` if it has not read that
    /// journal yet.
    pub(super) fn position(&self, worker: &Member) -> Option<u64> {
        let wanted = journal_id(worker);
        self.positions.iter().find(|(journal, _)| *journal == wanted).map(|(_, seq)| *seq)
    }

    pub(super) fn advance(&mut self, worker: &Member, seq: u64) {
        let wanted = journal_id(worker);
        match self.positions.iter_mut().find(|(journal, _)| *journal == wanted) {
            Some(position) => position.1 = seq,
            None => self.positions.push((wanted, seq)),
        }
    }

    pub(super) fn mark(&self, worker: &Member) -> Option<Mark> {
        let wanted = journal_id(worker);
        self.marks.iter().find(|mark| mark.journal == wanted).copied()
    }

    /// Replaces the marks by the present ones. A worker for which `present` has none keeps its mark.
    pub(super) fn renew_marks(&mut self, ring: &RingConfig, present: impl Fn(&Member) -> Option<Mark>) {
        let marks = ring.members.iter().filter_map(|worker| present(worker).or_else(|| self.mark(worker)));
        self.marks = marks.take(MARKS_MAX).collect();
    }

    /// Notes that the journals of this ring have been read to their ends.
    pub(super) fn caught_up(&mut self, ring: &RingConfig) {
        if std::mem::replace(&mut self.epoch, ring.epoch.0) != ring.epoch.0 {
            let members: Vec<_> = ring.members.iter().map(journal_id).collect();
            self.positions.sort_by_key(|(journal, _)| !members.contains(journal));
            self.positions.truncate(members.len() + DEPARTED_MAX);
        }
    }

    /// Whether the journals of this ring's members name every change since the cursor.
    ///
    /// A row that is copied to a new replica enters its journal, but a collected tombstone is not
    /// copied. So one of the replicas that held it must still be a member. It takes at least two
    /// epochs for one worker to leave.
    pub(super) fn is_covered_by(&self, ring: &RingConfig) -> bool {
        let departures_max = ring.epoch.0.saturating_sub(self.epoch).div_ceil(2);
        departures_max < ring.copies() as u64
            && ring.members.iter().any(|worker| self.position(worker).is_some())
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}", self.epoch)?;
        let marks = self
            .marks
            .iter()
            .map(|mark| (MARK_BIT | mark.journal << BOOT_TAG_BITS | mark.boot_tag, mark.seq));
        self.positions.iter().copied().chain(marks).try_for_each(|(name, seq)| write!(f, ".{name:x}-{seq:x}"))
    }
}
