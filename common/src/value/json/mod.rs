//! JSON documents, in which reading or changing a value costs about as much as that value.
//!
//! A value of up to 1 KiB is kept as [text](Text). A larger array or object is **split**: it gets a
//! number, and each of its children is an element. Its parent holds a *reference* in its place. The
//! whole document is the only item of array 0.
//!
//! ```text
//! name                            data
//! 0                               length of the text ┆ next free number        once a container is split
//! container 0 ┆ position          { 0 ┆ 1                                      a reference: bracket, zero, number
//! container 1 ┆ position          "name":"Ada"
//! container 1 ┆ position          "orders":[ 0 ┆ 2
//! container 2 ┆ position          {"id":7,"items":["tea"]}
//! 2^63 + 1 ┆ "name"               position                                     the index of an object
//! ```
//!
//! Numbers and [positions](super::positions) have 8 bytes, big-endian. Text has no zero bytes.
//!
//! A container does not know its parent. So the edits of a change also put the references that lead
//! to it, unchanged, and a reader of the edits finds its path without a search.

mod edit;
mod parse;
#[cfg(test)]
mod tests;
mod text;

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use self::text::{BYTES_PER_WORK, string_len};
pub use self::text::{Child, Kind, Text};
use super::elements::{Buffer, Trees, Visitor, numbered, split_number};
use super::{Collection, Damaged, Edits, Splice, Touched};
use crate::encoding::{Record, net};
use crate::pages::{Item, Tree, intact, spend};

/// The most containers that may lie within each other, as in Redis.
pub const DEPTH_MAX: usize = 127;
/// The most bytes of text of a container that is kept in one piece. A longer one is split. Unit tests use a low limit,
/// to split nearly all.
const INLINE_BYTES_MAX: usize = if cfg!(test) { 24 } else { 1024 };
/// The most bytes of text that a document may yield. It is above any limit that can be set for a value, and bounds the
/// text of a damaged document.
const TEXT_BYTES_MAX: usize = 1 << 30;

const COUNTERS: [u8; 8] = [0; 8];
/// The flag that is added to an object's container number to name the elements of its index, which maps member
/// names to positions.
const INDEX: u64 = 1 << 63;
/// The outermost array, number 0, whose only item is the whole document.
const TOP: Split = Split { kind: Kind::Array, number: 0 };

/// A JSON document, stored as elements so that reading or changing a part costs about as much as that part. Two
/// documents are equal if their texts are.
#[derive(Clone, Debug)]
pub struct Json {
    elements: Tree,
    edits: Edits,
}

/// A handle to a value in a JSON document. It is valid until the document changes.
#[derive(Clone, PartialEq, Debug)]
pub enum Node {
    Text(Text),
    Split(Split),
}

/// A handle to a long array or object that is stored with one element for each child. It stays the same when the
/// children change.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Split {
    kind: Kind,
    number: u64,
}

struct Counters {
    text_len: usize,
    next_number: u64,
}

impl Node {
    fn decode(data: Bytes) -> Self {
        let [bracket, 0, number @ ..] = &data[..] else { return Self::Text(Text(data)) };
        let kind = if *bracket == b'{' { Kind::Object } else { Kind::Array };
        Self::Split(Split { kind, number: u64::from_be_bytes(intact(number.try_into())) })
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Text(text) => text.kind(),
            Self::Split(split) => split.kind,
        }
    }

    /// Returns the text of a scalar value, or `None` for an array or an object.
    pub fn scalar(&self) -> Option<&Text> {
        match self {
            Self::Text(text) if !text.kind().is_container() => Some(text),
            _ => None,
        }
    }
}

impl Split {
    fn key(self, position: u64) -> Buffer {
        numbered(self.number, &position.to_be_bytes())
    }

    fn index_key(self, name: &[u8]) -> Buffer {
        numbered(INDEX | self.number, name)
    }

    fn reference(self) -> Bytes {
        [&[self.kind.brackets()[0], 0], &self.number.to_be_bytes()[..]].concat().into()
    }

    /// Returns the offset at which the value begins in the stored data of one of this container's children. In an
    /// object, the name and a colon come first.
    fn value_start(self, data: &[u8]) -> usize {
        if self.kind == Kind::Object { (string_len(data) + 1).min(data.len()) } else { 0 }
    }

    fn child(self, element: Item) -> Child<Node> {
        let mut data = element.into_data();
        let start = self.value_start(&data);
        let name = start.checked_sub(1).map(|colon| Text(data.split_to(start).slice(..colon)));
        Child { name, value: Node::decode(data) }
    }
}

fn position_of(element: &Item) -> u64 {
    split_number(split_number(element.key()).1).0
}

fn inline_child(child: Child) -> Child<Node> {
    Child { name: child.name, value: Node::Text(child.value) }
}

impl Json {
    pub fn root(&self) -> Node {
        Node::decode(self.root_element().into_data())
    }

    fn root_element(&self) -> Item {
        intact(self.elements.get(&TOP.key(0)).ok_or(Damaged))
    }

    /// The length of the whole document's text.
    pub fn text_len(&self) -> usize {
        self.counters().text_len
    }

    fn counters(&self) -> Counters {
        let Some(counters) = self.elements.get(&COUNTERS) else {
            return Counters { text_len: self.root_element().data().len(), next_number: 1 };
        };
        let (text_len, rest) = split_number(counters.data());
        Counters {
            text_len: text_len.min(TEXT_BYTES_MAX as u64) as usize,
            next_number: split_number(rest).0 % INDEX,
        }
    }

