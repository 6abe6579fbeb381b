//! Roots, pages and logged edits: a valid value of each type with some of its bytes changed.
//! Reading, editing, writing and sweeping it may report damage, and do nothing worse.
//!
//! Input: the type, the number of changes, five bytes for each (page, offset, new byte), and edits.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use tercet_common::pages::{self, MemorySource, PageName, Pager, Sweep};
use tercet_common::value::json::{Child, Json, Kind, Text};
use tercet_common::value::{Bloom, Field, Hash, List, Open, Rope, Score, Stream, StreamEntry, StreamId};
use tercet_common::{DataType, Database, Incarnation, Key, UnixMillis, Value};

/// The length in bytes above which a string is not read. A sparse string may really be longer, but reading it would
/// only measure the allocator.
const READ_BYTES_MAX: usize = 1024 * 1024;

#[derive(Clone)]
struct Stored {
    data_type: DataType,
    root: Bytes,
    pages: BTreeMap<Key, Bytes>,
}

fn key() -> Key {
    Key::new(Database::ZERO, "k").expect("a short key")
}

static VALUES: LazyLock<[Stored; 8]> = LazyLock::new(|| {
    // Names that do not fit a root give the trees an index page.
    let names = || (1..=6_u8).map(|n| Bytes::from(vec![n; 17_000])).chain((7..40).map(|n| vec![n].into()));
    let (mut hash, mut list, mut stream) = (Hash::default(), List::default(), Stream::default());
    for (name, ms) in names().zip(1..) {
        hash.insert(
            name.clone(),
            Field { value: "v".into(), expires_at: Some(UnixMillis(9)) },
            UnixMillis(0),
        );
        list.insert(0, name.clone());
        stream.add(StreamEntry::new(StreamId { ms, seq: 0 }, &["f".into(), name.clone()]));
        stream.create_group(name, StreamId::MIN, None);
    }
    let sorted = Value::SortedSet(names().map(|name| (name, Score::default())).collect());
    let member = |name: Bytes| {
        let name = Text::from_string(&"n".repeat(name.len() + usize::from(name[0])));
        Child {
            name: Some(name.clone()),
            value: Text::container(Kind::Array, [Child { name: None, value: name }]),
        }
    };
    let mut bloom = Bloom::new(0.01, 1_000_000, 2).expect("a valid size");
    (0..200).for_each(|item| _ = bloom.insert(&[item]));
    let rope = Value::Rope(Rope::from(&[1; 20_000][..]));
    [
        Value::Hash(hash),
        Value::List(list),
        Value::Stream(stream.into()),
        Value::Set(names().collect()),
        sorted,
        rope,
        Value::Json(Json::new(Text::container(Kind::Object, names().map(member)))),
        Value::Bloom(bloom),
    ]
    .map(store)
});

fn store(value: Value) -> Stored {
    let (pager, mut pages) = (Pager::new(Incarnation(1), 0, Arc::<MemorySource>::default()), BTreeMap::new());
    let write =
        Open::made(value).write_pages(&pager, &key(), |name, page| pages.insert(name, page).is_none());
    let (data_type, root) =
        write.finish().ok().and_then(|open| open.root(&key())).expect("it was just written");
    Stored { data_type, root, pages }
}

pub(super) fn fuzz(input: &[u8]) {
    let [kind, changes, rest @ ..] = input else { return };
    let Stored { data_type, mut root, mut pages } = VALUES[usize::from(*kind) % VALUES.len()].clone();
    let (changes, edits) = rest.split_at(rest.len().min(usize::from(changes % 16) * 5));
    for [nth, high, middle, low, byte] in changes.as_chunks().0 {
        let page = pages.values_mut().nth(usize::from(nth % 16)).unwrap_or(&mut root);
        let (mut changed, offset) = (page.to_vec(), i32::from_be_bytes([*high, *middle, *low, 0]) >> 8);
        changed[offset.rem_euclid(page.len() as i32) as usize] = *byte;
        *page = changed.into();
    }
    let listed: Vec<_> = pages.keys().filter_map(PageName::parse).collect();
    pages.values().for_each(|page| drop(pages::owner_of(page)));
    let pager = Pager::new(Incarnation(2), usize::MAX, Arc::new(MemorySource(pages.into())));
    let Ok(open) = Open::from_root(&pager, &key(), data_type, &root) else { return };
    let _ = Sweep::begin(&pager, &key(), listed).garbage();
    let _ = pages::blocking(|| {
        let edited = open.edited(edits).ok()?;
        drop(edited.write_pages(&pager, &key(), |_, _| true));
        (edited.stored_len() <= READ_BYTES_MAX).then(|| tercet_commands::rdb::dump(edited.value()))
    });
}

/// Runs the fuzz target on inputs that change bytes near the ends of pages and roots, where lengths, counts and page
/// numbers lie.
#[test]
fn corrupted_pages_and_roots_cause_no_panic() {
    let mut random = tercet_commands::Random::new(1);
    for _ in 0..500 {
        let [_, high, middle, low] = (random.below(80) as i32 - 40).to_be_bytes();
        let byte = [0, 1, 2, 0x7f, 0x80, 0xff][random.below(6)];
        let mut input =
            vec![random.below(VALUES.len()) as u8, 1, random.below(16) as u8, high, middle, low, byte];
        input.extend(
            [&b""[..], b"\x01\x08\x00", b"\x08\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\0"][random.below(3)],
        );
        fuzz(&input);
    }
}
