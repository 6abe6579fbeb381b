//! Values in pages: roots, and the seals that sweeps rely on.

use std::sync::Arc;
use std::time::Duration;

use tercet_common::value::{Open, Rope, Set};
use tercet_common::{Body, BodyId, Content, DataType, Incarnation, ReplicaRequest, Value};

use super::world::{Answer, Packet, World, key, text, to};
use crate::Moved;
use crate::op::{Busy, Change, OpError};

fn large() -> Content {
    Content::Open {
        open: Arc::new(Open::made(Value::Rope(Rope::from(&[b'x'; 20_000][..])))),
        expires_at: None,
        is_blessed: false,
    }
}

fn seal(world: &mut World, frontend: usize) -> Result<Content, OpError> {
    let answer = Answer::default();
    let given = answer.clone();
    world.with(frontend, |core| core.seal(key("k"), move |content| given.give(content)));
    world.pass(Duration::from_secs(1), to(0));
    answer.take().unwrap()
}

#[test]
fn a_large_value_is_put_as_a_root() {
    let mut world = World::new(1);
    let written = world.write(0, "k", true, |_, _| Change::Write(large()));
    world.run_all();
    assert!(written.take().unwrap().is_ok());
    let stored = &world.replicas[0].rows[&key("k")].content;
    assert_eq!((stored.root().is_some(), stored.data_len() < 100), (true, true));
    let read = world.get(0, "k");
    world.run_all();
    assert_eq!(read.take().unwrap().unwrap().unwrap().row.content.clone().packed(), large().packed());
}

#[test]
pub(super) fn a_root_on_a_minority_does_not_return_after_a_seal() {
    let mut world = World::new(2);
    world.set(0, "k", "small");
    world.run_all();
    world.write(0, "k", true, |_, _| Change::Write(large()));
    world.pass(Duration::from_secs(6), |packet| {
        matches!(packet, Packet::Request { worker: 1 | 2, request: ReplicaRequest::Put { .. }, .. })
    });
    assert!(world.replicas[0].rows[&key("k")].content.root().is_some());

    assert_eq!(seal(&mut world, 1), Ok(Content::string("small", None)));
    let read = world.get(1, "k");
    world.pass(Duration::from_secs(1), to(2));
    assert_eq!(text(&read.take().unwrap().unwrap().unwrap().row), "small");
}

#[test]
fn a_seal_puts_neither_a_pinned_key_nor_a_version_of_the_present_term() {
    let mut world = World::new(2);
    world.set(0, "k", "small");
    world.run_all();
    let before = world.replicas[1].rows.clone();
    assert!(seal(&mut world, 0).is_ok());
    world.with(1, |core| core.pins.pin(key("k")));
    assert_eq!(seal(&mut world, 1), Err(OpError::Busy(Busy::Key)));
    assert_eq!(world.replicas[1].rows, before);
}

#[test]
fn a_collection_in_a_body_moves_into_pages_when_it_is_read_or_written() {
    let set = Value::Set((0..3_000).map(|n| format!("member {n}").into()).collect::<Set>());
    let body = Body::new(BodyId::of_log(Incarnation(1), 1), set.encode().len() as u64);
    for is_read in [true, false] {
        let mut world = World::new(1);
        world.set(0, "k", "");
        world.run_all();
        for replica in &mut world.replicas {
            let row = replica.rows.get_mut(&key("k")).unwrap();
            (row.content, row.checksum) = (
                Content::Large { data_type: DataType::Set, body, expires_at: None, is_blessed: false },
                None,
            );
        }
        let (row, open) = (
            world.replicas[0].rows[&key("k")].clone(),
            Arc::new(Open::decode(DataType::Set, &set.encode()).unwrap()),
        );
        if is_read {
            world.with(0, |core| drop(core.keep_open(&row, open)));
        } else {
            world.write(0, "k", false, |row, _| Change::Write(row.unwrap().content.clone()));
            world.run_all();
            let fetch = world.cores[0].out.transfers.remove(0);
            world.with(0, |core| core.moved(fetch.id, Moved::Opened(open)));
        }
        world.run_all();
        let root = world.replicas[0].rows[&key("k")].content.root().unwrap();
        assert!(*Open::from_root(&super::pager(9), &key("k"), DataType::Set, root).unwrap().value() == set);
    }
}
