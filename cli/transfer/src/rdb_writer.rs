//! Writes the contents of a snapshot as an RDB file.

use std::io;

pub(super) use tercet_session::rdb_writer::{ResumePoint, Writer, for_each_chunk};

use super::Record;
use super::snapshot::Sink;

impl Sink for Writer {
    fn record(&mut self, record: &Record) -> io::Result<()> {
        self.key(record.database, &record.key, &record.to_entry())
    }

    fn media_type(&mut self, record: &[u8]) -> io::Result<()> {
        Self::media_type(self, record)
    }
}
