//! Makes the transfer of a large value yield to other commands.
//!
//! Pieces share sockets, processors and the databases' logs with small writes. On an idle cluster
//! several are under way at once. While other commands are being answered they go one at a time.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Mutex;

/// Limits one transfer of a body to one piece at a time while the frontend is answering other
/// commands.
pub(super) struct Pace<'a> {
    /// The frontend's running count of answered operations. A change shows that other commands are
    /// active.
    answered: &'a AtomicU64,
    /// The value of `answered` when the last piece began. If it has changed, the next piece holds
    /// this lock until it ends, which makes the other pieces wait.
    turn: Mutex<u64>,
}

impl<'a> Pace<'a> {
    pub(super) fn new(answered: &'a AtomicU64) -> Self {
        Self { answered, turn: Mutex::new(answered.load(Ordering::Relaxed)) }
    }

    /// Runs the transfer of one piece. If any operation was answered since the previous piece
    /// began, no further piece starts until this one has ended.
    pub(super) async fn run<F: Future>(&self, piece: F) -> F::Output {
        let mut turn = self.turn.lock().await;
        let answered = self.answered.load(Ordering::Relaxed);
        if std::mem::replace(&mut *turn, answered) == answered {
            drop(turn);
        }
        piece.await
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Duration, Instant};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pieces_overlap_only_while_nothing_else_is_answered() {
        for (others, expected_ms) in [(0, 4), (1, 12)] {
            let answered = AtomicU64::new(0);
            let (pace, began) = (Pace::new(&answered), Instant::now());
            let piece = || async {
                answered.fetch_add(others, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(4)).await;
            };
            answered.fetch_add(others, Ordering::Relaxed);
            tokio::join!(pace.run(piece()), pace.run(piece()), pace.run(piece()));
            assert_eq!(began.elapsed().as_millis(), expected_ms);
        }
    }
}
