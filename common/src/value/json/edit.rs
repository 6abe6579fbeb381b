//! Builds and changes JSON documents. Callers must make sure that the locations exist, and that no document gets
//! deeper than [`super::DEPTH_MAX`].

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::super::elements::numbered;
use super::super::positions::{DISTANCE, MIDDLE, Window, gap};
use super::super::{Damaged, Edits};
use super::text::{Spans, put_child};
use super::{COUNTERS, Child, Counters, INLINE_BYTES_MAX, Json, Kind, Node, Split, TOP, Text, position_of};
use crate::pages::{Builder, Item, intact};

/// The place of a JSON value in the stored document: the element that holds it, and its range in that element's
/// data.
struct ValueSpan {
    element: Item,
    /// The offset in the element's data at which the element's own value begins, after the member's name if it has
    /// one.
    start: usize,
    /// The part of the data that is the value or its reference.
    range: Range<usize>,
}

impl ValueSpan {
    fn node(&self) -> Node {
        Node::decode(self.element.share(&self.element.data()[self.range.clone()]))
    }
}

/// Converts new JSON text to its stored form, by splitting each long array or object into one element for each
/// child.
struct Splitter {
    next_number: u64,
    /// Containers that have a number and no elements yet, in the order of their numbers.
    waiting: VecDeque<(Split, Text)>,
}

impl Splitter {
    fn new(next_number: u64) -> Self {
        Self { next_number, waiting: VecDeque::new() }
    }

    /// Returns a value as its parent stores it: the text itself, or a reference if it is a long container. Such a
    /// container is queued to be split.
    fn stored_form(&mut self, text: Text) -> Bytes {
        if text.0.len() <= INLINE_BYTES_MAX || !text.kind().is_container() {
            return text.0;
        }
        let split = Split { kind: text.kind(), number: self.next_number };
        self.next_number += 1;
        self.waiting.push_back((split, text));
        split.reference()
    }

    /// Splits the queued containers, and passes the name and data of each resulting element to `emit`, sorted by
    /// name. Returns the next free container number.
    fn finish(mut self, mut emit: impl FnMut(&[u8], &[u8])) -> u64 {
        let (mut data, mut index) = (Vec::new(), Vec::new());
        while let Some((split, text)) = self.waiting.pop_front() {
            for (Child { name, value }, position) in
                text.children().zip((MIDDLE..).step_by(DISTANCE as usize))
            {
                data.clear();
                put_child(&mut data, name.as_ref(), &self.stored_form(value));
                emit(&split.key(position), &data);
                index.extend(name.map(|name| (split, name, position)));
            }
        }
        index.sort_unstable_by(|a, b| (a.0.number, &a.1).cmp(&(b.0.number, &b.1)));
        for (split, name, position) in index {
            emit(&split.index_key(&name.0), &position.to_be_bytes());
        }
        self.next_number
    }
}

impl Json {
    pub fn new(text: Text) -> Self {
        let (text_len, mut splitter, mut elements) = (text.0.len(), Splitter::new(1), Builder::default());
        elements.push(&TOP.key(0), &splitter.stored_form(text));
        let next_number = splitter.finish(|name, data| elements.push(name, data));
        let mut json = Self { elements: elements.finish(), edits: Edits::default() };
        json.set_counters(Counters { text_len, next_number });
        json
    }

    /// Replaces the value at a location. No other value's location changes.
    pub fn replace(&mut self, location: &[u32], text: &Text) {
        let place = self.place(location);
        self.replace_at(place, text);
    }

    fn replace_at(&mut self, place: ValueSpan, text: &Text) {
        let mut counters = self.counters();
        counters.text_len = counters.text_len.saturating_sub(self.discard(place.node())) + text.0.len();
        let (ValueSpan { start, range, .. }, data) = (&place, place.element.data());
        let around = [&data[*start..range.start], &text.0, &data[range.end..]].concat();
        let value = self.store(Text(around.into()), &mut counters);
        self.write(place.element.key(), &[&data[..*start], &value].concat());
        self.set_counters(counters);
    }

    /// Replaces a range of the children of the container at a location. New members need names that
    /// the object does not have.
    pub fn splice(&mut self, location: &[u32], range: Range<usize>, new: &[Child]) {
        if range.is_empty() && new.is_empty() {
            return;
        }
        let place = self.place(location);
        let split = match place.node() {
            Node::Split(split) => split,
            Node::Text(text) => {
                let (before, after) = (text.children().take(range.start), text.children().skip(range.end));
                let children = before.chain(new.iter().cloned()).chain(after);
                return self.replace_at(place, &Text::container(text.kind(), children));
            }
        };
        self.record_reference(&place);
        let (mut counters, count) = (self.counters(), self.ranks(split).len());
        let (mut removed, mut added) = (self.remove_children(split, range.clone()), 0);
        for (index, Child { name, value }) in (range.start..).zip(new) {
            let mut data = Vec::new();
            put_child(&mut data, name.as_ref(), &self.store(value.clone(), &mut counters));
            self.insert_child(split, index, &data);
            added += name.as_ref().map_or(0, |name| name.0.len() + 1) + value.0.len();
        }
        // Account for the commas between the children.
        removed += count.saturating_sub(1);
        added += self.ranks(split).len().saturating_sub(1);
        counters.text_len = (counters.text_len + added).saturating_sub(removed);
        self.set_counters(counters);
    }

