//! The frames that a second site takes from its source, passed to an empty cluster with FOLLOW TAKE.
//!
//! Checks that each frame is stored or refused, with one valid reply.
//!
//! Input: encoded `SiteFrame`s, each after its length in two bytes, with the low byte first.

use std::sync::Arc;

use tercet_config::Config;
use tercet_resp::connection::Connection;
use tercet_resp::socket::{Socket, read_ahead_budget};
use tercet_session::clients::Peer;
use tercet_session::command::table::TABLE;
use tercet_session::gateway::Gateway;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, duplex};

use crate::store::{Store, VALUE_BYTES_MAX, count_replies};

pub(super) fn fuzz(input: &[u8]) {
    for reply in replies(input) {
        assert_eq!(count_replies(&reply), Some(1), "unsound reply: {}", reply.escape_ascii());
    }
}

/// Passes the frames on one at a time, as the importer does, and returns the reply to each.
fn replies(mut input: &[u8]) -> Vec<Vec<u8>> {
    // A frame changes the cluster's role, so no store serves two inputs.
    let store = Store::default();
    let mut config = Config::new(Vec::new());
    config.value_bytes_max = VALUE_BYTES_MAX;
    let gateway = Arc::new(Gateway::new(Arc::new(config), store.coordinator.clone(), &TABLE, 6379));
    let (ours, theirs) = duplex(64 * 1024);
    let peer =
        Peer { remote: "127.0.0.1:5000".into(), local: "127.0.0.1:6379".into(), fd: 8, ..Peer::default() };
    let socket = Socket::new(theirs, read_ahead_budget(&Default::default()));
    let connection = Connection::new(socket, gateway.clone(), gateway.clients.enter(peer));
    let importer = async move {
        let (mut stream, mut replies) = (BufReader::new(ours), Vec::new());
        while let [low, high, rest @ ..] = input {
            let len = usize::from(u16::from_le_bytes([*low, *high])).min(rest.len());
            let header = format!("*3\r\n$6\r\nFOLLOW\r\n$4\r\nTAKE\r\n${len}\r\n");
            let command = [header.as_bytes(), &rest[..len], "\r\n".as_bytes()].concat();
            stream.write_all(&command).await.expect("the connection stays open");
            let mut reply = Vec::new();
            stream.read_until(b'\n', &mut reply).await.expect("a pipe in memory can be read");
            replies.push(reply);
            input = &rest[len..];
        }
        replies
    };
    store.runtime.block_on(async { tokio::join!(connection.run(), importer).1 })
}

#[test]
fn the_frames_of_the_seed_are_stored_and_a_damaged_one_is_refused() {
    let input = [include_bytes!("../../seeds/site/copy").as_slice(), [1, 0, 0xff].as_slice()].concat();
    let lines = Vec::from_iter(replies(&input).into_iter().map(|reply| String::from_utf8(reply).unwrap()));
    assert_eq!(lines[..5], [":0\r\n"; 5]);
    assert!(lines[5].contains("damaged"), "{}", lines[5]);
}
