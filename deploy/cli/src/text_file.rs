//! Small text files that people may have edited: settings, secrets, manifests.

use std::fs::File;
use std::io;
use std::path::Path;

use tercet_common::text;

/// A larger file is assumed to be a mistake.
const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// Accepts every encoding that [`text::decode`] does.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(text::read(File::open(path)?, FILE_BYTES_MAX)?)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is neither UTF-8 nor UTF-16 text"))
}
