//! Reads an RDB file from front to back. Memory grows with the largest value, not with the file.

use std::io::{BufRead, Read};

use anyhow::{Context, anyhow, bail, ensure};
use bytes::Bytes;
use crc::{Digest, Table};
use tercet_commands::rdb::file::{
    self, CHECKSUM, FileError, HEADER_BYTES, Item, Templates, VERSION_CHECKSUM,
};
use tercet_commands::rdb::{Foreign, RestoreError};
use tercet_common::value::Field;
use tercet_common::{UnixMillis, Value};

use crate::{BEFORE_ALL, Entry, Input, Record, shown};

/// The most bytes by which an item of an RDB file may extend past the input read so far before it counts as
/// damaged. No Redis string is longer, and a damaged length must not make the reader buffer the rest of the file.
const STRING_BYTES_MAX: usize = u32::MAX as usize;

pub struct Reader<'a, R> {
    input: &'a mut Input<R>,
    version: u16,
    checksum: Digest<'static, u64, Table<16>>,
    database: u64,
    templates: Templates,
    value_bytes_max: usize,
    /// Whether definitions of search indexes were skipped.
    pub(crate) has_indexes: bool,
    /// Whether the file's last block may be filled up with arbitrary bytes.
    pub(crate) is_padded: bool,
}

impl<'a, R: Read> Reader<'a, R> {
    /// Reads the header. No value may take more than `value_bytes_max` once it is unpacked.
    pub fn new(input: &'a mut Input<R>, value_bytes_max: usize) -> anyhow::Result<Self> {
        let start = input.peek(HEADER_BYTES)?;
        let header = start.first_chunk();
        let header =
            header.with_context(|| format!("it is cut off at byte {}, in its header", start.len()))?;
        let version = file::version(header);
        let version = version.with_context(|| format!("at byte 0: {} is no RDB header", shown(header)))?;
        let mut reader = Self {
            input,
            version,
            checksum: CHECKSUM.digest(),
            database: 0,
            templates: Templates::new(),
            value_bytes_max,
            has_indexes: false,
            is_padded: false,
        };
        reader.consume(HEADER_BYTES);
        Ok(reader)
    }

    /// Returns the byte position in the file at which the next entry starts.
    pub fn position(&self) -> u64 {
        self.input.position()
    }

    /// Reads the next entry. Returns `None` at the end of the file, after verifying the checksum.
    pub fn entry(&mut self) -> anyhow::Result<Option<Entry>> {
        let (mut expires_at, mut is_blessed) = (None, false);
        loop {
            let database = self.database;
            match self.item()? {
                // A member's expiry is left over only if its key was skipped.
                Item::Hint | Item::StreamDatabase(_) | Item::MemberExpiry(..) => {}
                Item::Padded => self.is_padded = true,
                Item::SearchIndexes => self.has_indexes = true,
                Item::Select(database) => self.database = database,
                Item::HashTemplate(id, names) => drop(self.templates.insert(id, names)),
                Item::Expiry(at) => expires_at = Some(at),
                Item::Blessing => is_blessed = true,
                Item::Key(key, value) => {
                    return self
                        .with_member_expiries(Record { database, key, value, expires_at, is_blessed })
                        .map(Some);
                }
                Item::ForeignKey(key, foreign) => {
                    return Ok(Some(Entry::Skipped { database, key, reason: foreign.to_string() }));
                }
                Item::Library(text) => return Ok(Some(Entry::Library(text))),
                Item::MediaType(record) => return Ok(Some(Entry::MediaType(record))),
                Item::End => return self.check_sum().map(|()| None),
            }
        }
    }

    /// Completes a key with the expiries of its members, which KeyDB writes behind it. A sorted set cannot take them.
    fn with_member_expiries(&mut self, mut record: Record) -> anyhow::Result<Entry> {
        while file::is_member_expiry(self.input.peek(file::MEMBER_EXPIRY_START_BYTES)?)
            && let Item::MemberExpiry(name, at) = self.item()?
        {
            if !expire_member(&mut record.value, name, at) {
                let reason = Foreign::ExpiringMembers.to_string();
                return Ok(Entry::Skipped { database: record.database, key: record.key, reason });
            }
        }
        Ok(Entry::Record(Box::new(record)))
    }

    /// Reads the next item of the file. An item does not state its length, so an incomplete one is parsed again with
    /// more input. The input doubles each time, which keeps the total cost linear.
    fn item(&mut self) -> anyhow::Result<Item> {
        loop {
            let len = self.input.buffered().len();
            match file::read_item(self.input.buffered(), self.version, &self.templates, self.value_bytes_max)
            {
                Ok((item, len)) => {
                    self.consume(len);
                    return Ok(item);
                }
                Err(FileError::Short { missing }) if missing <= STRING_BYTES_MAX => {
                    let found = self.input.peek(len.saturating_add(missing.max(len)))?.len();
                    if found - len < missing {
                        let end = self.position() + found as u64;
                        bail!("it is cut off at byte {end}, in {}", self.describe_item());
                    }
                }
                Err(FileError::Short { .. } | FileError::Value(RestoreError::Format)) => {
                    bail!("{} is damaged", self.describe_item());
                }
                Err(error) => return Err(anyhow!(error).context(self.describe_item())),
            }
        }
    }

    fn describe_item(&self) -> String {
        match file::key_of_item(self.input.buffered()) {
            Some(key) => format!("key {} at byte {}", shown(&key), self.position()),
            None => format!("the item at byte {}", self.position()),
        }
    }

    fn consume(&mut self, len: usize) {
        self.checksum.update(&self.input.buffered()[..len]);
        self.input.consume(len);
    }

    fn check_sum(&mut self) -> anyhow::Result<()> {
        if self.version < VERSION_CHECKSUM {
            return Ok(());
        }
        let position = self.position();
        let rest = self.input.peek(size_of::<u64>())?;
        let Some(stored) = rest.first_chunk().copied().map(u64::from_le_bytes) else {
            bail!("it is cut off at byte {}, in its checksum", position + rest.len() as u64);
        };
        self.input.consume(size_of::<u64>());
        // Redis writes 0 with `rdbchecksum no`.
        let is_right = stored == 0 || stored == self.checksum.clone().finalize();
        ensure!(is_right, "the checksum at byte {position} is wrong, so something before it is damaged");
        Ok(())
    }
}

/// Gives a member of a collection its expiry. Returns `false` if the value cannot have that. KeyDB keeps the expiry of a
/// member that was removed, and such an expiry is ignored.
fn expire_member(value: &mut Value, name: Bytes, at: UnixMillis) -> bool {
    match value {
        Value::Hash(hash) => {
            if let Some(field) = hash.get(&name, BEFORE_ALL) {
                hash.insert(name, Field { expires_at: Some(at), ..field }, BEFORE_ALL);
            }
            true
        }
        Value::Set(set) => {
            if set.contains(&name) {
                set.insert_until(name, Some(at));
            }
            true
        }
        Value::SortedSet(set) => set.score(&name).is_none(),
        _ => true,
    }
}
