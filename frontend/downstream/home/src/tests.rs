//! Stores that are copied, moved and restarted, and one place that they all want.

use std::assert_matches;
use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::UnixMillis;
use tercet_common::home::{Address, Boot, Home};
use tercet_common::mutants::{Mutant, fails_without};

use super::*;

const RING: Option<u64> = Some(77);

thread_local! {
    static NOW: Cell<i64> = const { Cell::new(0) };
    static DRAWN: Cell<u64> = const { Cell::new(1_000) };
}

fn random() -> u64 {
    DRAWN.replace(DRAWN.get() + 1)
}

fn sighting(uuid: &str) -> Sighting {
    let home = Home { system: Some(random()), ..Home::default() };
    let boot = Boot { generation: 1, opened_seq: 0 };
    Sighting { uuid: uuid.to_owned(), boot, home: Some(home), server: Some(random()) }
}

/// A store's databases with its stored record, and its frontend's tenure and settings.
#[derive(Clone)]
struct Store {
    record: Record,
    ring: Option<u64>,
    databases: Vec<Sighting>,
    tenure: u64,
    setting: Option<u64>,
}

/// The claim in the place.
type Place = Option<Claim>;

impl Store {
    /// Starts a store with this many databases, which has claimed a place.
    fn with_place(databases: usize) -> (Self, Place) {
        let databases = (0..databases).map(|nth| sighting(&nth.to_string())).collect();
        let store =
            Self { record: Record::new(RING, random()), ring: RING, databases, tenure: 0, setting: None };
        let (mut store, mut place) = (store.started(), None);
        store.run(&mut place, 3).unwrap();
        (store, place)
    }

    fn started(mut self) -> Self {
        self.record.arrive(self.ring, &self.databases, random);
        self.setting.inspect(|code| _ = self.record.replace_original(*code, random()));
        self.record.follow(&self.databases, |uuid| self.databases.iter().any(|it| it.uuid == uuid));
        self.tenure = random();
        self.record.renew(self.tenure);
        self
    }

    /// Returns the store after a restart or a failover of its databases, which is also how a physical clone looks.
    fn on_other_servers(&self) -> Self {
        let mut other = self.clone();
        other.databases.iter_mut().for_each(|it| it.server = Some(random()));
        other.started()
    }

    /// Returns the store as it looks to workers that were given other servers' addresses.
    fn redirected(&self) -> Self {
        let mut other = self.clone();
        for home in other.databases.iter_mut().flat_map(|it| &mut it.home) {
            home.address = Address { url: random(), port: home.address.port + 1, ..home.address };
        }
        other
    }

    fn cloned_to_other_addresses(&self) -> Self {
        self.redirected().on_other_servers()
    }

    fn dumped(&self) -> Self {
        Self { databases: self.databases.iter().map(|it| sighting(&it.uuid)).collect(), ..self.clone() }
            .started()
    }

    fn claimant(&self) -> Claimant {
        Claimant { record: Arc::new(self.record.clone()), setting: self.setting, now: UnixMillis(NOW.get()) }
    }

    fn write(&self, place: &mut Place) -> Result<(), Denial> {
        let found = place.as_ref().map_or(Found::Nothing, Found::Claim);
        *place = Some(self.claimant().claim(found, Duration::ZERO)?);
        Ok(())
    }

    /// Lets some intervals pass, in each of which the store tries to write. Returns the last outcome.
    fn run(&mut self, place: &mut Place, intervals: usize) -> Result<(), Denial> {
        let mut interval = |_| {
            NOW.set(NOW.get() + RENEWAL_INTERVAL.as_millis() as i64);
            self.record.renew(self.tenure);
            self.write(place)
        };
        (0..intervals).map(&mut interval).reduce(|_, later| later).unwrap()
    }

    /// Checks that the place is refused, and returns the code that the refusal names.
    #[track_caller]
    fn refused(&self, place: &Place) -> u64 {
        match self.write(&mut place.clone()) {
            Err(Denial::Refused(refusal)) => refusal.code(),
            other => panic!("{other:?}"),
        }
    }

    /// Restarts the store as its refusal says.
    fn replacing(&self, place: &Place) -> Self {
        Self { setting: Some(self.refused(place)), ..self.clone() }.started()
    }
}

