//! Reads an RDB file. Memory grows with the largest value, not with the file.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use tercet_commands::rdb::RestoreError;
use tercet_commands::rdb::file::{self, FileError, HEADER_BYTES, Item};

use super::rdb_writer::checksum;
use super::{Record, VALUE_BYTES_MAX};

const READ_BYTES: usize = 1024 * 1024;
/// The end marker and the checksum.
const TRAILER_BYTES: usize = 9;

#[derive(Debug)]
pub(super) enum Entry {
    Record(Box<Record>),
    Library(Bytes),
    MediaType(Bytes),
    ModuleKey { database: u64, key: Bytes },
}

pub(super) struct Reader {
    file: File,
    version: u16,
    buffer: Vec<u8>,
    consumed: usize,
    database: u64,
    /// Where in the file the next entry starts.
    pub(super) position: u64,
    pub(super) len: u64,
}

impl Reader {
    /// Verifies the checksum first, so that nothing is taken from a damaged file.
    pub(super) fn open(path: &Path) -> anyhow::Result<Self> {
        let opened = File::open(path).map_err(anyhow::Error::from).and_then(Self::new);
        opened.with_context(|| format!("reading {}", path.display()))
    }

    fn new(mut file: File) -> anyhow::Result<Self> {
        let len = file.metadata()?.len();
        ensure!(len >= (HEADER_BYTES + TRAILER_BYTES) as u64, "it is too short for an RDB file");
        let (mut header, mut trailer) = ([0; HEADER_BYTES], [0; TRAILER_BYTES]);
        file.read_exact_at(&mut header, 0)?;
        file.read_exact_at(&mut trailer, len - TRAILER_BYTES as u64)?;
        let version = file::version(&header).context("it is not an RDB file of Redis or Valkey")?;
        let [end, stored @ ..] = trailer;
        ensure!(end == file::END, "its end is missing");
        let checked = 0..len - stored.len() as u64;
        let stored = u64::from_le_bytes(stored);
        // Redis writes 0 with `rdbchecksum no`.
        ensure!(stored == 0 || stored == checksum(&file, checked)?.finalize(), "its checksum is wrong");
        let position = file.seek(SeekFrom::Start(HEADER_BYTES as u64))?;
        Ok(Self { file, version, buffer: Vec::new(), consumed: 0, database: 0, position, len })
    }

    /// `None` at the end of the file.
    pub(super) fn entry(&mut self) -> anyhow::Result<Option<Entry>> {
        let mut expires_at = None;
        loop {
            let (database, position) = (self.database, self.position);
            match self.item().with_context(|| format!("reading the item at byte {position}"))? {
                Item::Hint => {}
                Item::Select(database) => self.database = database,
                Item::Expiry(at) => expires_at = Some(at),
                Item::Key(key, value) => {
                    return Ok(Some(Entry::Record(Box::new(Record { database, key, value, expires_at }))));
                }
                Item::ModuleKey(key) => return Ok(Some(Entry::ModuleKey { database, key })),
                Item::Library(text) => return Ok(Some(Entry::Library(text))),
                Item::MediaType(record) => return Ok(Some(Entry::MediaType(record))),
                Item::End => {
                    ensure!(
                        position + TRAILER_BYTES as u64 == self.len,
                        "a stray end marker at byte {position}"
                    );
                    return Ok(None);
                }
            }
        }
    }

    fn item(&mut self) -> anyhow::Result<Item> {
        loop {
            match file::read_item(&self.buffer[self.consumed..], self.version, VALUE_BYTES_MAX) {
                Ok((item, len)) => {
                    self.consumed += len;
                    self.position += len as u64;
                    return Ok(item);
                }
                Err(FileError::Value(RestoreError::Format)) if self.read_more()? => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// An item does not state its length, so it is parsed again with more input. The input
    /// doubles each time, which keeps the total cost linear.
    fn read_more(&mut self) -> std::io::Result<bool> {
        self.buffer.drain(..self.consumed);
        self.consumed = 0;
        let more = self.buffer.len().max(READ_BYTES).min(VALUE_BYTES_MAX - self.buffer.len());
        Ok((&self.file).take(more as u64).read_to_end(&mut self.buffer)? > 0)
    }
}
