//! Generated documents of a tag, a number and 20 words, and the same queries for Tercet and PostgreSQL.
//!
//! The documents form groups of ten, spread over the keys. A group shares its tag, a range of
//! numbers and a rare word. A second word is in every hundredth group. The rest follow Zipf's law.

use rand::RngExt;
use rand::rngs::SmallRng;
use serde::Serialize;
use tercet_harness::resp::{append, decimal};

/// The number of documents in a group, which is also the number in a search's reply.
pub(crate) const GROUP: u64 = 10;
/// The approximate size of a document's values, in bytes.
pub(crate) const DOCUMENT_BYTES: usize = 120;
pub(crate) const INDEX: &str = "documents";
pub(crate) const DEFINITION: &str = "PREFIX 1 doc: SCHEMA tag TAG number NUMERIC body TEXT";
const COMMON_WORDS: u64 = 100;
const RANDOM_WORDS: usize = 18;
const VOCABULARY: f32 = 50_000.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Operation {
    /// Stores a document in its own group.
    Store,
    /// Moves a document to a random group, so that all its fields change.
    Replace,
    /// Stores a string of a document's size, for `Mget`.
    Set,
    Mget,
    Tag,
    Range,
    /// The rare and the common word of a group.
    Words,
    /// A common word alone: the best ten of one document in a hundred.
    Ranked,
}

pub(crate) struct Document {
    pub(crate) key: String,
    pub(crate) tag: String,
    pub(crate) number: u64,
    pub(crate) body: Vec<u8>,
}

impl Document {
    /// Generates document `id` out of `count`, which must be a multiple of [`GROUP`].
    pub(crate) fn new(id: u64, count: u64, rng: &mut SmallRng) -> Self {
        let groups = count / GROUP;
        let (group, member) = (id % groups, id / groups);
        let mut body = words(group).into_bytes();
        for _ in 0..RANDOM_WORDS {
            body.extend_from_slice(b" w");
            decimal(&mut body, VOCABULARY.powf(rng.random()) as u64);
        }
        Self { key: key(id), tag: format!("t{group}"), number: group * GROUP + member, body }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let (key, tag, number) = (self.key.as_bytes(), self.tag.as_bytes(), self.number.to_string());
        append::<&[u8]>(out, &[b"HSET", key, b"tag", tag, b"number", number.as_bytes(), b"body", &self.body]);
    }
}

fn key(id: u64) -> String {
    format!("doc:{id}")
}

fn words(group: u64) -> String {
    format!("g{group} c{}", group % COMMON_WORDS)
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Store | Self::Replace => "HSET",
            Self::Set => "SET",
            Self::Mget => "MGET",
            Self::Tag => "tag",
            Self::Range => "range",
            Self::Words => "words",
            Self::Ranked => "ranked",
        }
    }

    /// Appends the command for one of `count` documents, or for its group.
    pub(crate) fn encode(self, out: &mut Vec<u8>, id: u64, count: u64, rng: &mut SmallRng) {
        let groups = count / GROUP;
        let group = id % groups;
        let mut search = |query: String| append(out, &["FT.SEARCH", INDEX, &query]);
        match self {
            Self::Store => Document::new(id, count, rng).encode(out),
            Self::Replace => {
                Document { key: key(id), ..Document::new(rng.random_range(0..count), count, rng) }.encode(out)
            }
            Self::Set => append(out, &["SET", &format!("string:{id}"), &"x".repeat(DOCUMENT_BYTES)]),
            Self::Mget => {
                let keys = (0..GROUP).map(|member| format!("string:{}", member * groups + group));
                append(out, &Vec::from_iter(std::iter::once("MGET".to_owned()).chain(keys)));
            }
            Self::Tag => search(format!("@tag:{{t{group}}}")),
            Self::Range => search(format!("@number:[{} ({}]", group * GROUP, (group + 1) * GROUP)),
            Self::Words => search(words(group)),
            Self::Ranked => search(format!("c{}", group % COMMON_WORDS)),
        }
    }

    /// The query in SQL, for the group `:g`. Words are ranked, as FT.SEARCH ranks them.
    pub(crate) fn sql(self) -> Option<String> {
        let common = format!("' c' || :g % {COMMON_WORDS}");
        let ranked = |text: &str| {
            format!(
                ", plainto_tsquery('english', {text}) query WHERE words @@ query ORDER BY ts_rank(words, query) DESC"
            )
        };
        let condition = match self {
            Self::Tag => "WHERE tags @> ARRAY['t' || :g]".to_owned(),
            Self::Range => format!("WHERE number >= :g * {GROUP} AND number < (:g + 1) * {GROUP}"),
            Self::Words => ranked(&format!("'g' || :g || {common}")),
            Self::Ranked => ranked(&common),
            Self::Store | Self::Replace | Self::Set | Self::Mget => return None,
        };
        Some(format!("SELECT key, tags, number, body FROM documents {condition} LIMIT {GROUP}"))
    }

    /// Returns the pgbench script that runs this query for a random group, or `None` if the operation has no SQL form.
    pub(crate) fn script(self) -> Option<String> {
        Some(format!("\\set g random(0, :keys / {GROUP} - 1)\n{};\n", self.sql()?))
    }
}