#[test]
fn a_copy_elsewhere_takes_a_new_identity_and_is_refused_although_the_original_has_stopped() {
    let copies = [Store::dumped, Store::cloned_to_other_addresses];
    for (databases, copy_of) in copies.into_iter().flat_map(|copy_of| [(1, copy_of), (3, copy_of)]) {
        let (original, mut place) = Store::with_place(databases);
        let mut copy = copy_of(&original);
        assert!(copy.record.identity().is_some() && copy.record.identity() != RING);
        copy.run(&mut place, 100).unwrap_err();
        copy.on_other_servers().refused(&place);
        let unclaimed = copy.claimant().claim(Found::Unclaimed { renewed_at: None }, Duration::ZERO);
        assert_matches!(unclaimed, Err(Denial::Refused(_)));

        let mut own = None;
        copy.run(&mut own, 3).unwrap();
        original.refused(&own);
        original.write(&mut place).unwrap();
    }
}

#[test]
fn a_physical_clone_never_writes_once_the_original_has_run_on() {
    for intervals in 2..10 {
        let (mut original, mut place) = Store::with_place(1);
        let mut clone = original.on_other_servers();
        for _ in 0..intervals {
            clone.write(&mut place).unwrap_err();
            clone.record.renew(clone.tenure);
            original.run(&mut place, 1).unwrap();
        }
        clone.run(&mut place, 100).unwrap_err();
        clone.on_other_servers().refused(&place);
    }
}

#[test]
fn the_original_keeps_its_identity_and_its_place() {
    let events: [fn(&Store) -> Store; 6] = [
        |store| store.clone().started(),
        // The same run of a server is reached in another way.
        |store| store.redirected().started(),
        Store::on_other_servers,
        // The store grows, or gets a new worker.
        |store| {
            Store { databases: vec![store.databases[0].clone(), sighting("new")], ..store.clone() }.started()
        },
        // Its databases are moved one at a time.
        |store| {
            let mut store =
                Store { databases: vec![store.databases[0].clone(), sighting("new")], ..store.clone() };
            for nth in 0..2 {
                store = store.started();
                store.databases[nth] = sighting(&store.databases[nth].uuid);
            }
            store.started()
        },
        // The claim is older than all tenures that the store remembers.
        |store| (0..100).fold(store.clone(), |store, _| store.started()),
    ];
    for (nth, event) in events.iter().enumerate() {
        let (store, mut place) = Store::with_place(1);
        let mut store = event(&store);
        assert_eq!((store.run(&mut place, 4), store.record.identity()), (Ok(()), RING), "event {nth}");
    }
}

#[test]
fn only_a_change_of_all_servers_delays_the_writes() {
    let (store, mut place) = Store::with_place(3);
    assert_eq!(store.on_other_servers().write(&mut place), Err(Denial::Undecided));
    assert_eq!(store.on_other_servers().started().write(&mut place), Err(Denial::Undecided));
    let mut partly = store;
    partly.databases[1..].iter_mut().for_each(|it| it.server = Some(random()));
    partly.started().write(&mut place).unwrap();
}

#[test]
fn a_failover_may_lose_one_renewal() {
    let (mut primary, mut place) = Store::with_place(1);
    let standby = primary.clone();
    primary.run(&mut place, 1).unwrap();
    standby.on_other_servers().run(&mut place, 4).unwrap();
}

#[test]
fn a_store_that_replaces_its_original_locks_it_out_and_takes_its_identity() {
    for copy_of in [Store::dumped, Store::on_other_servers, Store::cloned_to_other_addresses] {
        let (mut original, mut place) = Store::with_place(1);
        let copy = copy_of(&original);
        original.run(&mut place, 2).unwrap();
        let mut heir = copy.replacing(&place);
        heir.write(&mut place).unwrap();
        assert_eq!(heir.record.identity(), RING);
        original.refused(&place);
        heir.setting = None;
        heir.started().write(&mut place).unwrap();
    }
}

#[test]
fn a_setting_that_is_left_over_has_no_second_effect() {
    for copy_of in [Store::dumped, Store::on_other_servers] {
        let (mut original, mut place) = Store::with_place(1);
        let before = copy_of(&original);
        original.run(&mut place, 2).unwrap();
        let mut heir = before.replacing(&place);
        heir.run(&mut place, 1).unwrap();
        let backup_from_before = Store { setting: heir.setting, ..before }.on_other_servers();
        let copies = [heir.dumped(), heir.on_other_servers(), backup_from_before];
        heir.run(&mut place, 2).unwrap();
        for copy in copies {
            assert_ne!(Some(copy.refused(&place)), heir.setting);
        }
    }
}

