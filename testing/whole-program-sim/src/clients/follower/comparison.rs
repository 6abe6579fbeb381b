//! Checks that the simulated follower becomes equal to the cluster once the faults have ended.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::Instant;

use super::keys::Shown;
use crate::clients::connection::{Connection, Reply};
use crate::clients::data::{Session, key_name};
use crate::clients::databases::is_further_filler;
use crate::clients::recovery::{RECOVERY_TIME, retry};
use crate::faults::Fault;
use crate::history::TAGS;
use crate::os::random::within;
use crate::run::{Run, Violation};

/// Checks that the follower becomes equal to the cluster, and then dismisses it. Only a lasting difference counts,
/// since slow commands and expiry still change keys.
pub(crate) async fn check(run: &Arc<Run>) {
    let deadline = Instant::now() + run.scenario.slow_timeout + RECOVERY_TIME;
    if run.scenario.has_follower
        && let Err(why) = retry(deadline, || compare(run)).await
    {
        run.report(Violation::Follower, why);
    }
    run.follower.dismissed.cancel();
}

async fn compare(run: &Arc<Run>) -> Result<(), String> {
    let state = &run.follower.state;
    let obstacle = state.lock().obstacle.clone();
    match obstacle {
        Some(why) if why.contains("several shards") && run.scenario.has(Fault::Resharding) => return Ok(()),
        Some(why) => return Err(format!("the follower gets no stream: {why}")),
        None => {}
    }
    for database in 0..=usize::from(run.scenario.clients.swap) {
        let session = Session::open(run, within(0..run.scenario.frontends), database).await;
        let mut connection = session.ok_or("a frontend takes no client")?.connection;
        // KEYS may need more than the seed's `slow-timeout`, so the groups' keys are compared even if it fails.
        let mut names = BTreeSet::from_iter(texts(connection.call("KEYS *").await).unwrap_or_default());
        names.extend((0..TAGS.len()).flat_map(|group| [key_name(group, 0), key_name(group, 1)]));
        names.extend(state.lock().keys.names(database));
        names.retain(|name| !is_further_filler(name));
        for name in names {
            let own = state.lock().keys.show(database, &name);
            if read(&mut connection, &name, &own).await.as_ref() != Some(&own) {
                let own = format!("{own:?}");
                return Err(format!(
                    "unlike the cluster, the follower has `{name}` of database {database} as {own:.200}"
                ));
            }
        }
    }
    Ok(())
}

/// Reads a key from the cluster as the same kind of value as `like`. Returns `None` if it is of another kind, or cannot
/// be read.
async fn read(connection: &mut Connection, name: &str, like: &Shown) -> Option<Shown> {
    match like {
        Shown::Absent => connection.call(&format!("EXISTS {name}")).await.is("0").then_some(Shown::Absent),
        Shown::String(_) => text(connection.call(&format!("GET {name}")).await).map(Shown::String),
        Shown::List(_) => texts(connection.call(&format!("LRANGE {name} 0 -1")).await).map(Shown::List),
        Shown::Set(_) => {
            Some(Shown::Set(texts(connection.call(&format!("SMEMBERS {name}")).await)?.into_iter().collect()))
        }
        Shown::Hash(_) => {
            let mut words = texts(connection.call(&format!("HGETALL {name}")).await)?.into_iter();
            Some(Shown::Hash(std::iter::from_fn(|| words.next().zip(words.next())).collect()))
        }
    }
}

fn text(reply: Reply) -> Option<String> {
    if let Reply::Text(text) = reply { Some(text) } else { None }
}

fn texts(reply: Reply) -> Option<Vec<String>> {
    if let Reply::Array(items) = reply { items.into_iter().map(text).collect() } else { None }
}
