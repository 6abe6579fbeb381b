//! Decides which store may read an outbox. Pure. The rules: `docs/protocol/outbox.md#the-reader`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_home::{Claim, Claimant, Denial, Found};

use crate::{Location, Reader};

/// The stored form of [`Reader::claim`].
#[derive(Serialize, Deserialize)]
struct Document {
    claim: Claim,
    location: Location,
    /// The schema of the store, if it lives in the outbox's database.
    schema: Option<String>,
}

/// A store that wants to read an outbox.
pub(crate) struct Applicant<'a> {
    pub(crate) claimant: Claimant,
    /// See [`crate::Outbox::schema_of_keys`].
    pub(crate) schema: Option<&'a str>,
    /// The identity of the site from which the store was promoted, and the token of its demotion.
    pub(crate) predecessor: Option<(u64, u64)>,
    /// Whether its last decision was a refusal. It must then not get to an emptied or restored outbox before the owner.
    pub(crate) was_refused: bool,
}

/// Returns the name of the reader that lives in this schema of the outbox's database.
pub(crate) fn name_of_schema(schema: &str) -> String {
    format!("the store in the schema {schema}")
}

/// Whether an outbox at `here` is a copy of the one in which a claim was made at `then`.
fn is_copy(here: &Location, then: &Location) -> bool {
    !here.home.continues(&then.home) || here.home.is_redirected_from(&then.home) && here.server != then.server
}

