//! A stand-in for a Redis follower, which loads a snapshot and runs the commands of the stream.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use tercet_commands::rdb::file::{self, HEADER_BYTES, Item, Templates};
use tercet_commands::testing::Store;
use tercet_commands::{Entry, Reply};
use tercet_common::{Key, UnixMillis};

const MARK_PREFIX: &[u8] = b"$EOF:";
const MARK_BYTES: usize = 40;

/// The keys of a follower. It keeps an expired key until the stream deletes it, and ignores functions.
#[derive(Default)]
pub struct Replica {
    databases: BTreeMap<u64, Store>,
    selected: u64,
    /// The commands since MULTI, if a transaction is open.
    queued: Option<Vec<Vec<Bytes>>>,
}

fn key(name: &[u8]) -> Key {
    Key::new(Store::DATABASE, name.to_vec()).expect("the source has such a key")
}

fn number(word: &[u8]) -> Result<u64, String> {
    String::from_utf8_lossy(word).parse().map_err(|_| "a database has no number".to_owned())
}

impl Replica {
    /// Takes an RDB file between two marks from the start of `input`. Returns `None` until all of it is there.
    pub fn load(input: &mut BytesMut) -> Result<Option<Self>, String> {
        let start = MARK_PREFIX.len() + MARK_BYTES + 2;
        if input.len() < start + MARK_BYTES || !input.ends_with(&input[MARK_PREFIX.len()..][..MARK_BYTES]) {
            return Ok(None);
        }
        let mut rest = input.split().freeze().split_off(start);
        let version = rest.first_chunk().and_then(file::version).ok_or("the snapshot has no header")?;
        rest.advance(HEADER_BYTES);
        let (mut replica, mut expires_at) = (Self::default(), None);
        loop {
            let (item, len) = file::read_item(&rest, version, &Templates::new(), u32::MAX as usize)
                .map_err(|error| format!("the snapshot is damaged: {error:?}"))?;
            rest.advance(len);
            match item {
                Item::Select(database) => replica.selected = database,
                Item::Expiry(at) => expires_at = Some(at),
                Item::Key(name, value) => {
                    replica.store().entries.insert(
                        key(&name),
                        Entry { value, expires_at: expires_at.take(), is_blessed: false },
                    );
                }
                Item::End => return Ok(Some(replica)),
                _ => {}
            }
        }
    }

    /// Takes the next command of the stream. A transaction takes effect at its EXEC. Fails if a command is out of place,
    /// or gets an error.
    pub fn apply(&mut self, words: Vec<Bytes>) -> Result<(), String> {
        match (&words[0][..], &mut self.queued) {
            (b"REPLCONF", None) => {}
            (b"MULTI", None) => self.queued = Some(Vec::new()),
            (b"EXEC", Some(_)) => {
                self.queued.take().iter().flatten().try_for_each(|words| self.run(words))?
            }
            (name @ (b"REPLCONF" | b"MULTI"), Some(_)) | (name, None) => {
                return Err(format!("the stream has {} out of place", name.escape_ascii()));
            }
            (_, Some(queued)) => queued.push(words),
        }
        Ok(())
    }

    fn run(&mut self, words: &[Bytes]) -> Result<(), String> {
        match &words[0][..] {
            b"SELECT" => self.selected = number(&words[1])?,
            b"FLUSHDB" => drop(self.databases.remove(&self.selected)),
            b"FLUSHALL" => self.databases.clear(),
            b"SWAPDB" => {
                let (one, other) = (number(&words[1])?, number(&words[2])?);
                let moved = [(one, self.databases.remove(&other)), (other, self.databases.remove(&one))];
                self.databases.extend(moved.into_iter().filter_map(|(to, store)| Some((to, store?))));
            }
            b"FUNCTION" => {}
            name => {
                if let Reply::Error(error) = self.store().run(words) {
                    return Err(format!("{} has failed: {error}", name.escape_ascii()));
                }
            }
        }
        Ok(())
    }

    fn store(&mut self) -> &mut Store {
        let store = self.databases.entry(self.selected).or_default();
        store.now = UnixMillis(0);
        store
    }

    pub fn get(&self, database: u64, name: &[u8]) -> Option<&Entry> {
        self.databases.get(&database)?.entries.get(&key(name))
    }

    pub fn names(&self, database: u64) -> impl Iterator<Item = &[u8]> {
        self.databases.get(&database).into_iter().flat_map(|store| store.entries.keys().map(Key::as_bytes))
    }
}
