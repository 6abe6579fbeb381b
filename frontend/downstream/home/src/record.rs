//! The record in which a store keeps its identity, the homes of its databases, and the renewals of its claims.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_common::home::{Boot, Home};
use tercet_common::mutants::{self, Mutant};

/// The interval at which a store that has a place stores a renewal.
pub const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
/// The number of renewals that a store may lose, as by a failover to an asynchronous standby, and still own its places.
const LOST_RENEWALS_MAX: u64 = 1;
const TENURES_MAX: usize = 64;
/// The number of boots that are remembered for each database. A change feed that has missed more is reset.
const BOOTS_MAX: usize = 32;
/// The number of databases that are remembered although they have left the ring. Most of them come back.
const DEPARTED_MAX: usize = 4;

/// The state of a voting worker's database, from its last heartbeat.
#[derive(Clone, Debug)]
pub struct Sighting {
    pub uuid: String,
    pub boot: Boot,
    /// The database's home, or `None` if the worker is of release 0.8.0 or earlier.
    pub home: Option<Home>,
    /// A name for the present run of the database's server. A physical clone has another, but so has a restart.
    pub server: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Database {
    uuid: String,
    home: Option<Home>,
    server: Option<u64>,
    /// The latest starts of the database's worker, oldest first.
    boots: Vec<Boot>,
}

/// One renewal of a store's claims. A copy uses the same numbers again, but never in the same tenure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Renewal {
    /// A random name for the tenure that has stored the renewal.
    pub(crate) tenure: u64,
    pub(crate) number: u64,
}

/// A store's account of who and where it is. It is stored as JSON in a hidden key, so every copy begins with it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The identity at the record's creation, which all copies and recoveries of the store share.
    pub(crate) origin: u64,
    /// The identity in the ring configuration, which `tercet recover` changes. Data of release 0.4 has none at first.
    ring: Option<u64>,
    /// The identity under which followers know the store, or 0 if it had none at the record's creation.
    pub(crate) identity: u64,
    /// The identity of the store that this one was copied from, unless it is no copy or has replaced that store.
    pub(crate) original: Option<u64>,
    /// The random value of `replace-original` that gives the store its places. Its complement also gives a copy the
    /// original's identity. It is drawn anew after each use, so a setting that is left over has no effect.
    pub(crate) code: u64,
    /// The last value of `replace-original` that this store has accepted.
    pub(crate) order: Option<u64>,
    /// The last renewal of each recent tenure. Their numbers rise.
    renewals: Vec<Renewal>,
    /// The number of the first renewal that is this store's own. The earlier ones are its original's.
    own_from: u64,
    /// The number of the first renewal since all databases were last found on other runs of their servers. The store may
    /// be a physical clone of the one that has made the earlier renewals.
    pub(crate) moved_at: u64,
    databases: Vec<Database>,
}

impl Record {
    /// Begins the record of a new store, or of one that an earlier release has written. `ring` is the identity in its
    /// ring configuration. Call [`Self::arrive`] next.
    pub fn new(ring: Option<u64>, random: u64) -> Self {
        let identity = ring.unwrap_or(0);
        Self {
            origin: identity,
            ring,
            identity,
            original: None,
            code: random,
            order: None,
            renewals: Vec::new(),
            own_from: 0,
            moved_at: 1,
            databases: Vec::new(),
        }
    }

    /// Returns the identity that the store shows to followers, or `None` if that is the ring's.
    pub fn identity(&self) -> Option<u64> {
        Some(self.identity).filter(|identity| *identity != 0)
    }

    /// Returns the value of `replace-original` with which a copy takes its original's identity and places, or `None` if
    /// the store is not known to be a copy.
    pub fn code_of_copy(&self) -> Option<u64> {
        self.original.map(|_| !self.code)
    }

    /// Compares the record with the databases on which a tenure has begun. If they are copies, the store takes a new
    /// identity and gives up its claims. Returns whether it has done so.
    pub fn arrive(
        &mut self,
        ring: Option<u64>,
        sightings: &[Sighting],
        mut random: impl FnMut() -> u64,
    ) -> bool {
        let is_recovered = self.is_recovered(ring);
        let is_copy = !is_recovered && self.is_elsewhere(sightings) && !mutants::on(Mutant::CopyUnnoticed);
        if is_recovered || is_copy {
            self.original = is_copy.then_some(self.identity);
            self.identity = ring.filter(|_| is_recovered).unwrap_or_else(|| random().max(1));
            self.code = random();
            self.order = None;
            self.own_from = self.next_number();
            // Without the original's boots, its cursors of the change feed count as foreign.
            self.databases.clear();
        }
        if self.is_on_other_servers(sightings) {
            self.moved_at = self.next_number();
        }
        self.ring = ring;
        is_copy
    }

    /// Whether [`Self::arrive`] would find nothing new. Otherwise the record may be that of another store.
    pub fn is_current(&self, ring: Option<u64>, sightings: &[Sighting]) -> bool {
        !(self.is_recovered(ring) || self.is_elsewhere(sightings) || self.is_on_other_servers(sightings))
    }

