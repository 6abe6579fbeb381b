//! A limit that many clients share, and one client's part of it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tercet_common::memory::Headroom;
use tercet_coordinator::{Busy, OpError};
use tercet_hub::ledger::margin;

/// A shared counter with a limit. Cheap to clone.
#[derive(Clone)]
pub struct Budget {
    used: Arc<AtomicUsize>,
    max: usize,
    /// For a budget of bytes, the memory that the frontend has left. No share grows beyond what that allows.
    headroom: Option<Headroom>,
}

/// A share of one [`Budget`], which is given back when this is dropped.
#[derive(Default)]
pub struct Reserved {
    amount: usize,
    used: Option<Arc<AtomicUsize>>,
}

impl Budget {
    pub fn new(max: usize) -> Self {
        Self { used: Arc::default(), max, headroom: None }
    }

    /// Creates a budget of `max` bytes, whose shares also need `headroom`.
    pub fn within(max: usize, headroom: &Headroom) -> Self {
        Self { headroom: Some(headroom.clone()), ..Self::new(max) }
    }

    #[inline]
    pub(crate) fn max(&self) -> usize {
        self.max
    }

    #[inline]
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    /// Returns whether over a quarter of the budget is used, in which case large HTTP bodies need a
    /// [pass](crate::intake). The threshold is low so that bodies which came without one still have
    /// room for their parsed form.
    pub fn is_crowded(&self) -> bool {
        self.used() > self.max / 4
    }

    pub fn reserve(&self, amount: usize) -> Result<Reserved, OpError> {
        let mut reserved = Reserved::default();
        reserved.add(self, amount)?;
        Ok(reserved)
    }
}

impl Reserved {
    #[inline]
    pub fn amount(&self) -> usize {
        self.amount
    }

    pub fn add(&mut self, budget: &Budget, amount: usize) -> Result<(), OpError> {
        self.grow_to(budget, self.amount.saturating_add(amount), budget.max)
            .ok_or(OpError::Busy(Busy::Memory))
    }

    /// Adds bytes that a client may keep for long, such as those of a slow upload. The larger the share is, the more of
    /// the budget it leaves to others, unless it needs all.
    pub fn add_leaving_room(&mut self, budget: &Budget, amount: usize) -> Result<(), OpError> {
        let own = self.amount.saturating_add(amount);
        let limit = (budget.max - margin(own, budget.max)).max(own).min(budget.max);
        self.grow_to(budget, own, limit).ok_or(OpError::Busy(Busy::Memory))
    }

    /// Makes the share exactly `amount`, and returns whether the budget has room for that.
    #[inline]
    pub fn resize(&mut self, budget: &Budget, amount: usize) -> bool {
        self.shrink_to(amount);
        self.grow_to(budget, amount, budget.max)
    }

    /// Grows this reservation to at least `amount`, and returns `true`. Returns `false` without a
    /// change if the budget's total use would then exceed `limit`, or the frontend has too little memory left.
    #[inline]
    pub(crate) fn grow_to(&mut self, budget: &Budget, amount: usize, limit: usize) -> bool {
        let more @ 1.. = amount.saturating_sub(self.amount) else { return true };
        if budget.headroom.as_ref().is_some_and(|headroom| !headroom.allows(amount)) {
            return false;
        }
        let grow = |used: usize| used.checked_add(more).filter(|used| *used <= limit);
        let used = self.used.get_or_insert_with(|| budget.used.clone());
        used.try_update(Ordering::Relaxed, Ordering::Relaxed, grow).map(|_| self.amount = amount).is_ok()
    }

    /// Gives back the part of the share that exceeds `amount`.
    #[inline]
    pub fn shrink_to(&mut self, amount: usize) {
        if let Some(used) = self.used.as_ref().filter(|_| amount < self.amount) {
            used.fetch_sub(std::mem::replace(&mut self.amount, amount) - amount, Ordering::Relaxed);
        }
    }
}

impl Drop for Reserved {
    #[inline]
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_stay_within_the_budget_and_return_to_it() {
        let budget = Budget::new(100);
        let mut first = budget.reserve(60).unwrap();
        assert_eq!(budget.reserve(41).map(drop), Err(OpError::Busy(Busy::Memory)));
        let second = budget.reserve(30).unwrap();
        assert!(!first.resize(&budget, 71) && first.amount() == 60);
        assert!(first.resize(&budget, 10) && budget.used() == 40);
        drop((first, second));
        assert_eq!(budget.used(), 0);
    }
}
