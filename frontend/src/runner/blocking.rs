//! Calls whose client may wait until their keys have something to give: BLPOP, XREAD BLOCK.
//!
//! Such a call is run like any other, and again whenever it may get something, until it has an
//! answer. Nothing is taken for somebody who has gone.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tercet_commands::{Call, CommandError, Lookup, Reply, Wait};

use super::{Failure, Pending};
use crate::coordinator::Coordinator;
use crate::waiters::Presence;

const GONE: CommandError = CommandError::Text(std::borrow::Cow::Borrowed("ERR the client has gone"));

/// Waits until the call has an answer, its time has passed, or `ended` gives another answer.
/// Dropping the reply ends the wait.
pub fn start(
    coordinator: &Coordinator,
    call: Call,
    wait: Wait,
    ended: impl Future<Output = Result<Reply, Failure>> + Send + 'static,
) -> Pending {
    let Wait { patience, awaited, keys, .. } = wait;
    let keys = call.keys.iter().take(keys).map(|used| used.key.clone());
    let waiter = coordinator.waiters().join(keys, awaited);
    let (coordinator, call) = (coordinator.clone(), Arc::new(Mutex::new(call)));
    Pending::later(async move {
        let mut ended = pin!(ended);
        let mut passed = pin!(pass(patience));
        loop {
            tokio::select! {
                biased;
                () = waiter.called() => {}
                reply = &mut ended => return reply,
                () = &mut passed => return Ok(Reply::NullArray),
            }
            let attempt = super::start(&coordinator, attempt(&call, waiter.presence()));
            waiter.submitted();
            match attempt?.await {
                Ok(Reply::Null | Reply::NullArray) => waiter.unserved(),
                reply => {
                    waiter.served();
                    return reply;
                }
            }
        }
    })
}

async fn pass(patience: Option<Duration>) {
    match patience {
        Some(patience) => tokio::time::sleep(patience).await,
        None => std::future::pending().await,
    }
}

/// The same call once more.
fn attempt(call: &Arc<Mutex<Call>>, presence: Presence) -> Call {
    let (keys, call) = (call.lock().keys.clone(), call.clone());
    Call::new(keys, move |view| if presence.is_over() { Err(GONE) } else { call.lock().run(view) })
        .with_lookup(Lookup::Silent)
}
