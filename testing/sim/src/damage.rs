//! Damages copies of rows, and checks that they are repaired. Each key has one *victim*, a worker whose copy of its row
//! or of its pieces is changed or lost again and again. Pages and the log's batches are rows like any others.

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_common::{Content, DataType, Database, KeyHash, Row, UnixMillis, VectorClock};
use tercet_core::op::ReadLevel;
use tercet_worker::store::{RowAddress, Store};

use crate::agenda::MILLISECOND;
use crate::model::Command;
use crate::plan::{Fault, Kind, Plan};
use crate::random::Random;
use crate::tasks::HealingJob;
use crate::world::{Event, World};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Victims {
    /// The same worker is the victim for all keys. It may also lose its promises, and have holes as wide as a
    /// partition.
    One(usize),
    ByKey,
}

impl Plan {
    pub(crate) fn with_damage(mut self, seed: u64, random: &mut Random) -> Self {
        if seed < Kind::DAMAGE_FROM {
            return self;
        }
        let is_one = self.faults.contains(&Fault::LostDisk) || random.percent(30);
        self.victims = Some(if is_one { Victims::One(random.index(self.workers)) } else { Victims::ByKey });
        self.is_only_slow = false;
        if !self.transactions && random.percent(25) {
            self.tuning.inline_bytes_max = 0;
        }
        self
    }
}

/// Returns a copy of `bytes` with one random bit flipped. Empty input is treated as one zero byte.
fn flipped(bytes: &Bytes, random: &mut Random) -> Bytes {
    let mut bytes = if bytes.is_empty() { vec![0] } else { bytes.to_vec() };
    let at = random.index(bytes.len());
    bytes[at] ^= 1 << random.below(8);
    bytes.into()
}

fn garble(row: &mut Row, random: &mut Random) {
    match (random.below(14), &mut row.content) {
        (0, _) => row.ballot.seq ^= 1 << random.below(40),
        (1, _) => row.ballot.term.n ^= 1 << random.below(3),
        (2, _) => row.ballot.epoch.0 = 0,
        (3, _) => row.key = row.key.clone().within(Database::SCRIPTS),
        (4, content) => *content = content.expiring(Some(UnixMillis(1))),
        (5, content) => *content = Content::Tombstone,
        (6, content) => {
            *content = Content::Value {
                data_type: DataType::Set,
                data: Bytes::new(),
                expires_at: None,
                is_blessed: false,
            }
        }
        (7, _) | (_, Content::Tombstone | Content::Open { .. }) => row.clock = VectorClock::new(),
        (_, Content::Value { data, .. }) => *data = flipped(data, random),
        (_, Content::Large { body, .. }) => body.len += 1,
    }
}

impl World {
    fn is_victim(&self, worker: usize, hash: KeyHash) -> bool {
        match self.plan.victims {
            Some(Victims::One(victim)) => self.workers[worker].voter.id == self.workers[victim].voter.id,
            Some(Victims::ByKey) => {
                worker == (usize::from(hash.0[0]) + self.plan.operations) % self.plan.workers
            }
            None => false,
        }
    }

    pub(crate) fn plan_damage(&mut self) {
        let at =
            self.now + self.random.between(MILLISECOND, self.plan.think_time + 4 * self.plan.round_trip());
        self.agenda.plan(at, Event::Damage);
    }

    pub(crate) fn damage(&mut self) {
        if self.calm {
            return;
        }
        let copies =
            |worker: usize| self.workers[worker].disk.places().into_iter().map(move |place| (worker, place));
        let copies = (0..self.plan.workers).filter(|worker| !self.workers[*worker].is_gone).flat_map(copies);
        let copies = Vec::from_iter(copies.filter(|(worker, place)| self.is_victim(*worker, place.1)));
        if !copies.is_empty() {
            let (worker, place) = *self.random.pick(&copies);
            self.damage_copy(worker, place);
            let frontend = self.random.index(self.frontends.len());
            if let Some(group) = self.stable(frontend, place.0.index()).filter(|_| self.random.percent(15)) {
                self.start_task(frontend, HealingJob::Scrub(group));
            }
        }
        self.plan_damage();
    }

