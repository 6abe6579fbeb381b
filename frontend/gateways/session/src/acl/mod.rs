//! Users and their permissions, as in Redis 7.2's ACL, for both gateways. See `docs/security.md#users-and-permissions`.
//!
//! ```text
//! rules ─▶ User (passwords, selectors) ─┐
//!                                       ├─▶ allowed, or a Denial
//! command or REST route ─▶ Request ─────┘
//! ```
//!
//! [`Users`] keeps all users in the cluster. Rules and checks are pure.

mod commands;
mod databases;
mod dates;
mod excerpt;
mod format;
pub mod log;
mod missing;
mod request;
mod selector;
mod user;
mod users;

pub use self::dates::{PasswordSetting, SettingDates};
pub(crate) use self::format::Directory;
pub use self::format::stored_lines;
pub use self::request::{Denial, Request, Rights};
pub use self::user::User;
pub use self::users::DIAGNOSTIC_WAIT;
pub use self::users::{Account, Users};

/// The user of clients that name none.
pub const DEFAULT_USER: &[u8] = b"default";

/// Why a rule is refused, in Redis's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum RuleError {
    #[error("Syntax error")]
    Syntax,
    #[error("The provided database ID is out of range")]
    DatabaseOutOfRange,
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'all{kind}' flag) is not valid and does not have any \
         effect. Try 'reset{kind}' to start with an empty list of {items}"
    )]
    AfterAll { kind: &'static str, items: &'static str },
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal characters"
    )]
    BadHash,
}

/// Whether a name or pattern can stand between spaces in a list of rules.
pub(crate) fn is_word(bytes: &[u8]) -> bool {
    !bytes.iter().any(|byte| matches!(byte, 0 | b'\t'..=b'\r' | b' '))
}
