//! Tells clients why a process does not serve them, and what to do about it. They are told before any login, so the texts
//! name no host, role or database.

use tercet_worker::sole::Waiting;

/// The reason why a process cannot use its database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outage {
    Unreachable,
    LoginRefused,
    Unfit,
}

pub(super) const WAITING: &str = "Tercet is waiting for its database, or for the process that holds it";
pub(super) const LOGIN_REFUSED: &str =
    "Tercet is waiting for its database, because the login there is refused; its log says why";

impl Outage {
    /// Returns `None` if the process waits only for the lock.
    pub(super) fn of(waiting: &Waiting) -> Option<Self> {
        match waiting {
            Waiting::Lock { .. } => None,
            Waiting::Database(_) => Some(Self::Unreachable),
            Waiting::Login(_) => Some(Self::LoginRefused),
            Waiting::Unfit(_) => Some(Self::Unfit),
        }
    }
}

/// Returns the reason in one line, for programs and their logs.
pub(super) fn line(outage: Option<Outage>) -> &'static str {
    if outage == Some(Outage::LoginRefused) { LOGIN_REFUSED } else { WAITING }
}

/// Returns the reason and the remedy for a person in front of the page.
pub(super) fn explanation(outage: Option<Outage>) -> &'static str {
    match outage {
        Some(Outage::Unreachable) => {
            "Tercet cannot reach its PostgreSQL. Check that the database runs and has free connections, and that this \
             machine can reach it. The log of `tercet serve` has the error. Tercet resumes by itself."
        }
        Some(Outage::LoginRefused) => {
            "PostgreSQL refuses Tercet's login. If the password has changed, put the new one into its file, or restart \
             Tercet with it. The log of `tercet serve` has the error."
        }
        Some(Outage::Unfit) => {
            "PostgreSQL answers, but Tercet cannot use it: its tables are being restored or were emptied, or the server is \
             read-only or has unsafe settings. The log of `tercet serve` and `tercet doctor serve` name the cause and the \
             way out. Tercet then resumes by itself."
        }
        None => {
            "This process is starting, or it stands by and cannot pass you on to the one that serves. If that lasts, read \
             the log of `tercet serve`, and check that the processes have the same settings and can reach each other."
        }
    }
}
