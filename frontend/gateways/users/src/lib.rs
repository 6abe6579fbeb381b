//! Users and their permissions, as in Redis 7.2's ACL, for both gateways. See `docs/security.md#users-and-permissions`.
//!
//! ```text
//! rules ─▶ User (passwords, selectors) ─┐
//!                                       ├─▶ allowed, or a Denial
//! command or REST route ─▶ Request ─────┘
//! ```
//!
//! [`Users`] keeps all users in the cluster. Rules and checks are pure. It loads them only once the frontend's settings
//! fit those that the cluster [keeps](kept).

mod commands;
mod databases;
mod dates;
mod earlier;
mod excerpt;
mod format;
pub mod kept;
pub mod log;
mod missing;
mod request;
mod selector;
#[cfg(test)]
mod testing;
mod user;
mod users;

pub use self::dates::{PasswordSetting, Passwords, SettingDates};
pub use self::format::Directory;
pub use self::format::stored_lines;
pub use self::missing::is_missing;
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
pub fn is_word(bytes: &[u8]) -> bool {
    !bytes.iter().any(|byte| matches!(byte, 0 | b'\t'..=b'\r' | b' '))
}
