//! Calls of several keys that are served one by one: DEL, MSET.

use std::fmt::Write as _;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tercet_commands::{Call, CommandError, Join, Reply};
use tercet_common::Row;

use super::{Failure, Pending, limits, update, write};
use crate::coordinator::{Coordinator, OpError};

/// Submits all keys' updates in the order in which they are named: of one that is named twice the last value stays.
pub(super) fn start(coordinator: &Coordinator, call: Call, join: Join) -> Pending {
    let (keys, limits) = (call.keys.clone(), limits(coordinator));
    // Updates of keys in different partitions may run at the same time.
    let call = Arc::new(Mutex::new(call));
    let writes = keys.into_iter().enumerate().map(|(place, used)| {
        let call = call.clone();
        let decide = move |row: Option<&Row>, now, announcement: &mut _| {
            update(&mut call.lock(), place, row, now, limits, announcement)
        };
        let written = write(coordinator, used, decide);
        async move { Ok(written.await?.1?) }
    });
    let writes: Vec<_> = writes.collect();
    Pending::later(async move { Ok(join(all(writes).await?)) })
}

/// Waits for the updates of different keys.
///
/// If only some succeed, the command as a whole was neither applied nor not applied, which is what UNCERTAIN says.
async fn all(writes: Vec<impl Future<Output = Result<Reply, Failure>>>) -> Result<Vec<Reply>, Failure> {
    let total = writes.len();
    let mut done = Vec::with_capacity(total);
    let mut failure: Option<Failure> = None;
    for outcome in join_all(writes).await {
        match outcome {
            Ok(reply) => done.push(reply),
            // Of several failures the one that promises least.
            Err(Failure::Op(OpError::Uncertain)) => failure = Some(OpError::Uncertain.into()),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    match failure {
        None => Ok(done),
        Some(error) if done.is_empty() => Err(error),
        Some(error) => {
            let mut text = format!("UNCERTAIN {} of {total} keys were written; of another: ", done.len());
            // Writing to a string cannot fail.
            let _ = write!(text, "{error}");
            Err(CommandError::text(text).into())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{Ready, ready};

    use super::*;

    async fn outcome(writes: Vec<Ready<Result<Reply, Failure>>>) -> Result<Vec<Reply>, String> {
        all(writes).await.map_err(|failure| failure.line().into_owned())
    }

    #[tokio::test]
    async fn a_partly_applied_command_never_claims_to_be_unapplied() {
        let written = || ready(Ok(Reply::OK));
        let failed = |error: OpError| ready(Err(error.into()));
        assert_eq!(outcome(vec![written(), written()]).await, Ok(vec![Reply::OK; 2]));
        let none = outcome(vec![failed(OpError::Busy), failed(OpError::Busy)]).await.unwrap_err();
        assert!(none.starts_with("BUSY "), "{none}");
        let some = outcome(vec![written(), failed(OpError::Busy)]).await.unwrap_err();
        assert!(some.starts_with("UNCERTAIN 1 of 2 keys were written"), "{some}");
        let worst = vec![failed(OpError::Busy), failed(OpError::Uncertain), failed(OpError::Busy)];
        let worst = outcome(worst).await.unwrap_err();
        assert!(worst.starts_with("UNCERTAIN the write may"), "{worst}");
    }
}
