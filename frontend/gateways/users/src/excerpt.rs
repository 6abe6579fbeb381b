//! Cuts some users out of the [stored text](super::format), and puts them back.
//!
//! Parsing and printing a user's rules takes a hundred times as long as copying them. So a change decodes only an
//! *excerpt*: a valid text with the same header, and with just the users that it needs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

const USER: &[u8] = b"\nuser ";

pub(crate) type Names = BTreeSet<Bytes>;

/// A stored text, divided without being checked.
pub(crate) struct Sections<'a> {
    /// The lines before the first user.
    header: &'a [u8],
    /// The lines of each user by its name, each with the line break before it.
    users: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Sections<'a> {
    pub(crate) fn of(text: &'a [u8]) -> Self {
        let starts = Vec::from_iter(memchr::memmem::find_iter(text, USER).chain([text.len()]));
        let user = |ends: &[usize]| {
            let lines = &text[ends[0]..ends[1]];
            (lines[USER.len()..].split(|byte| matches!(byte, b' ' | b'\n')).next().unwrap_or_default(), lines)
        };
        Self { header: &text[..starts[0]], users: starts.windows(2).map(user).collect() }
    }

    pub(crate) fn len(&self) -> usize {
        self.users.len()
    }

    /// Returns the names of the users that differ between the two texts, or that only one has.
    pub(crate) fn differences(&self, other: &Self) -> Names {
        let changed = self.users.iter().filter(|(name, lines)| other.users.get(*name) != Some(lines));
        let added = other.users.keys().filter(|name| !self.users.contains_key(*name));
        changed.map(|(name, _)| name).chain(added).map(|name| Bytes::copy_from_slice(name)).collect()
    }

    pub(crate) fn excerpt(&self, names: &Names) -> Vec<u8> {
        let users = names.iter().filter_map(|name| self.users.get(&name[..]).copied());
        Vec::from_iter([self.header].into_iter().chain(users)).concat()
    }

    /// Replaces the header and the users of these names by those of an excerpt.
    pub(crate) fn replace(&mut self, names: &Names, excerpt: &'a [u8]) {
        let Self { header, users } = Self::of(excerpt);
        self.header = header;
        names.iter().for_each(|name| _ = self.users.remove(&name[..]));
        self.users.extend(users);
    }

    pub(crate) fn to_text(&self) -> Bytes {
        Vec::from_iter([self.header].into_iter().chain(self.users.values().copied())).concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"users 1\nsetting x\nuser a on\nselector ~user\nuser ab off\nuser c on";

    fn names(names: &[&'static str]) -> Names {
        names.iter().map(|name| Bytes::from(*name)).collect()
    }

    #[test]
    fn an_excerpt_has_only_the_named_users_and_replaces_only_those() {
        let (mut sections, named) = (Sections::of(TEXT), names(&["a", "b", "c"]));
        assert_eq!(sections.to_text(), TEXT);
        assert_eq!(sections.excerpt(&named), b"users 1\nsetting x\nuser a on\nselector ~user\nuser c on");
        sections.replace(&named, b"users 1\nuser a on\nuser b off");
        assert_eq!(sections.to_text(), "users 1\nuser a on\nuser ab off\nuser b off");
        assert_eq!(sections.differences(&Sections::of(TEXT)), named);
    }

    #[test]
    fn a_damaged_text_is_divided_without_loss() {
        for text in ["", "\nuser ", "users 2\nuser \nuser a\nnew line"] {
            assert_eq!(Sections::of(text.as_bytes()).to_text(), text);
        }
    }
}
