//! Writes an RDB file, in the oldest version that can hold its contents. SAVE, `tercet backup` and
//! `tercet export` use it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;

use crc::{Digest, Table};
use serde::{Deserialize, Serialize};
use tercet_commands::Entry;
use tercet_commands::rdb::Trailers;
use tercet_commands::rdb::file::{self, CHECKSUM, HEADER_BYTES};

type Checksum = Digest<'static, u64, Table<16>>;

/// A state of an unfinished file from which writing can be resumed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ResumePoint {
    len: u64,
    /// The checksum of all bytes between the file's header and the resume point.
    checksum: u64,
    version: u16,
}

pub struct Writer {
    out: BufWriter<File>,
    checksum: Checksum,
    version: u16,
    database: Option<u64>,
    /// The form in which [`Self::key`] writes streams.
    pub trailers: Trailers,
}

impl Writer {
    /// Begins a new RDB file in `file`, which must be open for reading as well as writing.
    pub fn new(file: File) -> io::Result<Self> {
        let checksum = CHECKSUM.checksum(&[]);
        Self::resume(file, ResumePoint { len: HEADER_BYTES as u64, checksum, version: file::VERSION_MIN })
    }

    /// Continues an unfinished file from a resume point. It drops what was written after that point, and fails if
    /// the rest does not match its checksum.
    pub fn resume(mut file: File, at: ResumePoint) -> io::Result<Self> {
        file.set_len(at.len)?;
        let checksum = checksum(&file, HEADER_BYTES as u64..at.len)?;
        if checksum.clone().finalize() != at.checksum {
            return Err(io::Error::other("the unfinished file is damaged"));
        }
        file.seek(SeekFrom::End(0))?;
        Ok(Self {
            out: BufWriter::new(file),
            checksum,
            version: at.version,
            database: None,
            trailers: Trailers::Guarded,
        })
    }

    pub fn library(&mut self, text: &[u8]) -> io::Result<()> {
        let mut item = Vec::new();
        let version = file::push_library(&mut item, text);
        self.append(&item, version)
    }

    pub fn key(&mut self, database: u64, key: &[u8], entry: &Entry) -> io::Result<()> {
        let mut item = Vec::new();
        if self.database != Some(database) {
            file::push_select(&mut item, database);
        }
        let version = file::push_key_with(&mut item, key, entry, self.trailers);
        // Only here, because a damaged value interrupts its encoding.
        self.database = Some(database);
        self.append(&item, version)
    }

    /// Appends the frontend's record of a key's `Content-Type` to the file.
    pub fn media_type(&mut self, record: &[u8]) -> io::Result<()> {
        let mut item = Vec::new();
        file::push_media_type(&mut item, record);
        self.append(&item, file::VERSION_MIN)
    }

    /// Appends encoded items that need this version of RDB, and that select their own databases.
    pub fn items(&mut self, items: &[u8], version: u16) -> io::Result<()> {
        self.database = None;
        self.append(items, version)
    }

    fn append(&mut self, item: &[u8], version: u16) -> io::Result<()> {
        self.version = self.version.max(version);
        self.checksum.update(item);
        self.out.write_all(item)
    }

    /// Makes everything written so far durable, and returns the point from which [`Self::resume`] can continue.
    pub fn resume_point(&mut self) -> io::Result<ResumePoint> {
        self.out.flush()?;
        self.out.get_ref().sync_data()?;
        let len = self.out.stream_position()?;
        Ok(ResumePoint { len, checksum: self.checksum.clone().finalize(), version: self.version })
    }

    /// Completes the file with its end marker, header and checksum, and makes it durable. The header is written
    /// last, so nobody takes an unfinished file for an RDB file.
    pub fn finish(mut self) -> io::Result<()> {
        self.out.write_all(&[file::END])?;
        let mut out = self.out.into_inner()?;
        let len = out.stream_position()?;
        out.write_all_at(file::header(self.version).as_bytes(), 0)?;
        out.write_all_at(&checksum(&out, 0..len)?.finalize().to_le_bytes(), len)?;
        out.sync_all()
    }
}

pub fn checksum(file: &File, range: Range<u64>) -> io::Result<Checksum> {
    let mut checksum = CHECKSUM.digest();
    for_each_chunk(file, range, |chunk| checksum.update(chunk))?;
    Ok(checksum)
}

pub fn for_each_chunk(mut file: &File, range: Range<u64>, mut take: impl FnMut(&[u8])) -> io::Result<()> {
    file.seek(SeekFrom::Start(range.start))?;
    let mut input = BufReader::with_capacity(1 << 20, file.take(range.end.saturating_sub(range.start)));
    while !input.fill_buf()?.is_empty() {
        take(input.buffer());
        input.consume(input.buffer().len());
    }
    Ok(())
}
