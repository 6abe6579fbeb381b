//! Hides the arguments that other clients must not see: passwords, and the keys and values of other users.

use bytes::Bytes;
use tercet_commands::Property;
use tercet_messaging::inbox::Viewer;

use crate::Entry;

pub const REDACTED: Bytes = Bytes::from_static(b"(redacted)");

/// Returns the words of another client's command as `viewer` is shown them. Any argument may name a key, so a user who
/// may not read all keys gets only the command's name.
pub fn shown_to(viewer: &Viewer, words: &[Bytes]) -> Vec<Bytes> {
    match words {
        [name, _, ..] if !viewer.sees_all() => vec![name.clone(), REDACTED],
        _ => words.to_vec(),
    }
}

/// Returns a command's words with its passwords hidden, for MONITOR and the slow log. Returns `None` if the
/// command never takes a password.
#[inline]
pub fn redacted(entry: &Entry, words: &[Bytes]) -> Option<Vec<Bytes>> {
    let (markers, count) = entry.properties.iter().find_map(|property| match *property {
        Property::Secrets { after, count } => Some((after, count)),
        _ => None,
    })?;
    let is_marker = |word: &Bytes| markers.iter().any(|marker| word.eq_ignore_ascii_case(marker.as_bytes()));
    let is_secret = |at: usize| words[at.saturating_sub(count)..at].iter().any(is_marker);
    let shown = |at: usize| if is_secret(at) { REDACTED } else { words[at].clone() };
    Some((0..words.len()).map(shown).collect())
}
