//! What a [sole](crate::sole) worker needs of its database beyond a [`Store`]: the lock, and a look at the schema from
//! outside. PostgreSQL implements it, and so does the simulation.

use super::postgres::schema::ways_out_of;
use super::{Schema, Store, StoreFuture};
use crate::config::{Config, SchemaName};

/// The store of a sole worker. It opens once for each [appointment](Applicant::appoint).
pub trait SoleStore: Store {
    /// Names the database for people, without the password.
    fn name(&self) -> String;
    /// Returns the name of the schema that holds the store. A database without schemas has the default one.
    fn schema_name(&self) -> SchemaName {
        SchemaName::default()
    }
    /// Connects to the database, and checks that its server may be used.
    fn applicant(&self) -> StoreFuture<'_, Box<dyn Applicant + '_>>;
    /// Changes the limit on the schema's bytes for the next [`Store::open`]. A store without a limit gets none.
    fn set_bytes_max(&self, _bytes_max: u64) {}
    /// Adapts the worker's settings to this store.
    fn fit(&self, config: Config) -> Config;
    /// Returns the number of the journal's table, once the store has been opened.
    fn journal_table(&self) -> Option<u32>;
    /// Stores a text that applicants get from [`Applicant::try_lock`].
    fn publish<'a>(&'a self, note: &'a str) -> StoreFuture<'a, ()>;
    /// Records that the database has lost writes. The holder of the lock has that among its [`Store::symptoms`] for a
    /// while.
    fn post_loss<'a>(&'a self, cause: &'a str) -> StoreFuture<'a, ()>;
    /// Returns the error that has shown the database to be broken, if there was one.
    fn damage(&self) -> Option<String>;
}

/// The way in which a process enters its database. Applications use it to keep their environments apart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Login {
    /// The database's name and OID.
    pub database: String,
    /// The role, and the `search_path` that the connection string asks for.
    pub account: String,
    /// The schema in which an application with this login would keep its tables. Tercet makes no other use of it.
    pub schema: String,
}

/// A connection that waits for the database's lock. The lock lasts until the connection ends, which the database brings
/// about if the connection is silent for too long.
pub trait Applicant: Send + Sync {
    /// Returns the login of this connection. A database without roles and schemas has only one.
    fn login(&self) -> Login {
        Login::default()
    }
    /// Returns whether this connection has got the lock, and the latest holder's note.
    fn try_lock(&self) -> StoreFuture<'_, (bool, Option<String>)>;
    /// Looks at the schema, which another process may be using.
    fn schema(&self) -> StoreFuture<'_, Schema>;
    /// Tells an operator the ways out of a state of the schema that cannot be served.
    fn ways_out(&self) -> StoreFuture<'_, String> {
        Box::pin(async { Ok(ways_out_of(&SchemaName::default(), None)) })
    }
    /// Returns the latest holder's note, even if it is from another run of the server or from another database.
    fn last_note(&self) -> StoreFuture<'_, Option<String>>;
    /// Like [`SoleStore::post_loss`], whichever process holds the lock.
    fn post_loss<'a>(&'a self, cause: &'a str) -> StoreFuture<'a, ()>;
    /// Describes the holder of the lock, for the end of a sentence.
    fn holder(&self) -> StoreFuture<'_, Option<String>>;
    /// Keeps this connection for the next [`Store::open`]. It must hold the lock.
    fn appoint<'a>(self: Box<Self>) -> StoreFuture<'a, ()>
    where
        Self: 'a;
}
