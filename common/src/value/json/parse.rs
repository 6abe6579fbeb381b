//! Parses any JSON into canonical text, in one pass and without building a tree.

use std::fmt;
use std::io::Write;
use std::ops::Range;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::text::{BYTES_PER_WORK, Text};
use crate::pages::spend;

impl Text {
    /// Parses JSON into canonical text. If an object repeats a name, the last value is kept, in the place of the first.
    /// serde_json refuses to go deeper than [`super::DEPTH_MAX`], which bounds the recursion.
    pub fn parse(json: &str) -> Result<Self, serde_json::Error> {
        spend(2 * json.len() / BYTES_PER_WORK);
        let (mut input, mut out) = (serde_json::Deserializer::from_str(json), Vec::with_capacity(json.len()));
        Canonical(&mut out).deserialize(&mut input)?;
        input.end()?;
        Ok(Self(out.into()))
    }
}

pub(super) fn put_string(out: &mut Vec<u8>, value: &str) {
    serde_json::to_writer(out, value).expect("a vector takes all bytes");
}

/// Appends a float in the shortest digits that give the same number, with a fraction or an exponent: `1.0`, `1e21`.
pub(super) fn put_float(out: &mut Vec<u8>, value: f64) {
    let start = out.len();
    serde_json::to_writer(&mut *out, &value).expect("a vector takes all bytes");
    if let Some(plus) = out[start..].iter().position(|byte| *byte == b'+') {
        out.remove(start + plus);
    }
}

/// A serde visitor that appends the canonical text of the value that it visits to a buffer.
struct Canonical<'a>(&'a mut Vec<u8>);

impl Canonical<'_> {
    fn put<E>(self, scalar: impl fmt::Display) -> Result<(), E> {
        write!(self.0, "{scalar}").expect("a vector takes all bytes");
        Ok(())
    }

    /// Appends the bracket that ends an array or object, in place of the comma after its last child if it has any.
    fn close(self, bracket: u8) {
        self.0.pop_if(|last| *last == b',');
        self.0.push(bracket);
    }
}

impl<'de> DeserializeSeed<'de> for Canonical<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Canonical<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.put("null")
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.put(value)
    }

    fn visit_i64<E>(self, value: i64) -> Result<(), E> {
        self.put(value)
    }

    fn visit_u64<E>(self, value: u64) -> Result<(), E> {
        self.put(value)
    }

    fn visit_f64<E>(self, value: f64) -> Result<(), E> {
        put_float(self.0, value);
        Ok(())
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        put_string(self.0, value);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.0.push(b'[');
        while items.next_element_seed(Canonical(self.0))?.is_some() {
            self.0.push(b',');
        }
        self.close(b']');
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut input: A) -> Result<(), A::Error> {
        self.0.push(b'{');
        let (first, mut members) = (self.0.len(), Vec::new());
        let mut start = first;
        while input.next_key_seed(Canonical(self.0))?.is_some() {
            let name = start..self.0.len();
            self.0.push(b':');
            input.next_value_seed(Canonical(self.0))?;
            self.0.push(b',');
            start = self.0.len();
            members.push(Member { name, end: start });
        }
        merge_repeated_names(self.0, first, members);
        self.close(b'}');
        Ok(())
    }
}

/// The position of one object member, `"name":value,`, in the output buffer.
struct Member {
    name: Range<usize>,
    end: usize,
}

/// Rewrites an object's members so that each name occurs once, with its last value. `members` must describe all of
/// `out` from the offset `first` on.
fn merge_repeated_names(out: &mut Vec<u8>, first: usize, mut members: Vec<Member>) {
    let name = |member: &Member| &out[member.name.clone()];
    members.sort_by_key(name);
    let same_name = || members.chunk_by(|a, b| name(a) == name(b));
    if same_name().count() == members.len() {
        return;
    }
    let mut kept: Vec<_> = same_name().map(|all| (all[0].name.start, &all[all.len() - 1])).collect();
    kept.sort_unstable_by_key(|(place, _)| *place);
    let merged = kept.iter().map(|(_, last)| &out[last.name.start..last.end]).collect::<Vec<_>>().concat();
    out.truncate(first);
    out.extend(merged);
}
