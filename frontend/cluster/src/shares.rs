//! Divides one memory budget between the cores, according to their use of it.
//!
//! Equal shares would waste memory: with hash tags, one core may hold most of the keys.

use tercet_core::Core;

use super::Formed;

impl Formed {
    /// Divides `budget` bytes between the cores for one kind of cache. `used` reads the size of a
    /// core's cache, and `resize` sets its new limit.
    pub(super) fn share(&self, budget: usize, used: fn(&Core) -> usize, resize: fn(&mut Core, usize)) {
        let used: Vec<_> = self.cells.iter().map(|cell| cell.lock().map_or(0, |core| used(&core))).collect();
        for (mut core, limit) in self.cores().zip(divide(budget, &used)) {
            resize(&mut core, limit);
        }
    }
}

/// Divides `budget` into one limit for each core, given the bytes that each uses. A core may grow
/// to four times its use, as far as max-min fairness allows, and the rest is divided evenly.
fn divide(budget: usize, used: &[usize]) -> Vec<usize> {
    let least = budget / used.len() / 4;
    let mut order: Vec<usize> = (0..used.len()).collect();
    order.sort_unstable_by_key(|core| used[*core]);
    let (mut limits, mut left) = (vec![0; used.len()], budget);
    for (served, core) in order.into_iter().enumerate() {
        limits[core] = used[core].saturating_mul(4).max(least).min(left / (used.len() - served));
        left -= limits[core];
    }
    limits.into_iter().map(|limit| limit + left / used.len()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_borrows_unused_budget_and_gives_it_back() {
        assert_eq!(divide(1_600, &[0; 4]), [400; 4]);
        assert_eq!(divide(1_600, &[0, 400, 0, 10]), [100, 1_300, 100, 100]);
        assert_eq!(divide(1_600, &[100, 1_300, 100, 100]), [400; 4]);
        assert_eq!(divide(1_600, &[7]), [1_600]);
    }
}
