//! A model of the continuous archive, which is fed by the frontends' *taps*: their feeds of durable batches of the
//! transaction log. In the end the archive must hold what the replicas hold, and it may have a gap only after a
//! frontend without a tap.

use std::collections::BTreeMap;

use tercet_common::pages::{self, Pager};
use tercet_common::value::Open;
use tercet_common::{Content, Incarnation, Key};
use tercet_core::Core;
use tercet_core::op::Op;
use tercet_core::transactions::record::{Position, Redo};
use tercet_core::transactions::tap::TappedChange;
use tercet_core::transactions::{Event, Transactions, names::Names, tap};

use crate::plan::{Fault, Kind, Plan};
use crate::random::Random;
use crate::world::World;

pub(crate) struct Archive {
    /// The archive's own random stream, so that it does not change the draws of schedules without an archive.
    random: Random,
    position: Position,
    /// The content of each key according to the archive. There are no base backups, so after a gap a key is known only
    /// from its next whole value on.
    known: BTreeMap<Key, Content>,
    has_untapped_tenures: bool,
    /// The incarnations of all tenures, in the order in which they began.
    tenures: Vec<Incarnation>,
    /// The bytes that thin frames could leave to each batch of the log, by the batch and by the index of each tenure that
    /// has taken it. A deposed frontend may take a batch after its successor.
    logged: BTreeMap<Position, BTreeMap<usize, Vec<Vec<u8>>>>,
}

impl Archive {
    /// Decides whether a schedule has an archive, and creates it. Schedules with exits or bare flush ballots get none:
    /// those bypass the log, and a frontend with an archive makes neither.
    pub(crate) fn draw(seed: u64, plan: &Plan) -> Option<Self> {
        let mut random = Random::new(!seed);
        let fits =
            !plan.faults.contains(&Fault::Exit) && (!plan.flushes || Kind::of(seed) == Kind::Databases);
        // With an archive, SETs go through the log.
        let fits = fits && !plan.swaps_in_doubt_writes;
        (plan.transactions && fits && random.percent(35)).then(|| Self {
            has_untapped_tenures: random.percent(30),
            random,
            position: Position::default(),
            known: BTreeMap::new(),
            tenures: Vec::new(),
            logged: BTreeMap::new(),
        })
    }

    pub(crate) fn taps_next_tenure(&mut self, incarnation: Incarnation) -> bool {
        self.tenures.push(incarnation);
        !self.has_untapped_tenures || self.random.percent(60)
    }
}

/// Starts a client's operation as the real frontend does: a write runs as a transaction if the archive's tap must see
/// it, and any other operation goes straight to the core.
pub(crate) fn submit(transactions: &mut Transactions, is_tapped: bool, core: &mut Core, op: Op) {
    match op {
        Op::Write(op) if is_tapped && tap::covers(&op.key) => transactions.handle(core, Event::Write(op)),
        op => core.submit(op),
    }
}

/// Whether two contents hold the same value. The order of a hash's fields is ignored, because edits can change it when
/// they are replayed twice.
fn is_same_value(one: &Content, other: &Content) -> bool {
    let decoded = |content: &Content| match content {
        Content::Value { data_type, data, expires_at, is_blessed } => {
            Some((Open::decode(*data_type, data).ok()?, *expires_at, *is_blessed))
        }
        _ => None,
    };
    one == other || decoded(one).is_some_and(|one| Some(one) == decoded(other))
}

impl World {
    /// Returns the highest version of a key on its replicas' disks, encoded whole. Returns `None` if the value has a
    /// separate body or cannot be read.
    fn on_disks(&self, key: &Key) -> Option<Content> {
        let group = &self.newest()?.groups[key.partition().index()];
        let peek = |worker| self.workers[usize::from(worker)].disk.peek(key.partition(), key.hash()).row;
        let row = group.everyone().into_iter().filter_map(peek).max_by_key(|row| row.ballot);
        let content = row.map_or(Content::Tombstone, |row| row.content);
        if let Some(body) = content.body() {
            return Some(content.with_bytes(self.answers.body(body.id)?));
        }
        let Some(root) = content.root() else { return Some(content) };
        let pager = Pager::new(Incarnation(0), 0, self.pages.sent.clone());
        let open = Open::from_root(&pager, key, content.data_type()?, root).ok()?;
        pages::blocking(|| {
            Content::Open {
                open: open.into(),
                expires_at: content.expires_at(),
                is_blessed: content.is_blessed(),
            }
            .packed()
        })
        .ok()
    }

