//! Which commands MONITOR shows, and what it hides of them.

use bytes::Bytes;
use tercet_commands::{Flag, Property, parse_i64};
use tercet_common::Database;
use tercet_messaging::inbox::Viewer;

use super::Session;
use super::command::table::Entry;
use super::gateway::Gateway;

pub(crate) const REDACTED: Bytes = Bytes::from_static(b"(redacted)");

/// Shows a command that is about to start. EXEC follows the commands that it runs.
pub(super) fn show(gateway: &Gateway, session: &Session, entry: &Entry, words: &[Bytes]) {
    let monitors = gateway.coordinator.hub().monitors();
    if !monitors.is_active() {
        return;
    }
    let queue = session.queue_of(entry).filter(|queue| !queue.is_broken);
    let queued =
        queue.iter().flat_map(|queue| &queue.commands).map(|queued| (queued.entry, &queued.words[..]));
    let peer = &session.client.peer;
    let origin = peer.unix_socket().map_or_else(|| peer.remote.clone(), |path| format!("unix:{path}"));
    let mut database = session.database();
    for (entry, words) in queued.chain([(entry, words)]).filter(|(entry, _)| !entry.has(Flag::Admin)) {
        if entry.is(Property::SelectsDatabase) {
            let number = parse_i64(&words[1]).and_then(|number| u16::try_from(number).ok());
            let number = number.filter(|number| *number < gateway.config.databases);
            database = number.and_then(Database::new).unwrap_or(database);
        }
        monitors.show(database, &origin, redacted(entry, words).as_deref().unwrap_or(words));
    }
}

/// Returns the words of another client's command as `viewer` is shown them. Any argument may name a key, so a user who
/// may not read all keys gets only the command's name.
pub(crate) fn shown_to(viewer: &Viewer, words: &[Bytes]) -> Vec<Bytes> {
    match words {
        [name, _, ..] if !viewer.sees_all() => vec![name.clone(), REDACTED],
        _ => words.to_vec(),
    }
}

/// Returns a command's words with its passwords hidden, for MONITOR and the slow log. Returns `None` if the
/// command never takes a password.
pub(super) fn redacted(entry: &Entry, words: &[Bytes]) -> Option<Vec<Bytes>> {
    let (markers, count) = entry.properties.iter().find_map(|property| match *property {
        Property::Secrets { after, count } => Some((after, count)),
        _ => None,
    })?;
    let is_marker = |word: &Bytes| markers.iter().any(|marker| word.eq_ignore_ascii_case(marker.as_bytes()));
    let is_secret = |at: usize| words[at.saturating_sub(count)..at].iter().any(is_marker);
    let shown = |at: usize| if is_secret(at) { REDACTED } else { words[at].clone() };
    Some((0..words.len()).map(shown).collect())
}
