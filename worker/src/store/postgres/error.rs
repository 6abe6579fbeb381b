//! Classifies the driver's errors for a worker.

use std::fmt::Display;
use std::io;

use tokio_postgres::Error;
use tokio_postgres::error::{DbError, Severity, SqlState};

use super::super::StoreError;

/// The SQLSTATE that [`super::pool`] raises on a new connection that finds the database taken over, or unfit for use.
pub(super) const REFUSED: &str = "TC001";

/// What has gone wrong, with the SQLSTATE if PostgreSQL has reported it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Cause {
    pub text: String,
    code: Option<SqlState>,
}

impl<Text: Into<String>> From<Text> for Cause {
    fn from(text: Text) -> Self {
        Self { text: text.into(), code: None }
    }
}

impl Cause {
    pub fn is_too_many_connections(&self) -> bool {
        self.code == Some(SqlState::TOO_MANY_CONNECTIONS)
    }
}

/// The start of the text of each [refused login](refused_login).
const LOGIN_REFUSED: &str = "cannot log in to the database";

/// Returns the error for a login that the server has refused, or that the worker has given up because the server lacks
/// a demanded protection.
pub(super) fn refused_login(reason: impl Display) -> StoreError {
    StoreError::Refused(format!("{LOGIN_REFUSED}: {reason}"))
}

/// Classifies a failure to log in. A driver error that is not about the network means a wrong setting.
pub(super) fn login_error(error: &Error) -> StoreError {
    let io_error = std::error::Error::source(error).and_then(|source| source.downcast_ref::<io::Error>());
    match (error.as_db_error(), io_error) {
        (Some(db), _) => from_db(db),
        (_, Some(forbidden)) if forbidden.kind() == io::ErrorKind::PermissionDenied => {
            refused_login(forbidden)
        }
        _ if lost_connection(error) => StoreError::Unreachable(describe(error).into()),
        _ => refused_login(describe(error)),
    }
}

impl StoreError {
    /// Whether this is a [refused login](refused_login), be it one that counts as an outage.
    pub fn is_refused_login(&self) -> bool {
        matches!(self, Self::Refused(text) | Self::Unreachable(Cause { text, .. }) if text.starts_with(LOGIN_REFUSED))
    }

    /// Returns the error as a sole worker takes it. Damage stops that worker for good, so an unspecified internal error
    /// does not count as such: proxies report their own trouble that way, and PostgreSQL a table that has just been
    /// dropped.
    pub(crate) fn for_sole(self) -> Self {
        match self {
            Self::Broken(cause) if cause.code == Some(SqlState::INTERNAL_ERROR) => Self::Unreachable(cause),
            error => error,
        }
    }
}

pub(super) fn statement_error(error: &Error) -> StoreError {
    match error.as_db_error() {
        Some(db) => from_db(db),
        None if lost_connection(error) => StoreError::Unreachable(describe(error).into()),
        None => StoreError::Failed(describe(error)),
    }
}

/// Whether the server reported an ordinary error, so that the transaction certainly aborted. After
/// FATAL, PANIC or a lost connection it may have committed.
pub(super) fn is_clean_abort(error: &Error) -> bool {
    error.as_db_error().is_some_and(|db| db.parsed_severity() == Some(Severity::Error))
}

/// Whether a file could not grow. PostgreSQL has a code only for a full file system. It reports a quota or a limit on a
/// file's size as an internal error, which otherwise means damage, so the system's message has to tell them apart.
pub(super) fn is_lack_of_space(db: &DbError) -> bool {
    let message = db.message().to_ascii_lowercase();
    let is_at_limit = ["quota exceeded", "file too large"].iter().any(|end| message.ends_with(end));
    *db.code() == SqlState::DISK_FULL || *db.code() == SqlState::INTERNAL_ERROR && is_at_limit
}

fn from_db(db: &DbError) -> StoreError {
    let code = db.code();
    // Never the detail: it may quote keys and values.
    let text = format!("{} (SQLSTATE {})", db.message(), code.code());
    if is_lack_of_space(db) {
        StoreError::DiskFull(text)
    } else if *code == SqlState::IO_ERROR {
        StoreError::Io(text)
    } else if code.code().starts_with("XX") || *code == SqlState::UNDEFINED_FILE {
        // Without data checksums, a damaged block shows as any internal error.
        StoreError::Broken(Cause { text, code: Some(code.clone()) })
    } else if [SqlState::QUERY_CANCELED, SqlState::LOCK_NOT_AVAILABLE].contains(code) {
        StoreError::Timeout(text)
    } else if *code == SqlState::NOT_NULL_VIOLATION
        && (db.table(), db.column()) == (Some("journal"), Some("seq"))
    {
        // See `Part::journal`.
        StoreError::Failed("fsync or full_page_writes is off in PostgreSQL".to_owned())
    } else if *code == SqlState::NOT_NULL_VIOLATION
        && (db.table(), db.column()) == (Some("journal"), Some("places"))
    {
        StoreError::Unreachable(super::fence::TABLES_CHANGED.into())
    } else if *code == SqlState::INVALID_SQL_STATEMENT_NAME {
        // A pooler has put another backend behind the connection, which lacks our statements and settings.
        StoreError::Unreachable(Cause { text, code: Some(code.clone()) })
    } else if [SqlState::TOO_MANY_CONNECTIONS, SqlState::INVALID_CATALOG_NAME].contains(code)
        || matches!(&code.code()[..2], "08" | "57")
    {
        // Class 57 is an operator's doing: shutting down, starting up, this connection was ended. A
        // new container accepts connections before it has created the database.
        StoreError::Unreachable(Cause { text, code: Some(code.clone()) })
    } else if *code == SqlState::INSUFFICIENT_PRIVILEGE
        || *code == SqlState::READ_ONLY_SQL_TRANSACTION
        || code.code() == REFUSED
    {
        StoreError::Refused(format!("the database refuses this worker: {text}"))
    } else if code.code().starts_with("28") {
        refused_login(text)
    } else {
        StoreError::Failed(text)
    }
}

fn lost_connection(error: &Error) -> bool {
    error.is_closed() || std::error::Error::source(error).is_some_and(|source| source.is::<io::Error>())
}

fn describe(error: &Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
