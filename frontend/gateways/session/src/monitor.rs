//! Which commands MONITOR shows.

use bytes::Bytes;
use tercet_commands::{Flag, Property, parse_i64};
use tercet_common::Database;
use tercet_table::{Entry, redacted};

use super::gateway::Gateway;
use super::state::Session;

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
