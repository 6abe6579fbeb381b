//! The claim that a store leaves in a place outside its databases, and the decision whether it may write there.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tercet_common::UnixMillis;
use tercet_common::mutants::{self, Mutant};

use crate::record::{RENEWAL_INTERVAL, Record, Renewal};

/// The time by which a running store may be late in renewing a claim.
const LATENESS_MAX: Duration = RENEWAL_INTERVAL.saturating_mul(4);
/// The number of used values of `replace-original` that a claim remembers.
const ORDERS_MAX: usize = 16;

/// The document by which a store marks a place as its own.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Claim {
    origin: u64,
    identity: u64,
    renewal: Renewal,
    /// When the claim was written.
    at: UnixMillis,
    /// The values of `replace-original` and the tokens of demotions that have had their effect on this place. A backup
    /// from before the use of one would accept it again.
    orders: Vec<u64>,
}

impl Claim {
    /// Returns the random name of the tenure whose renewal this is. All shards of a store find the same, and no copy does.
    pub fn tenure(&self) -> u64 {
        self.renewal.tenure
    }

    /// Whether this claim should be written over `earlier`, in a place whose claim is renewed at this `interval`.
    pub fn is_due_after(&self, earlier: &Self, interval: Duration) -> bool {
        let is_same_tenure = (self.renewal.tenure, &self.orders) == (earlier.renewal.tenure, &earlier.orders);
        !is_same_tenure || self.renewal != earlier.renewal && !is_within(interval, earlier.at, self.at)
    }
}

/// Whether two times are less than `span` apart. Either may be the later one, since clocks differ.
fn is_within(span: Duration, one: UnixMillis, other: UnixMillis) -> bool {
    u128::from(one.0.abs_diff(other.0)) < span.as_millis()
}

/// The evidence of who has written to a place.
#[derive(Clone, Copy, Debug)]
pub enum Found<'a> {
    Nothing,
    /// Release 0.8.0 or an earlier one has written there, which left no claim. `renewed_at` is its last sign of life, if
    /// the place shows one.
    Unclaimed {
        renewed_at: Option<UnixMillis>,
    },
    Claim(&'a Claim),
}

/// Why a store may not write to a place.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denial {
    /// The store may be a physical clone whose original still runs. A few seconds will tell.
    #[error("it is not known yet whether this store is a copy")]
    Undecided,
    #[error(transparent)]
    Refused(Refusal),
}

/// The finding that a place belongs to another store, to another copy of this one, or to a later state of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "it belongs to another store, to another copy of this one, or to the state before a restore: choose a new \
     location, or `off`. Only if that store is gone for good, start with `--replace-original {code:016x}`, which \
     locks it out and puts this store's keys in place of its own there"
)]
pub struct Refusal {
    code: u64,
}

/// A store at the moment at which it wants to write to a place.
#[derive(Clone, Debug)]
pub struct Claimant {
    /// The record as it is stored. It must have been read after the place's claim, or that may seem to be ahead.
    pub record: Arc<Record>,
    /// The frontend's setting `replace-original`.
    pub setting: Option<u64>,
    pub now: UnixMillis,
}

impl Claimant {
    /// Returns the value of `replace-original`, if the store has accepted it and the frontend still has it.
    pub fn order(&self) -> Option<u64> {
        self.setting.filter(|code| self.record.order == Some(*code))
    }

    /// Decides whether the store may write to a place, and returns the claim that it then leaves there. `interval` is the
    /// time between two renewals of that place's claim, if it is longer than [`RENEWAL_INTERVAL`].
    pub fn claim(&self, found: Found<'_>, interval: Duration) -> Result<Claim, Denial> {
        let claim = self.overrule(found)?;
        let is_used = |order| matches!(found, Found::Claim(earlier) if earlier.orders.contains(&order));
        // A store that has stayed a copy was only told to take its own places back.
        let is_meant = self.record.original.is_none() || self.is_own_past(found);
        if !is_meant || self.order().is_none_or(is_used) {
            self.check(found, interval)?;
        }
        Ok(claim)
    }

    /// Returns the claim that the store leaves in a place which is known to be its own, whatever was found there.
    pub fn overrule(&self, found: Found<'_>) -> Result<Claim, Denial> {
        let (record, renewal) = (&*self.record, self.record.last_renewal().ok_or(Denial::Undecided)?);
        let mut orders = if let Found::Claim(claim) = found { claim.orders.clone() } else { Vec::new() };
        orders.extend(record.order.filter(|order| !orders.contains(order)));
        orders.drain(..orders.len().saturating_sub(ORDERS_MAX));
        Ok(Claim { origin: record.origin, identity: record.identity, renewal, at: self.now, orders })
    }

    /// Returns the claim with which a promoted site takes a place over from its former `source`, whose demotion had this
    /// `token`. That works only once, or two sites that were switched back and forth could both take it.
    pub fn inherit(&self, earlier: &Claim, source: u64, token: u64) -> Option<Claim> {
        let is_left = earlier.identity == source && !earlier.orders.contains(&token);
        let mut claim = self.overrule(Found::Claim(earlier)).ok().filter(|_| is_left)?;
        claim.orders.push(token);
        Some(claim)
    }

    fn check(&self, found: Found<'_>, interval: Duration) -> Result<(), Denial> {
        let record = &*self.record;
        let doubtful_since = match found {
            Found::Nothing => None,
            Found::Unclaimed { .. } if record.original.is_some() => return Err(self.refusal(found)),
            Found::Unclaimed { renewed_at } => renewed_at,
            // A copy of the application's database that leaves Tercet's rows out begins a store of its own.
            Found::Claim(claim) if claim.origin != record.origin => return Err(self.refusal(found)),
            Found::Claim(claim) if !record.has_made(claim.renewal, claim.identity) => {
                return Err(self.refusal(found));
            }
            Found::Claim(claim) => (claim.renewal.number < record.moved_at).then_some(claim.at),
        };
        let may_still_run = doubtful_since.is_some_and(|at| is_within(interval + LATENESS_MAX, at, self.now));
        if may_still_run && !mutants::on(Mutant::OriginalUnawaited) { Err(Denial::Undecided) } else { Ok(()) }
    }

    /// Returns the refusal of a place in which this was found.
    pub fn refusal(&self, found: Found<'_>) -> Denial {
        // A staging copy that is restored in place must get its own archive back without becoming production.
        let code =
            self.record.code_of_copy().filter(|_| !self.is_own_past(found)).unwrap_or(self.record.code);
        Denial::Refused(Refusal { code })
    }

    fn is_own_past(&self, found: Found<'_>) -> bool {
        matches!(found, Found::Claim(claim) if claim.identity == self.record.identity)
    }
}

impl Refusal {
    /// The value of `replace-original` that ends this refusal.
    pub fn code(self) -> u64 {
        self.code
    }
}
