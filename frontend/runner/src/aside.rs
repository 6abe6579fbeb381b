//! Threads for slow work that holds no lock.

use std::sync::LazyLock;

use tercet_commands::CommandError;
use tercet_coordinator::pools::Pool;

use super::Failure;

static ASIDE: LazyLock<Pool> = LazyLock::new(|| Pool::new(2));

/// Does slow work on a thread, where it holds up no other client. The work must wait for nothing.
pub async fn aside<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Failure> {
    in_pool(&ASIDE, work).await
}

/// Does work on a thread, once the pool has a place for it.
pub(super) async fn in_pool<T: Send + 'static>(
    threads: &Pool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let given_up = || CommandError::text("ERR the command was given up");
    let permit = threads.enter().await;
    let run = move || {
        let _permit = permit;
        work()
    };
    Ok(tercet_os::thread::spawn_blocking(run).await.map_err(|_| given_up())?)
}
