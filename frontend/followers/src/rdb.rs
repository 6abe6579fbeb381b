//! An RDB file that is sent while it is made. Its length is not known in advance, so it is framed by a random mark:
//! `$EOF:<mark>\r\n<file><mark>`.

use bytes::Bytes;
use crc::{Digest, Table};
use tercet_commands::rdb::file;

pub struct MarkedFile {
    mark: String,
    checksum: Digest<'static, u64, Table<16>>,
}

impl MarkedFile {
    /// Also returns the first bytes to send, which hold these function libraries.
    pub fn begin<'a>(version: u16, libraries: impl IntoIterator<Item = &'a Bytes>) -> (Self, Vec<u8>) {
        let mark = format!("{:032x}{:08x}", rand::random::<u128>(), rand::random::<u32>());
        let (announcement, mut head) = (format!("$EOF:{mark}\r\n"), file::header(version).into_bytes());
        libraries.into_iter().for_each(|text| _ = file::push_library(&mut head, text));
        let mut this = Self { mark, checksum: file::CHECKSUM.digest() };
        let bytes = [announcement.into_bytes(), this.add(head)].concat();
        (this, bytes)
    }

    /// Returns the items, which are to be sent next.
    pub fn add(&mut self, items: Vec<u8>) -> Vec<u8> {
        self.checksum.update(&items);
        items
    }

    /// The last bytes to send.
    pub fn end(mut self) -> Vec<u8> {
        [&self.add(vec![file::END])[..], &self.checksum.finalize().to_le_bytes(), self.mark.as_bytes()]
            .concat()
    }
}
