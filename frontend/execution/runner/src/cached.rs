//! The route of a read or a blind write of one key of a cache. It ends before it returns, so it needs no future, no lock
//! on the key and no company in a pipeline. Whatever would have to wait takes one of the other routes.

use std::ops::ControlFlow::{self, Break, Continue};

use tercet_commands::{Access, Call, Change, Part};
use tercet_common::UnixMillis;
use tercet_coordinator::Coordinator;
use tercet_hub::Announcement;

use super::squash::reads::is_large;
use super::{Failure, Pending, limits, overwrite, read, rows};

/// Runs a call whose only key is in a cache. Returns the call if it needs another route, and has then done nothing.
pub(super) fn run(coordinator: &Coordinator, mut call: Call) -> ControlFlow<Pending, Call> {
    let used = &call.keys[0];
    match used.access {
        Access::Read => {
            coordinator.hub().track(&call);
            let now = UnixMillis::now();
            let Some(row) = coordinator.try_read_cache(&used.key, now) else { return Continue(call) };
            if used.part == Part::Outline || !row.as_deref().is_some_and(is_large) {
                return Break(read::proceed(coordinator, call, row, now));
            }
            let coordinator = coordinator.clone();
            Break(Pending::later(async move { read::proceed(&coordinator, call, row, now).await }))
        }
        Access::Overwrite
            if !coordinator.hub().needs_old_version() && !coordinator.waiters().has(&used.key) =>
        {
            let (key, limits) = (used.key.clone(), limits(coordinator));
            let decide = |now, announcement: &mut Announcement| match overwrite::run(
                &mut call,
                None,
                now,
                limits,
                announcement,
            ) {
                (Change::Write(entry), Ok(reply)) => Some((rows::content_of(entry), reply)),
                _ => None,
            };
            match coordinator.try_write_cache(&key, decide) {
                Some(reply) => Break(reply.map_err(Failure::from).into()),
                None => Continue(call),
            }
        }
        _ => Continue(call),
    }
}
