//! A script's interface to the server.

use bytes::Bytes;
use tercet_commands::Reply;

/// Runs a script's commands.
pub trait Host: Send {
    /// Runs a command. What the script must not catch is a [`Stop`]: it ends there.
    fn call(&mut self, words: Vec<Bytes>) -> Result<Reply, Stop>;

    /// The script has chosen a version of RESP for the replies of its commands. It begins with 2.
    fn set_resp(&mut self, _version: u8) {}

    /// Whether the caller may run a command (`redis.acl_check_cmd`). `None` for a command that does
    /// not exist.
    fn may_call(&mut self, words: &[Bytes]) -> Option<bool>;

    /// Something for the server's log.
    fn log(&mut self, level: LogLevel, text: &[u8]);

    /// Asked every few microseconds while a script computes: whether it is to end there.
    fn interrupted(&mut self) -> Option<Stop>;
}

/// Why a script ended early. It cannot catch this.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// By SCRIPT KILL or FUNCTION KILL.
    Killed,
    /// The host knows why: the script is to be run again, or its client is gone.
    Host,
    /// A trial run needed more memory than it has, or its code is long and not compiled yet.
    /// See [`crate::Limits::TRIAL`].
    Outgrown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    Debug,
    Verbose,
    Notice,
    Warning,
}