    fn damage_copy(&mut self, nth: usize, place: RowAddress) {
        let (disk, random) = (self.workers[nth].disk.clone(), &mut self.random);
        let has_body = disk.peek(place.0, place.1).row.is_some_and(|row| row.content.body().is_some());
        let how = random.below(20);
        match how {
            0 => {
                disk.lose_row(
                    place,
                    matches!(self.plan.victims, Some(Victims::One(_))) && random.percent(50),
                );
                self.workers[nth].lose_database();
            }
            1..4 if has_body => disk.damage_pieces(place, |pieces| pieces.clear()),
            4..12 if has_body => disk.damage_pieces(place, |pieces| {
                pieces.values_mut().for_each(|piece| piece.data = flipped(&piece.data, random))
            }),
            _ => disk.damage_row(place, |row| garble(row, random)),
        }
        self.trace.say(self.now, || format!("w{}: {place:?} is damaged in way {how}", nth + 1));
        if self.random.percent(70) {
            self.empty_cache(nth);
        }
        self.pump(nth);
    }

    fn empty_cache(&mut self, worker: usize) {
        self.workers[worker].replica().into_iter().for_each(|replica| replica.dropped(&[]));
    }

    /// Damages the promises on the disk of a stopped worker, which then restarts with its rows as a new member in the
    /// slot `successor`.
    pub(crate) fn damage_promises(&mut self, slot: usize, successor: usize) {
        let (name, partitions) = (self.workers[successor].voter.uuid.clone(), self.plan.partitions);
        let Ok([old, new]) = self.workers.get_disjoint_mut([slot, successor]) else { return };
        old.restore(&old.disk.snapshot(), successor, &name, partitions);
        old.disk.damage_promises();
        let loaded = old.disk.store().open().now_or_never().and_then(Result::ok).expect("no store is open");
        new.succeed(old, loaded.identity.worker_uuid);
        self.trace
            .say(self.now, || format!("w{} has damaged promises, and becomes w{}", slot + 1, successor + 1));
        self.start_worker(successor);
    }

    /// Checks that no replica of any partition has a damaged copy left, and reports a violation otherwise.
    pub(crate) fn check_whole(&mut self) {
        let Some(configuration) = self.newest() else { return };
        for (nth, group) in configuration.groups.iter().enumerate() {
            let is_damaged =
                |worker: &&u16| !self.workers[usize::from(**worker)].disk.is_whole(self.partition_id(nth));
            if let Some(worker) = group.replicas.iter().find(is_damaged) {
                self.violate(format!("partition {nth} of w{} is still damaged", worker + 1));
            }
        }
    }

    /// Tests the repair of rows without checksums, in one of five calls. It rewrites the clients' rows as a release
    /// before 0.4 would have stored them, corrupts one copy of each, and checks that the replicas become equal and
    /// intact again.
    pub(crate) fn meet_unchecked_rows(&mut self) {
        let Some(configuration) = self.newest().filter(|_| self.random.percent(20)) else { return };
        for key in self.keys.clone() {
            let (replicas, place) =
                (&configuration.groups[key.partition.index()].replicas, (key.partition, key.hash));
            let wrong = *self.random.pick(replicas);
            for &worker in replicas {
                let (disk, random) = (&self.workers[usize::from(worker)].disk, &mut self.random);
                if disk.peek(place.0, place.1).row.is_none_or(|row| row.content == Content::Tombstone) {
                    continue;
                }
                let mut stored =
                    |data: &Bytes| if worker == wrong { flipped(data, random) } else { data.clone() };
                disk.damage_pieces(place, |pieces| {
                    pieces.values_mut().for_each(|piece| *piece = stored(&piece.data).into())
                });
                disk.damage_row(place, |row| {
                    row.checksum = None;
                    if let Content::Value { data, .. } = &mut row.content {
                        *data = stored(data);
                    }
                });
                self.empty_cache(worker.into());
            }
        }
        if self.random.percent(50) {
            self.use_every_key(Command::Get, ReadLevel::All);
        }
        self.make_equal();
        self.check_converged();
        self.check_whole();
    }
}