#[test]
fn a_restored_copy_gets_its_own_place_back_and_stays_a_copy() {
    let (original, originals_place) = Store::with_place(1);
    let (mut staging, mut place) = (original.dumped(), None);
    let backup = staging.clone();
    staging.run(&mut place, 3).unwrap();
    let restored = backup.started().replacing(&place);
    restored.write(&mut place).unwrap();
    assert_eq!(restored.record.identity(), staging.record.identity());
    restored.refused(&originals_place);
}

#[test]
fn a_recovered_cluster_and_a_new_store_are_refused_until_they_replace_the_owner() {
    let (store, mut place) = Store::with_place(3);
    assert!(
        store.record.is_current(RING, &store.databases)
            && !store.record.is_current(Some(5), &store.databases)
    );
    let recovered = Store { ring: Some(5), ..store.clone() }.started();
    assert_eq!(recovered.record.identity(), Some(5));
    recovered.replacing(&place).write(&mut place).unwrap();
    let new = Store { record: Record::new(Some(6), 0), ring: Some(6), ..store }.started();
    new.replacing(&place).write(&mut place).unwrap();
    recovered.refused(&place);
}

#[test]
fn the_data_of_an_earlier_release_is_the_original_unless_it_is_known_to_be_a_copy() {
    for is_known_copy in [false, true] {
        let mut database = sighting("only");
        database.home.iter_mut().for_each(|home| home.is_known_copy = is_known_copy);
        let record = Record::new(RING, 0);
        let store =
            Store { record, ring: RING, databases: vec![database], tenure: 0, setting: None }.started();
        assert_eq!(store.record.identity(), store.clone().started().record.identity());
        let outcomes = [0, 8_000].map(|age| {
            let found = Found::Unclaimed { renewed_at: Some(UnixMillis(NOW.get() - age)) };
            store.claimant().claim(found, Duration::ZERO).err()
        });
        match is_known_copy {
            false => assert_eq!(outcomes, [Some(Denial::Undecided), None]),
            true => assert!(outcomes.iter().all(|it| matches!(it, Some(Denial::Refused(_))))),
        }
    }
}

#[test]
fn a_broken_rule_is_noticed() {
    assert!(fails_without(
        Mutant::CopyUnnoticed,
        a_copy_elsewhere_takes_a_new_identity_and_is_refused_although_the_original_has_stopped
    ));
    assert!(fails_without(
        Mutant::OriginalUnawaited,
        a_physical_clone_never_writes_once_the_original_has_run_on
    ));
}

#[test]
fn the_record_stays_small() {
    let (mut store, _) = Store::with_place(3);
    for generation in 0..200 {
        store.databases[0].boot.generation = generation;
        store.databases[1] = sighting(&format!("replacement {generation}"));
        store = store.started();
    }
    assert_eq!(store.record.boots("0", None).last().map(|boot| boot.generation), Some(199));
    assert_eq!(["1", "replacement 195"].map(|uuid| store.record.boots(uuid, None).len()), [0, 1]);
    assert!(serde_json::to_vec(&store.record).unwrap().len() < 4_096);
}

#[test]
fn the_record_and_a_claim_keep_their_stored_forms() {
    let stored = concat!(
        r#"{"origin":1,"ring":1,"identity":2,"original":1,"code":3,"order":4,"renewals":[{"tenure":5,"number":6}],"#,
        r#""own_from":6,"moved_at":1,"databases":[{"uuid":"u","home":{"system":7,"database":8,"table":9,"#,
        r#""first_transaction":10,"major_version":18,"address":{"url":15,"port":16,"ip":17,"directory":null}},"#,
        r#""server":11,"boots":[[12,13]]}]}"#,
    );
    let record: Record = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_string(&record).unwrap(), stored);
    let claimant = Claimant { record: record.into(), setting: None, now: UnixMillis(14) };
    let claim = claimant.claim(Found::Nothing, Duration::ZERO).unwrap();
    let stored = r#"{"origin":1,"identity":2,"renewal":{"tenure":5,"number":6},"at":14,"orders":[4]}"#;
    assert_eq!(serde_json::from_str::<Claim>(stored).unwrap(), claim);
    assert_eq!(serde_json::to_string(&claim).unwrap(), stored);
}
