//! Divides one memory budget between the cores. With hash tags, one core may hold most of the keys.

use tercet_core::Core;

use super::Formed;

impl Formed {
    /// Resizes one cache of every core, according to the bytes that each uses.
    pub(super) fn share(&self, budget: usize, used: fn(&Core) -> usize, resize: fn(&mut Core, usize)) {
        let used: Vec<_> = self.cells.iter().map(|cell| cell.lock().map_or(0, |core| used(&core))).collect();
        for (mut core, limit) in self.cores().zip(divide(budget, &used)) {
            resize(&mut core, limit);
        }
    }
}

/// The limit of each core, given the bytes that it uses. Each may grow fourfold, as far as max-min
/// fairness allows, and the rest is divided evenly.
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
    fn a_core_borrows_what_the_others_leave_and_gives_it_back() {
        assert_eq!(divide(1_600, &[0; 4]), [400; 4]);
        assert_eq!(divide(1_600, &[0, 400, 0, 10]), [100, 1_300, 100, 100]);
        assert_eq!(divide(1_600, &[100, 1_300, 100, 100]), [400; 4]);
        assert_eq!(divide(1_600, &[7]), [1_600]);
    }
}
