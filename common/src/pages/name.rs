//! The rows that hold pages.
//!
//! ```text
//! key     {a hash tag of the owner's partition} ┆ the owner's key hash ┆ incarnation ┆ number
//! value   the owner's database ┆ the owner's key, behind its length ┆ content
//! ```

use std::sync::LazyLock;

use bytes::Bytes;

use crate::encoding::{Damaged, put_number, put_part, take_number, take_part};
use crate::{Database, Incarnation, Key, KeyHash, PARTITIONS, PartitionId, RowId};

const TAG_BYTES: usize = 6;

/// The hash tag that places a page in each partition, by partition index: the lowest tag of four hexadecimal digits
/// that maps to that partition.
static TAGS: LazyLock<Vec<Bytes>> = LazyLock::new(|| {
    let (mut tags, mut missing) = (vec![Bytes::new(); PARTITIONS.into()], PARTITIONS);
    let mut candidates =
        (0..=u16::MAX).flat_map(|number| Key::new(Database::PAGES, format!("{{{number:04x}}}")));
    while missing > 0 {
        let candidate = candidates.next().expect("every partition has such a tag");
        let tag = &mut tags[candidate.partition().index()];
        if tag.is_empty() {
            (*tag, missing) = (candidate.bytes(), missing - 1);
        }
    }
    tags
});

/// Returns a hash tag, with its braces, that places a hidden key in this partition.
pub(crate) fn hash_tag(partition: PartitionId) -> &'static [u8] {
    &TAGS[partition.index()]
}

/// Identifies a page among those of its key. An id is never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct PageId {
    /// The frontend that wrote the page.
    pub(super) incarnation: Incarnation,
    /// The page's number among those that its frontend incarnation wrote, counting from 1.
    pub(super) number: u64,
}

/// The parsed key of a page.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PageName {
    /// The row of the key that the page belongs to.
    pub owner: RowId,
    pub(super) id: PageId,
}

impl PageName {
    /// Parses the key of a page's row. Returns `None` if `key` is not the key of a page.
    pub fn parse(key: &Key) -> Option<Self> {
        let (hash, id) = key.as_bytes().get(TAG_BYTES..)?.split_first_chunk()?;
        let id = u128::from_be_bytes(id.try_into().ok()?);
        let id = PageId { incarnation: Incarnation((id >> 64) as u64), number: id as u64 };
        let owner = RowId { partition: key.partition(), hash: KeyHash(*hash) };
        (key.database() == Database::PAGES).then_some(Self { owner, id })
    }

    pub fn key(&self) -> Key {
        let (incarnation, number) = (self.id.incarnation.0.to_be_bytes(), self.id.number.to_be_bytes());
        let name = [hash_tag(self.owner.partition), &self.owner.hash.0, &incarnation, &number];
        Key::new(Database::PAGES, name.concat()).expect("a short name")
    }
}

pub(super) fn page(owner: &Key, content: &[u8]) -> Bytes {
    let mut page = Vec::with_capacity(owner.as_bytes().len() + content.len() + 6);
    put_number(&mut page, owner.database().get().into());
    put_part(&mut page, owner.as_bytes());
    page.extend_from_slice(content);
    page.into()
}

pub(super) fn content_of(mut page: &[u8]) -> Result<&[u8], Damaged> {
    take_number(&mut page)?;
    take_part(&mut page)?;
    Ok(page)
}

/// Decodes, from the stored value of a page, the key that the page belongs to.
pub fn owner_of(mut page: &[u8]) -> Result<Key, Damaged> {
    let database = take_number(&mut page)?.try_into().ok().and_then(Database::new).ok_or(Damaged)?;
    Key::new(database, Bytes::copy_from_slice(take_part(&mut page)?)).map_err(|_| Damaged)
}