    fn is_recovered(&self, ring: Option<u64>) -> bool {
        self.ring.is_some() && self.ring != ring
    }

    /// Whether no database is in its recorded home. One that is proves that the others have only been moved.
    fn is_elsewhere(&self, sightings: &[Sighting]) -> bool {
        if let ([], [only]) = (&self.databases[..], sightings) {
            return only.home.is_some_and(|home| home.is_known_copy);
        }
        self.have_all_changed(sightings, |known, seen| {
            let (now, then) = (seen.home?, known.home?);
            Some(!now.continues(&then) || now.is_redirected_from(&then) && seen.server != known.server)
        })
    }

    fn is_on_other_servers(&self, sightings: &[Sighting]) -> bool {
        self.have_all_changed(sightings, |known, seen| Some(seen.server? != known.server?))
    }

    /// Whether `has_changed` can tell for some of the sighted databases, and is true for all of those.
    fn have_all_changed(
        &self,
        sightings: &[Sighting],
        has_changed: fn(&Database, &Sighting) -> Option<bool>,
    ) -> bool {
        sightings.iter().filter_map(|seen| has_changed(self.database(&seen.uuid)?, seen)).min() == Some(true)
    }

    fn database(&self, uuid: &str) -> Option<&Database> {
        self.databases.iter().find(|known| known.uuid == uuid)
    }

    /// Records the databases as they are now. `is_member` says whether the ring has the database with this uuid.
    pub fn follow(&mut self, sightings: &[Sighting], is_member: impl Fn(&str) -> bool) {
        for seen in sightings {
            let known = self.database(&seen.uuid);
            let database = Database {
                uuid: seen.uuid.clone(),
                // This finding is not stored, so it must not make the record seem changed.
                home: seen
                    .home
                    .map(|home| Home { is_known_copy: false, ..home })
                    .or(known.and_then(|it| it.home)),
                server: seen.server.or(known.and_then(|it| it.server)),
                boots: self.boots(&seen.uuid, Some(seen.boot)),
            };
            match self.databases.iter_mut().find(|known| known.uuid == seen.uuid) {
                Some(known) => *known = database,
                None => self.databases.push(database),
            }
        }
        let departed = self.databases.iter().filter(|known| !is_member(&known.uuid)).count();
        let excess = departed.saturating_sub(DEPARTED_MAX);
        self.databases.extract_if(.., |known| !is_member(&known.uuid)).take(excess).for_each(drop);
    }

    /// Returns the latest starts of a database's worker, oldest first. They end with `running`, if that is given.
    pub fn boots(&self, uuid: &str, running: Option<Boot>) -> Vec<Boot> {
        let mut boots = self.database(uuid).map_or_default(|known| known.boots.clone());
        boots.extend(running.filter(|running| !boots.contains(running)));
        boots.split_off(boots.len().saturating_sub(BOOTS_MAX))
    }

    /// Carries out the setting `replace-original`, if `code` is meant for this store and has not been used. Returns
    /// whether it was.
    pub fn replace_original(&mut self, code: u64, random: u64) -> bool {
        match self.original {
            Some(original) if code == !self.code => {
                self.identity = original;
                self.original = None;
                self.own_from = 0;
            }
            _ if code == self.code => {}
            _ => return false,
        }
        self.order = Some(code);
        self.code = random;
        true
    }

    /// Adds a renewal by the tenure with this random name. Store the record before any claim is made from it.
    pub fn renew(&mut self, tenure: u64) {
        match self.renewals.last_mut() {
            Some(last) if last.tenure == tenure => last.number += 1,
            _ => self.renewals.push(Renewal { tenure, number: self.next_number() }),
        }
        self.renewals.drain(..self.renewals.len().saturating_sub(TENURES_MAX));
    }

    /// Returns the number of the next tenure's first renewal. It is above those of all claims that count as own.
    fn next_number(&self) -> u64 {
        self.renewals.last().map_or(1, |last| last.number + LOST_RENEWALS_MAX + 1)
    }

    /// Returns the renewal with which the store claims its places, or `None` if it has made none where it is now.
    pub(crate) fn last_renewal(&self) -> Option<Renewal> {
        self.renewals.last().copied().filter(|last| last.number >= self.own_from.max(self.moved_at))
    }

    /// Whether this store has made `renewal` under the identity `identity`.
    pub(crate) fn has_made(&self, renewal: Renewal, identity: u64) -> bool {
        let is_known = match self.renewals.iter().find(|last| last.tenure == renewal.tenure) {
            Some(last) => renewal.number <= last.number + LOST_RENEWALS_MAX,
            // The directory of a frontend that has stood by for long has a claim of a forgotten tenure.
            None => {
                self.renewals.len() == TENURES_MAX
                    && renewal.number < self.renewals[0].number
                    && identity == self.identity
            }
        };
        is_known && renewal.number >= self.own_from
    }
}