    /// The ranks of a container's children among the elements.
    fn ranks(&self, split: Split) -> Range<usize> {
        self.elements.ranks(&split.key(0), &split.key(u64::MAX))
    }

    /// The number of items or members; 0 for a scalar.
    pub fn len(&self, node: &Node) -> usize {
        match node {
            Node::Text(text) => text.children().count(),
            Node::Split(split) => self.ranks(*split).len(),
        }
    }

    /// The items or members in order, skipping the first `from`.
    pub fn children(&self, node: &Node, from: usize) -> Box<dyn Iterator<Item = Child<Node>> + '_> {
        match *node {
            Node::Text(ref text) => Box::new(text.children().skip(from).map(inline_child)),
            Node::Split(split) => {
                let ranks = self.ranks(split);
                let elements = self.elements.range(ranks.start.saturating_add(from)..ranks.end);
                Box::new(elements.map(move |element| split.child(element)))
            }
        }
    }

    pub fn child(&self, node: &Node, index: usize) -> Option<Node> {
        self.children(node, index).next().map(|child| child.value)
    }

    /// Looks up an object's member by name, and returns its index among the members with its value. Returns `None` if
    /// there is no such member, or `node` is not an object.
    pub fn member(&self, node: &Node, name: &Text) -> Option<(usize, Node)> {
        match node {
            _ if node.kind() != Kind::Object => None,
            Node::Text(text) => {
                let found = text.children().enumerate().find(|(_, child)| child.name.as_ref() == Some(name));
                found.map(|(index, child)| (index, Node::Text(child.value)))
            }
            Node::Split(split) => {
                let position = split_number(self.elements.get(&split.index_key(&name.0))?.data()).0;
                let (rank, element) = self.elements.search(&split.key(position));
                let value = split.child(intact(element.ok_or(Damaged))).value;
                Some((rank.saturating_sub(self.elements.search(&split.key(0)).0), value))
            }
        }
    }

    /// The value at a *location*: the index of a child for each level below the root.
    pub fn at(&self, location: &[u32]) -> Option<Node> {
        location.iter().try_fold(self.root(), |node, index| self.child(&node, *index as usize))
    }

    /// Returns the runs of children in which the container `split`, or anything below it, may differ from the
    /// earlier version `before`, given the edits between the two.
    pub fn splices_since(&self, before: &Self, split: Split, touched: &Touched<'_>) -> Vec<Splice> {
        touched.splices(&before.elements, &self.elements, &split.number.to_be_bytes())
    }

    pub fn to_text(&self) -> Text {
        self.text(&self.root())
    }

    pub fn text(&self, node: &Node) -> Text {
        let split = match node {
            Node::Text(text) => return text.clone(),
            Node::Split(split) => *split,
        };
        let (mut out, len_max) = (vec![split.kind.brackets()[0]], self.text_len());
        // The containers that have been begun, each with the ranks of its remaining children.
        let mut open = vec![(split, self.ranks(split))];
        while let Some((split, ranks)) = open.last_mut() {
            let mut nested = None;
            let stop = self.elements.find(ranks.clone(), |_, data| {
                spend(data.len() / BYTES_PER_WORK);
                let start = data.len().saturating_sub(10);
                if matches!(data[start..], [_, 0, ..]) {
                    nested = Some(Node::decode(Bytes::copy_from_slice(&data[start..])));
                    out.extend_from_slice(&data[..=start]);
                } else {
                    out.extend_from_slice(data);
                    out.push(b',');
                }
                nested.is_some()
            });
            if let (Some((rank, _)), Some(Node::Split(nested))) = (stop, nested) {
                ranks.start = rank + 1;
                open.push((nested, self.ranks(nested)));
            } else {
                out.pop_if(|last| *last == b',');
                out.extend([split.kind.brackets()[1], b',']);
                open.pop();
            }
            // Only the references of a damaged document can form a cycle.
            intact((out.len() <= len_max + 1 && open.len() <= DEPTH_MAX).ok_or(Damaged));
        }
        out.pop();
        Text(out.into())
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        self.to_text() == other.to_text()
    }
}

impl Collection for Json {
    fn replay(records: Vec<Record<'_>>) -> Result<Self, Damaged> {
        let elements: Tree = net(records).collect();
        elements.get(&TOP.key(0)).ok_or(Damaged)?;
        Ok(Self { elements, edits: Edits::default() })
    }

    fn from_root(_: &[u8], trees: Vec<Tree>) -> Result<Self, Damaged> {
        let [elements] = trees.try_into().map_err(|_| Damaged)?;
        Ok(Self { elements, edits: Edits::default() })
    }

    fn trees(&self) -> Trees<'_> {
        SmallVec::from([&self.elements])
    }

    fn visit(&self, from: usize, visitor: Visitor<'_>) {
        self.elements.find(from..usize::MAX, visitor);
    }

    fn stored_len(&self) -> usize {
        self.elements.bytes()
    }

    fn put(&mut self, name: &[u8], data: &[u8]) -> Result<(), Damaged> {
        self.elements.insert(name, data);
        Ok(())
    }

    fn drop(&mut self, name: &[u8]) {
        self.elements.remove(name);
    }

    fn drop_range(&mut self, first: &[u8], last: &[u8]) -> Result<(), Damaged> {
        self.elements.remove_range(self.elements.ranks(first, last));
        Ok(())
    }

    fn edits(&mut self) -> &mut Edits {
        &mut self.edits
    }
}