    /// Moves a frontend's durable batches to the archive, with a chance of `percent` percent. Returns whether it did.
    pub(crate) fn ship(&mut self, nth: usize, percent: u64) -> bool {
        let Some(mut archive) = self.archive.take_if(|archive| archive.random.percent(percent)) else {
            return false;
        };
        let taken = self.frontends[nth].tenure.as_mut().and_then(|tenure| {
            let taken = tenure.transactions.take_tapped()?;
            taken.batches.last().inspect(|last| tenure.transactions.release_tapped(last.position));
            Some(taken)
        });
        for batch in taken.iter().flat_map(|taken| &taken.batches) {
            self.check_logged(&mut archive, nth, batch);
        }
        let has_taken = taken.map(|taken| self.store(&mut archive, taken)).is_some();
        self.archive = Some(archive);
        has_taken
    }

    /// Returns the value or the edits of a change, if the tap says that the log has them.
    fn logged_bytes(&self, change: &TappedChange) -> Option<Vec<u8>> {
        let content = match &change.redo {
            _ if !change.is_logged => return None,
            Redo::Edit { edits, .. } => return Some(edits.clone()),
            Redo::Put(content) => pages::blocking(|| content.clone().packed()).ok()?,
            Redo::Apart { name, .. } => self.on_disks(name)?,
        };
        Some(content.inline_data().to_vec())
    }

    /// Notes the bytes that the log has in a batch according to a frontend, and checks that each later tenure which takes
    /// the batch gets them.
    fn check_logged(&mut self, archive: &mut Archive, nth: usize, batch: &tap::Tapped) {
        let bytes = Vec::from_iter(batch.changes.iter().filter_map(|change| self.logged_bytes(change)));
        let is_apart = |change: &&TappedChange| matches!(change.redo, Redo::Apart { .. });
        // A successor may have deleted any holder.
        let is_unread =
            |change: &TappedChange| self.logged_bytes(change).is_none_or(|bytes| bytes.is_empty());
        if batch.changes.iter().filter(is_apart).any(is_unread) {
            return;
        }
        let tenure = archive.tenures.iter().rposition(|it| *it == self.frontends[nth].incarnation);
        let taken = archive.logged.entry(batch.position).or_default();
        taken.insert(tenure.expect("each tenure is noted when it begins"), bytes);
        let mut successions = taken.values().zip(taken.values().skip(1));
        if let Some(lost) =
            successions.find_map(|(earlier, later)| earlier.iter().find(|it| !later.contains(it)))
        {
            self.violate(format!("the batch {:?} has come back without {lost:?}", batch.position));
        }
    }

    fn store(&mut self, archive: &mut Archive, taken: tap::Taken) {
        if taken.after > archive.position {
            if archive.position != Position::default() && !archive.has_untapped_tenures {
                self.violate(format!("the archive has a gap after {:?}", archive.position));
            }
            (archive.position, archive.known) = (taken.after, BTreeMap::new());
        }
        let had = archive.position;
        for batch in taken.batches.into_iter().filter(|batch| batch.position > had) {
            archive.position = batch.position;
            for TappedChange { key, redo, .. } in batch.changes {
                let before = archive.known.remove(&key);
                let after = || match redo {
                    Redo::Put(content) => Some(content),
                    Redo::Apart { name, expires_at, .. } => {
                        // A successor without a tap may have deleted the holder.
                        let is_there =
                            |found: &Content| *found != Content::Tombstone || !archive.has_untapped_tenures;
                        Some(self.on_disks(&name).filter(is_there)?.expiring(expires_at))
                    }
                    Redo::Edit { edits, expires_at } if edits.is_empty() => {
                        Some(before?.expiring(expires_at))
                    }
                    Redo::Edit { edits, expires_at } => Some(before?.replayed(&edits)?.expiring(expires_at)),
                };
                let Ok(Some(after)) = pages::blocking(|| after().map(Content::packed)) else { continue };
                if key == Names::UNSHARDED.retired() {
                    let retired = String::from_utf8_lossy(after.inline_data());
                    archive.known.retain(|key, _| {
                        !retired.split(' ').any(|number| number == key.database().to_string())
                    });
                }
                archive.known.insert(key, after);
            }
        }
    }

    /// Checks that the archive holds the same values as the replicas. Call it only once the replicas are equal and the
    /// log is empty.
    pub(crate) fn check_archive(&mut self) {
        if !self.active().is_some_and(|nth| self.ship(nth, 100)) {
            return;
        }
        for (key, archived) in self.archive.as_ref().map_or_default(|archive| archive.known.clone()) {
            let Some(stored) = self.on_disks(&key) else { continue };
            // The tombstones of expired keys need not go through the log.
            let has_expired = stored == Content::Tombstone && archived.expires_at().is_some();
            if !is_same_value(&stored, &archived) && !has_expired {
                self.violate(format!(
                    "the archive has {archived:?} for {key:?}, and the replicas {stored:?}"
                ));
            }
        }
    }
}
