//! Tests of large values, whose bytes are transferred separately from their rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_common::{BodyId, Content, ReplicaRequest, Row, UnixMillis};

use super::super::{Moved, Payload, Transfer};
use super::world::{Answer, Packet, World, key, to};
use crate::op::{Change, Found, Op, OpError, Update, WriteOp, Written};

/// A world in which every value is transferred as a body apart from its row, together with the bodies stored
/// so far.
struct Apart {
    world: World,
    bodies: BTreeMap<BodyId, Bytes>,
}

impl Apart {
    fn new(frontends: usize) -> Self {
        let mut world = World::new(frontends);
        (0..frontends).for_each(|nth| world.with(nth, |core| core.tuning.inline_bytes_max = 0));
        Self { world, bodies: BTreeMap::new() }
    }

    fn transfers(&mut self, frontend: usize) -> Vec<Transfer> {
        std::mem::take(&mut self.world.cores[frontend].out.transfers)
    }

    fn end(&mut self, frontend: usize, transfer: Transfer) {
        let Transfer { id, body, payload, .. } = transfer;
        if let Payload::Bytes(bytes) = payload {
            self.bodies.insert(body.id, bytes);
        }
        let moved = self.bodies.get(&body.id).cloned().map_or(Moved::Gone, Moved::Done);
        self.world.with(frontend, |core| core.moved(id, moved));
    }

    /// Delivers messages and moves bytes until nothing is under way.
    fn settle(&mut self) {
        loop {
            self.world.run_all();
            let mut moved = false;
            for frontend in 0..self.world.cores.len() {
                for transfer in self.transfers(frontend) {
                    self.end(frontend, transfer);
                    moved = true;
                }
            }
            if !moved {
                return;
            }
        }
    }

    fn append(&mut self, frontend: usize, name: &str, tail: &'static str) -> Answer<Written> {
        self.world.write(frontend, name, false, move |current, _| {
            let head = current.map_or(&[][..], |row| row.content.inline_data());
            Change::Write(Content::string([head, tail.as_bytes()].concat(), None))
        })
    }

    /// The value that a client is shown once the bytes are there.
    fn value(&mut self, frontend: usize, name: &str) -> Option<Bytes> {
        let answer = self.world.get(frontend, name);
        self.settle();
        let found: Option<Found> = answer.take().unwrap().unwrap();
        Some(self.bodies[&found?.row.content.body().unwrap().id].clone())
    }
}

/// An update that gives a value an expiry without reading its bytes.
struct Expire(Answer<Written>);

impl Update for Expire {
    fn apply(&mut self, current: Option<&Row>, _: UnixMillis) -> Change {
        Change::Write(current.unwrap().content.expiring(Some(UnixMillis(9_000_000))))
    }

    fn looks_at_bytes(&self) -> bool {
        false
    }

    fn finish(self: Box<Self>, outcome: Result<Written, OpError>) {
        self.0.give(outcome);
    }
}

#[test]
fn bytes_are_there_before_the_row_that_names_them() {
    let mut apart = Apart::new(1);
    let set = apart.world.set(0, "k", "large");
    apart.world.run_all();
    let [transfer] = apart.transfers(0).try_into().ok().unwrap();
    assert!(matches!(&transfer.payload, Payload::Bytes(bytes) if bytes == "large"));
    assert!(set.take().is_none());
    apart.end(0, transfer);
    let names = |packet: &Packet| match packet {
        Packet::Request { request: ReplicaRequest::Put { row }, .. } => row.content.body().is_some(),
        _ => false,
    };
    assert_eq!(apart.world.wire.iter().filter(|packet| names(packet)).count(), 3);
    apart.settle();
    assert!(set.take().unwrap().is_ok());
    assert_eq!(apart.value(0, "k").unwrap(), "large");
}

#[test]
fn a_change_of_the_bytes_fetches_them_and_one_of_the_expiry_moves_nothing() {
    let mut apart = Apart::new(1);
    apart.append(0, "k", "a");
    apart.settle();
    let appended = apart.append(0, "k", "b");
    apart.settle();
    assert!(appended.take().unwrap().is_ok());
    assert_eq!(apart.value(0, "k").unwrap(), "ab");
    let expired = Answer::default();
    let op = WriteOp { key: key("k"), blind: false, update: Box::new(Expire(expired.clone())) };
    apart.world.with(0, |core| core.submit(Op::Write(op)));
    apart.world.run_all();
    assert!(apart.transfers(0).is_empty() && expired.take().unwrap().is_ok());
    assert_eq!(apart.value(0, "k").unwrap(), "ab");
}

/// The owner learns that it was deposed, and takes the partition back, while the bytes of a base
/// are still on their way.
#[test]
pub(super) fn a_base_that_was_overtaken_on_the_way_is_read_again() {
    let mut apart = Apart::new(2);
    apart.world.set(0, "{k}", "a");
    apart.settle();
    let late = apart.append(0, "{k}", "b");
    apart.world.run_all();
    let [transfer] = apart.transfers(0).try_into().ok().unwrap();
    let between = apart.append(1, "{k}", "c");
    apart.world.run_all();
    let others = apart.transfers(1);
    others.into_iter().for_each(|transfer| apart.end(1, transfer));
    apart.world.run_all();
    let others = apart.transfers(1);
    others.into_iter().for_each(|transfer| apart.end(1, transfer));
    apart.world.run_all();
    assert!(between.take().unwrap().is_ok());
    let neighbour = apart.world.set(0, "x{k}", "y");
    apart.settle();
    assert!(neighbour.take().unwrap().is_ok(), "the first frontend owns the partition again");
    apart.end(0, transfer);
    apart.settle();
    assert!(late.take().unwrap().is_ok());
    assert_eq!(apart.value(1, "{k}").unwrap(), "acb");
}

#[test]
fn a_replica_without_the_bytes_gets_them_and_the_row_again() {
    let mut apart = Apart::new(1);
    let set = apart.world.set(0, "k", "large");
    apart.world.run_all();
    let [transfer] = apart.transfers(0).try_into().ok().unwrap();
    apart.end(0, transfer);
    let mut refused = None;
    apart.world.run(|packet| match packet {
        Packet::Request { call, .. } if to(2)(packet) && refused.is_none() => {
            refused = Some(*call);
            true
        }
        _ => false,
    });
    assert!(set.take().unwrap().is_ok());
    let reply = tercet_common::ReplicaReply::Refused(tercet_common::Refusal::NoBody);
    apart.world.with(0, |core| core.reply(refused.unwrap(), reply));
    let out = &mut apart.world.cores[0].out;
    assert_eq!((out.lacking.len(), out.lacking[0].worker), (1, 2));
    assert_eq!(out.missed.len(), 1, "and the key is looked at again");
}