    /// Adds an unchanged element to the edits, to show that something below its reference changes. The root element is
    /// skipped, since every change lies below it.
    fn record_reference(&mut self, ValueSpan { element, .. }: &ValueSpan) {
        if *element.key() != *TOP.key(0) {
            self.edits.put(element.key(), element.data());
        }
    }

    /// Finds a value that is about to change, and records the references on the way.
    fn place(&mut self, location: &[u32]) -> ValueSpan {
        let whole = |split: Split, element: Item| {
            let start = split.value_start(element.data());
            ValueSpan { start, range: start..element.data().len(), element }
        };
        location.iter().fold(whole(TOP, self.root_element()), |place, index| {
            let index = *index as usize;
            let child = match place.node() {
                Node::Split(split) => {
                    self.record_reference(&place);
                    self.elements.at(self.ranks(split).start + index).map(|element| whole(split, element))
                }
                Node::Text(text) => Spans::of(text).nth(index).map(|span| {
                    let offset = place.range.start;
                    ValueSpan { range: offset + span.value.start..offset + span.value.end, ..place }
                }),
            };
            intact(child.ok_or(Damaged))
        })
    }

    fn write(&mut self, name: &[u8], data: &[u8]) {
        self.edits.put(name, data);
        self.elements.insert(name, data);
    }

    fn erase(&mut self, ranks: Range<usize>) {
        if let Some((first, last)) = self.elements.ends(ranks.clone()) {
            self.edits.remove_range(first.key(), last.key());
            self.elements.remove_range(ranks);
        }
    }

    fn set_counters(&mut self, Counters { text_len, next_number }: Counters) {
        let data = numbered(text_len as u64, &next_number.to_be_bytes());
        if next_number > 1 && self.elements.get(&COUNTERS).is_none_or(|old| *old.data() != *data) {
            self.write(&COUNTERS, &data);
        }
    }

    /// Writes the elements that a new value needs, and returns the value as its parent holds it.
    fn store(&mut self, text: Text, counters: &mut Counters) -> Bytes {
        let mut splitter = Splitter::new(counters.next_number);
        let value = splitter.stored_form(text);
        counters.next_number = splitter.finish(|name, data| self.write(name, data));
        value
    }

    /// Removes the elements below a value, and returns the length of its text.
    fn discard(&mut self, node: Node) -> usize {
        let mut waiting = match node {
            Node::Text(text) => return text.0.len(),
            Node::Split(split) => vec![split],
        };
        let mut len = 0;
        while let Some(split) = waiting.pop() {
            let ranks = self.ranks(split);
            // Brackets and commas.
            len += 2 + ranks.len().saturating_sub(1);
            for Child { name, value } in self.children(&Node::Split(split), 0) {
                len += name.map_or(0, |name| name.0.len() + 1);
                match value {
                    Node::Text(text) => len += text.0.len(),
                    Node::Split(nested) => waiting.push(nested),
                }
            }
            self.erase(ranks);
            self.erase(self.elements.ranks(&split.index_key(&[]), &split.index_key(&[u8::MAX])));
        }
        len
    }

    /// Removes a range of a split container's children, and returns the length of their text, without commas.
    fn remove_children(&mut self, split: Split, range: Range<usize>) -> usize {
        let (before, mut len) = (Self { elements: self.elements.clone(), edits: Edits::default() }, 0);
        let first = self.ranks(split).start;
        self.erase(first + range.start..first + range.end);
        for Child { name, value } in before.children(&Node::Split(split), range.start).take(range.len()) {
            if let Some(name) = name {
                let key = split.index_key(&name.0);
                self.edits.remove(&key);
                self.elements.remove(&key);
                len += name.0.len() + 1;
            }
            len += self.discard(value);
        }
        len
    }

    fn insert_child(&mut self, split: Split, index: usize, data: &[u8]) {
        let ranks = self.ranks(split);
        let rank = ranks.start + index;
        let position_at = |rank: usize| {
            self.elements.at(rank).filter(|_| ranks.contains(&rank)).map(|element| position_of(&element))
        };
        let (before, after) = (position_at(rank.wrapping_sub(1)), position_at(rank));
        let position = gap(before, after)
            .unwrap_or_else(|| self.spread(split, rank, before.or(after).unwrap_or(MIDDLE)));
        self.write_child(split, position, data);
    }

    /// Spreads the children around a position out, and returns a position that became free at `rank`.
    fn spread(&mut self, split: Split, rank: usize, near: u64) -> u64 {
        let window =
            Window::around(near, |first, last| self.elements.ranks(&split.key(first), &split.key(last)));
        let moved: Vec<_> = self.elements.range(window.ranks.clone()).collect();
        self.erase(window.ranks.clone());
        for (old, element) in window.ranks.clone().zip(moved) {
            self.write_child(split, window.position(old + usize::from(old >= rank)), element.data());
        }
        window.position(rank)
    }

    fn write_child(&mut self, split: Split, position: u64, data: &[u8]) {
        self.write(&split.key(position), data);
        if split.kind == Kind::Object {
            self.write(&split.index_key(&data[..split.value_start(data) - 1]), &position.to_be_bytes());
        }
    }
}
