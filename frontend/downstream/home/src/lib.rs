//! Tells a store from its copies. Pure. The rules: `docs/protocol/copies.md`.
//!
//! A copy of a database has all that Tercet keeps in it, such as the address of the archive. So a store keeps a
//! [`Record`] of where it lives, and leaves a [`Claim`] in each *place* outside its databases to which it writes: the
//! archive, `snapshot-dir` and the outbox. It writes only to a place whose claim comes from its own past.
//!
//! ```text
//! original   7 ─ 8 ─ 9 ─ 10 ─ 11 ─▶ the place holds renewal 11
//!                │
//! clone          └─ waits ─▶ its record ends at 8, so it is refused
//! ```

mod claim;
mod record;
#[cfg(test)]
mod tests;

pub use self::claim::{Claim, Claimant, Denial, Found, Refusal};
pub use self::record::{RENEWAL_INTERVAL, Record, Sighting};
