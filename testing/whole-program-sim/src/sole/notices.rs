//! The notices that the processes leave in the database. Backups and copies have them too, so each names its origin, and
//! counts only there.

use tercet_common::home::Home;

#[derive(Clone, Default)]
pub(super) struct Notices {
    /// The latest holder's note, with the run of the server in which it was written.
    note: Option<(Home, u64, String)>,
    /// The cause of the latest loss of writes.
    loss: Option<(Home, String)>,
}

impl Notices {
    pub(super) fn publish(&mut self, home: Home, server: u64, note: String) {
        self.note = Some((home, server, note));
    }

    /// Returns the holder's note, if it was written in these tables and in this run of the server.
    pub(super) fn note(&self, home: Home, server: u64) -> Option<String> {
        let note = self.note.as_ref().filter(|(at, run, _)| (*at, *run) == (home, server));
        note.map(|(_, _, note)| note.clone())
    }

    pub(super) fn note_of_any_origin(&self) -> Option<String> {
        self.note.as_ref().map(|(_, _, note)| note.clone())
    }

    pub(super) fn post_loss(&mut self, home: Home, cause: String) {
        self.loss = Some((home, cause));
    }

    /// Returns the cause of the latest loss, if it was recorded in these tables.
    pub(super) fn loss(&self, home: Home) -> Option<String> {
        self.loss.as_ref().filter(|(at, _)| *at == home).map(|(_, cause)| cause.clone())
    }
}