impl Applicant<'_> {
    /// Returns the row that the outbox at `location` must have for the store to read it. That is the `found` one if it
    /// needs no renewal. A damaged claim counts as missing.
    pub(crate) fn decide(&self, found: Option<&Reader>, location: Location) -> Result<Reader, Denial> {
        let earlier = found.and_then(|reader| serde_json::from_str::<Document>(&reader.claim).ok());
        let claim = self.claim(earlier.as_ref(), &location)?;
        let (name, interval) = match self.schema {
            Some(schema) => (name_of_schema(schema), Duration::MAX),
            None => (format!("the tenure {:016x}", claim.tenure()), Duration::ZERO),
        };
        let is_current =
            earlier.is_some_and(|it| it.location == location && !claim.is_due_after(&it.claim, interval));
        Ok(found.filter(|found| is_current && found.name == name).cloned().unwrap_or_else(|| {
            let document = Document { claim, location, schema: self.schema.map(str::to_owned) };
            Reader { name, claim: serde_json::to_string(&document).expect("a claim is plain data") }
        }))
    }

    fn claim(&self, earlier: Option<&Document>, here: &Location) -> Result<Claim, Denial> {
        let Self { claimant, schema, predecessor, was_refused } = self;
        let Some(earlier) = earlier else {
            return if *was_refused {
                Err(claimant.refusal(Found::Nothing))
            } else {
                claimant.overrule(Found::Nothing)
            };
        };
        let found = Found::Claim(&earlier.claim);
        // A schema has only one store at a time, whether that was copied, restored or begun afresh.
        // The store in another schema of this database has been copied together with its outbox.
        let is_free = match schema.zip(earlier.schema.as_deref()) {
            Some((own, readers)) => own == readers,
            None => is_copy(here, &earlier.location) && !was_refused,
        };
        if is_free {
            return claimant.overrule(found);
        }
        // An order is meant for the claim at the tenure's start, and a later claim may not know that it has been used.
        let claimant = Claimant { setting: claimant.setting.filter(|_| !was_refused), ..claimant.clone() };
        let inherited =
            || predecessor.and_then(|(source, token)| claimant.inherit(&earlier.claim, source, token));
        claimant.claim(found, Duration::ZERO).or_else(|denial| inherited().ok_or(denial))
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tercet_common::UnixMillis;
    use tercet_common::home::{Address, Home};
    use tercet_home::Record;

    use super::*;

    fn store(identity: u64, schema: Option<&str>) -> Applicant<'_> {
        let mut record = Record::new(Some(identity), identity);
        record.renew(identity);
        let claimant = Claimant { record: record.into(), setting: None, now: UnixMillis(0) };
        Applicant { claimant, schema, predecessor: None, was_refused: false }
    }

    fn renew(store: &mut Applicant<'_>, tenure: u64) {
        std::sync::Arc::make_mut(&mut store.claimant.record).renew(tenure);
    }

    #[test]
    fn another_store_takes_only_a_copy_of_the_outbox() {
        let here = Location::default();
        let reader = store(1, None).decide(None, here).unwrap();
        let moved = |url, port, server| Location {
            home: Home { address: Address { url, port, ..here.home.address }, ..here.home },
            server,
        };
        for (event, location, is_taken) in [
            ("nothing", here, false),
            ("a failover", moved(0, 1, 1), false),
            ("another name of the server", moved(1, 0, 1), false),
            ("a physical clone", moved(1, 1, 1), true),
            ("a dump", Location { home: Home { database: 1, ..here.home }, ..here }, true),
        ] {
            assert!(store(1, None).decide(Some(&reader), location).is_ok(), "{event}");
            assert_eq!(store(2, None).decide(Some(&reader), location).is_ok(), is_taken, "{event}");
            let refused = Applicant { was_refused: true, ..store(2, None) };
            assert!(refused.decide(Some(&reader), location).is_err(), "{event}");
        }
    }

    #[test]
    fn a_clone_that_keeps_the_identity_falls_behind_the_renewals() {
        let (mut original, mut clone, here) = (store(1, None), store(1, None), Location::default());
        let first = original.decide(None, here).unwrap();
        (0..2).for_each(|_| renew(&mut original, 1));
        let renewed = original.decide(Some(&first), here).unwrap();
        assert_eq!(renewed.name, first.name);
        renew(&mut clone, 2);
        assert_matches!(clone.decide(Some(&renewed), here), Err(Denial::Refused(_)));
        renew(&mut original, 3);
        assert!(original.decide(Some(&renewed), here).is_ok());
    }

    #[test]
    fn the_outbox_stays_with_its_schema_and_with_the_cluster_that_grows_from_it() {
        let (mut first, here) = (store(1, Some("tercet")), Location::default());
        let reader = first.decide(None, here).unwrap();
        renew(&mut first, 1);
        assert_eq!(first.decide(Some(&reader), here).as_ref(), Ok(&reader));
        let afresh = store(2, Some("tercet")).decide(Some(&reader), here).unwrap();
        let mut cluster = store(2, None);
        renew(&mut cluster, 7);
        assert!(cluster.decide(Some(&afresh), here).is_ok());
        for stranger in [store(3, Some("staging")), store(3, None)] {
            assert_matches!(stranger.decide(Some(&afresh), here), Err(Denial::Refused(_)));
        }
        let dumped = Location { home: Home { database: 1, ..here.home }, ..here };
        assert_matches!(store(3, Some("staging")).decide(Some(&afresh), dumped), Err(Denial::Refused(_)));
        assert!(store(4, Some("tercet")).decide(Some(&afresh), dumped).is_ok());
    }

    #[test]
    fn an_order_that_is_left_over_does_not_take_a_claim_that_was_made_anew() {
        let (mut heir, here) = (store(2, None), Location::default());
        let reader = store(1, None).decide(None, here).unwrap();
        let Err(Denial::Refused(refusal)) = heir.decide(Some(&reader), here) else {
            panic!("it is a stranger")
        };
        assert!(std::sync::Arc::make_mut(&mut heir.claimant.record).replace_original(refusal.code(), 9));
        heir.claimant.setting = Some(refusal.code());
        assert!(heir.decide(Some(&reader), here).is_ok());
        assert!(Applicant { was_refused: true, ..heir }.decide(Some(&reader), here).is_err());
    }

    #[test]
    fn each_demotion_hands_the_outbox_over_once() {
        let here = Location::default();
        let heir = |identity, source, token| Applicant {
            predecessor: Some((source, token)),
            ..store(identity, None)
        };
        let first = store(1, None).decide(None, here).unwrap();
        assert!(heir(2, 3, 10).decide(Some(&first), here).is_err());
        let second = heir(2, 1, 10).decide(Some(&first), here).unwrap();
        assert!(store(1, None).decide(Some(&second), here).is_err());
        let back = heir(1, 2, 11).decide(Some(&second), here).unwrap();
        assert!(heir(2, 1, 10).decide(Some(&back), here).is_err());
    }
}
