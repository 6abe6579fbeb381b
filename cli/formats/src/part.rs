//! The files of a source. Each can be read several times, and is unpacked if gzip or Valkey has compressed it.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use flate2::read::MultiGzDecoder;
use lz4_flex::frame::FrameDecoder;
use tercet_commands::rdb::file::FileError;
use tercet_settings::text;

use crate::Input;
use crate::aof::manifest;

/// The header before the LZ4 frame of an RDB file that Valkey has compressed as a whole: a name, a version, the codec,
/// a reserved byte and the kind of content.
const VALKEY_LZ4_HEADER: &[u8] = b"VCS\x01\x01\x00\x01";
const DRAGONFLY_EXTENSION: &str = "dfs";
const MANIFEST_EXTENSION: &str = "manifest";
/// The size limit of an AOF manifest, in bytes. It is enough for about ten thousand files.
const MANIFEST_BYTES_MAX: u64 = 1024 * 1024;

trait Data: Read + Seek {}
impl<T: Read + Seek> Data for T {}

pub struct Part {
    name: String,
    data: Box<dyn Data>,
    /// The size of the stored file in bytes when it was opened. Reading stops there, because a running Redis may go on
    /// appending.
    pub(crate) len: u64,
    compression: Option<Compression>,
}

#[derive(Clone, Copy)]
enum Compression {
    Gzip,
    ValkeyLz4,
}

impl Compression {
    /// Tells the compression from the first bytes of a file. Fails for one that Tercet cannot unpack.
    fn of(start: &[u8]) -> io::Result<Option<Self>> {
        match start {
            [0x1f, 0x8b, ..] => Ok(Some(Self::Gzip)),
            VALKEY_LZ4_HEADER => Ok(Some(Self::ValkeyLz4)),
            [b'V', b'C', b'S', ..] => Err(io::Error::other(
                "Valkey has compressed it with something other than LZ4: set its rdbcompression to yes or lz4 and save \
                 again, or import from the running server",
            )),
            _ => Ok(None),
        }
    }
}

impl Part {
    /// Opens the files of a source in reading order. `path` is a single file, an `appendonlydir` or its manifest, or
    /// `-` for standard input.
    pub fn open_all(path: &Path) -> anyhow::Result<Vec<Self>> {
        let reading = |path: &Path| format!("reading {}", path.display());
        if path == "-" {
            let file = io::stdin().as_fd().try_clone_to_owned()?.into();
            return Ok(vec![Self::of_file("standard input", file).context("reading standard input")?]);
        }
        // Dragonfly spreads such a snapshot over several files, of which one would pass for an empty RDB file.
        if path.extension().is_some_and(|extension| extension == DRAGONFLY_EXTENSION) {
            return Err(FileError::Dragonfly).with_context(|| reading(path));
        }
        let paths = match manifest_at(path).with_context(|| reading(path))? {
            Some(manifest) => listed_in(&manifest).with_context(|| reading(&manifest))?,
            None => vec![path.to_owned()],
        };
        let open = |path: &Path| Self::of_file(&path.display().to_string(), File::open(path)?);
        paths.iter().map(|path| open(path).with_context(|| reading(path))).collect()
    }

    /// Makes a part from an open file. A pipe can be read only once, so it is first copied to a temporary file.
    fn of_file(name: &str, mut file: File) -> anyhow::Result<Self> {
        if file.metadata()?.is_file() && file.stream_position()? == 0 {
            return Ok(Self::new(name, file)?);
        }
        let copied = tempfile::tempfile().and_then(|mut copy| io::copy(&mut file, &mut copy).map(|_| copy));
        let copy = copied.with_context(|| format!("copying it to {}", std::env::temp_dir().display()))?;
        Ok(Self::new(name, copy)?)
    }

    pub fn new(name: &str, mut data: impl Read + Seek + 'static) -> io::Result<Self> {
        let len = data.seek(io::SeekFrom::End(0))?;
        let mut start = Vec::new();
        data.rewind()?;
        (&mut data).take(VALKEY_LZ4_HEADER.len() as u64).read_to_end(&mut start)?;
        Ok(Self { name: name.to_owned(), data: Box::new(data), len, compression: Compression::of(&start)? })
    }

    /// Returns the part's name for messages, with a note if it is compressed. Positions in those messages count unpacked
    /// bytes, and text as UTF-8.
    pub(crate) fn label(&self) -> String {
        if self.compression.is_some() { format!("{} (unpacked)", self.name) } else { self.name.clone() }
    }

    /// Reads from the start, and reports each number of stored bytes read to `progress`.
    pub(crate) fn input<'a>(
        &'a mut self,
        progress: &'a dyn Fn(u64),
    ) -> io::Result<Input<Box<dyn Read + 'a>>> {
        self.data.rewind()?;
        let mut stored = Reporting((&mut self.data).take(self.len), progress);
        Ok(Input::new(match self.compression {
            None => text::decode(stored)?,
            Some(Compression::Gzip) => text::decode(Unpacking(MultiGzDecoder::new(stored), "gzip"))?,
            Some(Compression::ValkeyLz4) => {
                stored.read_exact(&mut [0; VALKEY_LZ4_HEADER.len()])?;
                Box::new(Unpacking(FrameDecoder::new(stored), "LZ4"))
            }
        }))
    }
}

/// Returns the AOF manifest that `path` names or, as a directory, contains. Returns `None` for any other file.
fn manifest_at(path: &Path) -> anyhow::Result<Option<PathBuf>> {
    let is_manifest = |path: &Path| {
        // Redis writes a new manifest under a temporary name first.
        let is_temporary = path.file_name().is_some_and(|name| name.as_bytes().starts_with(b"temp-"));
        path.extension().is_some_and(|extension| extension == MANIFEST_EXTENSION) && !is_temporary
    };
    if !path.is_dir() {
        return Ok(is_manifest(path).then(|| path.to_owned()));
    }
    let mut manifests = path.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
    manifests.retain(|path| is_manifest(path));
    match manifests.len() {
        1 => Ok(manifests.pop()),
        0 if path.join("manifest.json").exists() => bail!("it is a backup: load it with `tercet restore`"),
        0 => bail!("the directory has no .manifest file: name Redis's appendonlydir, or a file"),
        _ => bail!("the directory has several .manifest files: name one of them"),
    }
}

fn listed_in(manifest: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let names = manifest::file_names(&text::read(File::open(manifest)?, MANIFEST_BYTES_MAX)?)?;
    Ok(names.iter().map(|name| manifest.with_file_name(OsStr::from_bytes(name))).collect())
}

struct Reporting<'a, R>(R, &'a dyn Fn(u64));

impl<R: Read> Read for Reporting<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).inspect(|len| self.1(*len as u64))
    }
}

/// A decoder and the name of its format. Its errors say that the compressed file is cut off or damaged.
struct Unpacking<R>(R, &'static str);

impl<R: Read> Read for Unpacking<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let Self(decoder, format) = self;
        decoder.read(out).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => io::Error::other(format!("the {format} file is cut off")),
            io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => {
                io::Error::other(format!("the {format} file is damaged: {error}"))
            }
            _ => error,
        })
    }
}
