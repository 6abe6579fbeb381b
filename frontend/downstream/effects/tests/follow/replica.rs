//! Runs a real redis-server as a replica, with the test as its primary.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use tercet_commands::rdb;
use tercet_effects::{FollowerFeatures, push_command};
use tercet_harness::peer::Peer;
use tercet_harness::redis::{PROGRAM, Redis};
use tercet_harness::resp::{Decoder, Reply};
use tercet_harness::tools::skip_without;

pub(crate) struct Replica {
    pub(crate) abilities: FollowerFeatures,
    client: Peer,
    link: TcpStream,
    decoder: Decoder,
    offset: usize,
    _redis: Redis,
}

impl Replica {
    /// Starts a redis-server, makes it a replica of the test, and sends it a snapshot. `items` returns the
    /// snapshot's encoded keys. Returns `None` if the test is to be skipped because Redis is not installed.
    pub(crate) fn start(items: impl FnOnce(FollowerFeatures) -> Vec<u8>) -> Option<Self> {
        let redis = (!skip_without(PROGRAM)).then(|| Redis::start(&[]).expect("Redis starts"))?;
        let mut client = redis.connect().expect("a connection");
        let info = client.call(&["info", "server"]).expect("a reply").expect_text();
        let member_expiry =
            client.call(&["command", "info", "saddex"]).expect("a reply").to_string().contains("saddex");
        let abilities = FollowerFeatures {
            member_expiry,
            field_expiry: info.contains("redis_version:8"),
            json: false,
            trailers: None,
        };
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let port = listener.local_addr().expect("an address").port().to_string();
        client.call(&["replicaof", "127.0.0.1", &port]).expect("a reply");
        let (link, _) = listener.accept().expect("the replica connects");
        link.set_read_timeout(Some(Duration::from_mins(1))).expect("a socket");
        let mut replica =
            Self { abilities, client, link, decoder: Decoder::default(), offset: 0, _redis: redis };
        while replica.request()[0] != Reply::bulk("PSYNC") {
            replica.send(b"+OK\r\n");
        }
        // The file ends without a checksum.
        let file =
            [rdb::file::header(abilities.rdb_version()).as_bytes(), &items(abilities), &[0xff], &[0; 8]]
                .concat();
        replica.send(format!("+FULLRESYNC {} 0\r\n${}\r\n", "a".repeat(40), file.len()).as_bytes());
        replica.send(&file);
        replica.apply(&[], "the snapshot");
        Some(replica)
    }

    fn send(&mut self, bytes: &[u8]) {
        self.link.write_all(bytes).expect("the replica reads");
    }

    fn request(&mut self) -> Vec<Reply> {
        loop {
            // A replica sends line feeds while it loads.
            while self.decoder.input.starts_with(b"\n") {
                drop(self.decoder.input.split_to(1));
            }
            if let Some(Reply::Array(words)) = self.decoder.decode().expect("RESP") {
                return words;
            }
            let mut buffer = [0; 1024];
            let len = self.link.read(&mut buffer).expect("the replica writes");
            assert!(len > 0, "the replica hung up");
            self.decoder.input.extend_from_slice(&buffer[..len]);
        }
    }

    /// Sends the commands in `effects` to the replica as one transaction, waits until it has run them, and
    /// asserts that none has failed.
    pub(crate) fn apply(&mut self, effects: &[u8], context: &str) {
        let mut out = Vec::new();
        push_command(&mut out, &[b"MULTI"]);
        out.extend_from_slice(effects);
        push_command(&mut out, &[b"EXEC"]);
        let applied = self.offset + out.len();
        push_command(&mut out, &[b"REPLCONF", b"GETACK", b"*"]);
        self.offset += out.len();
        self.send(&out);
        while self.request()[2].expect_text().parse::<usize>().expect("an offset") < applied {}
        let errors = self.call("info errorstats").expect_text();
        assert!(!errors.contains("errorstat_"), "{context}\n{errors}");
    }

    pub(crate) fn call(&mut self, line: &str) -> Reply {
        self.client.call(&Vec::from_iter(line.split(' '))).expect("a reply")
    }
}
