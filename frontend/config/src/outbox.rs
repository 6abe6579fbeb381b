//! The settings of the outbox, through which SQL transactions send commands.

use tercet_settings::Invalid;
use tercet_settings::parse::yes_no;

/// The database that holds the outbox.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
pub enum OutboxPlace {
    /// The database in which `tercet serve` keeps its keys.
    OwnDatabase,
    /// The database of this URL or connection string. It may hold a password, so it is never shown.
    #[debug("Url(…)")]
    Url(String),
}

pub(crate) fn outbox_place(text: &str) -> Result<Option<OutboxPlace>, Invalid> {
    let is_url = ["postgres://", "postgresql://"].iter().any(|scheme| text.starts_with(scheme));
    match yes_no(text) {
        Ok(is_on) => Ok(is_on.then_some(OutboxPlace::OwnDatabase)),
        Err(_) if is_url || text.contains('=') && !text.contains("://") => {
            Ok(Some(OutboxPlace::Url(text.to_owned())))
        }
        Err(_) => Err(Invalid::Confidential("expected `no`, `yes` or a postgres:// URL".to_owned())),
    }
}

pub(crate) fn user_name(text: &str) -> Result<String, String> {
    let is_name = !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control());
    if is_name && !text.contains("://") { Ok(text.to_owned()) } else { Err("the name of a user".to_owned()) }
}
