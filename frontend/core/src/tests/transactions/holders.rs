//! Tests of large values on their way through the log, whose bodies a holder keeps alive.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_common::body::{Holder, owner_of};
use tercet_common::{BodyId, RowId};

use super::*;
use crate::{Moved, Payload, Transfer};

/// A cluster whose writes all go through the log, with every body that has been uploaded.
struct WithBodies {
    all: Tenures,
    bodies: BTreeMap<(RowId, BodyId), Bytes>,
}

fn large(byte: u8) -> Content {
    Content::string(vec![byte; LogLimits::default().inline_value_max + 1], Some(UnixMillis(i64::MAX)))
}

impl WithBodies {
    fn new() -> Self {
        let mut all = Tenures::new();
        all.frontends[0].0.use_holders(true);
        // The log names the keys, so no write bypasses it.
        all.set_both(0, "logged").take().unwrap().unwrap();
        Self { all, bodies: BTreeMap::new() }
    }

    /// Ends the transfers of a frontend, and lets it go on.
    fn transfer(&mut self, nth: usize) {
        for Transfer { id, key, body, payload, .. } in
            std::mem::take(&mut self.all.world.cores[nth].out.transfers)
        {
            let name = (owner_of(&key), body.id);
            if let Payload::Bytes(bytes) = payload {
                assert!(self.bodies.insert(name, bytes).is_none(), "a body is uploaded once");
            }
            self.all.world.with(nth, |core| core.moved(id, Moved::Done(self.bodies[&name].clone())));
        }
        self.all.run(nth);
    }

    fn set(&mut self, content: Content) {
        let answer = self.all.set(0, "a", content);
        assert!(answer.take().is_none(), "the commit waits for the body");
        self.transfer(0);
        answer.take().unwrap().unwrap();
    }

    /// The rows of a replica of the keys, other than tombstones.
    fn rows(&self) -> impl Iterator<Item = &Row> {
        self.all.world.replicas[3].rows.values().filter(|row| row.content != Content::Tombstone)
    }

    fn holders(&self) -> usize {
        self.rows().filter_map(|row| Holder::parse(&row.key)).count()
    }

    fn stored(&self) -> Content {
        let content = &self.all.world.replicas[3].rows[&key("a")].content;
        let bytes = content.body().map(|body| self.bodies[&(RowId::of(&key("a")), body.id)].clone());
        content.with_bytes(bytes.unwrap_or_default())
    }
}

#[test]
fn the_row_of_a_key_names_the_body_of_its_last_holder() {
    let mut held = WithBodies::new();
    [1, 2].into_iter().for_each(|byte| held.set(large(byte)));
    assert_eq!(held.holders(), 2);
    held.all.checkpoint(0);
    assert!(held.all.world.cores[0].out.transfers.is_empty());
    assert!(held.rows().all(|row| row.content.inline_data().len() < 100), "no row has the bytes");
    assert_eq!((held.bodies.len(), held.holders(), held.stored()), (2, 0, large(2)));
    let cached = held.all.world.cores[0].cached(&key("a")).flatten().unwrap();
    assert_eq!(cached.content, large(2));
}

#[test]
fn a_successor_reads_a_logged_value_through_its_holder() {
    let mut held = WithBodies::new();
    held.set(large(1));
    held.all.claim(&[]);
    held.all.checkpoint(1);
    assert_eq!(held.holders(), 1);
    held.transfer(1);
    assert_eq!((held.holders(), held.stored()), (0, large(1)));
}

#[test]
fn a_holder_stays_while_its_step_is_carried_over() {
    let mut held = WithBodies::new();
    held.set(large(1));
    let pass =
        |held: &mut WithBodies| (0..3).for_each(|_| held.all.pass(0, LogLimits::default().segment_age_max));
    held.all.cut_off(0, KEYS_ONLY);
    pass(&mut held);
    held.all.world.with(0, |core| KEYS_ONLY.into_iter().for_each(|worker| core.peer(worker, true)));
    assert_eq!(held.holders(), 1);
    pass(&mut held);
    assert_eq!((held.bodies.len(), held.holders(), held.stored()), (1, 0, large(1)));
}
