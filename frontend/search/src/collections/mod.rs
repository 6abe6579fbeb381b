//! Collections whose clones share their pages. A change copies only the page that it touches, and
//! only while a clone has it too.

mod name;
mod sorted;
mod table;

pub(crate) use tercet_vectors::PagedMap;

pub(crate) use self::name::Name;
pub(crate) use self::sorted::Sorted;
pub(crate) use self::table::Table;
