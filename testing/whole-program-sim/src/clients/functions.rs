//! Simulates an administrator who keeps replacing a Lua function by its next version, and clients who call it. The
//! function returns its version, so a call shows whether a frontend still runs one whose replacement was acknowledged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::connection::{Connection, Reply, call_once, spawn_with_timeout};
use crate::history::TAGS;
use crate::os::clock;
use crate::os::random::{millis, pick, within};
use crate::run::{Run, Violation};

#[derive(Default)]
struct Versions {
    /// The latest version of the function whose loading was acknowledged.
    current: Option<u64>,
    /// The versions of the function whose loading has an uncertain outcome or no reply yet. They may take effect at any
    /// time.
    uncertain: BTreeSet<u64>,
}

pub(super) fn start(run: &Arc<Run>) {
    let versions = Arc::new(Mutex::default());
    tokio::spawn(administer(run.clone(), versions.clone()));
    for frontend in 0..run.scenario.frontends {
        tokio::spawn(keep_calling(run.clone(), versions.clone(), frontend));
    }
}

async fn administer(run: Arc<Run>, versions: Arc<Mutex<Versions>>) {
    while !run.calm.is_cancelled() {
        let version = run.unique();
        let code =
            format!("#!lua name=lib\nredis.register_function('version', function() return {version} end)");
        versions.lock().uncertain.insert(version);
        run.announce();
        let load = call_once(
            run.clone(),
            within(0..run.scenario.frontends),
            format!("FUNCTION\tLOAD\tREPLACE\t{code}"),
        );
        match spawn_with_timeout(millis(1_000.0, 5_000.0), load).await {
            Some(Reply::Refused(_)) => drop(versions.lock().uncertain.remove(&version)),
            Some(reply) if reply.is("lib") => {
                let mut versions = versions.lock();
                versions.uncertain.remove(&version);
                versions.current = Some(version);
            }
            _ => {}
        }
        run.sleep_until_event(Duration::from_secs(2)).await;
    }
}

/// Keeps calling the function at one frontend. It makes one more call after the faults, when frontends have just come
/// back.
async fn keep_calling(run: Arc<Run>, versions: Arc<Mutex<Versions>>, frontend: usize) {
    let mut is_last = false;
    while !is_last {
        is_last = run.calm.is_cancelled();
        run.sleep_until_event(Duration::from_millis(800)).await;
        spawn_with_timeout(millis(200.0, 3_000.0), call(run.clone(), versions.clone(), frontend)).await;
    }
}

async fn call(run: Arc<Run>, versions: Arc<Mutex<Versions>>, frontend: usize) -> Option<()> {
    let mut connection = Connection::open(&run, frontend).await?;
    let (current, uncertain) = {
        let versions = versions.lock();
        (versions.current?, versions.uncertain.clone())
    };
    let (sent, keys) = (clock::now(), pick(&["0".to_owned(), format!("1 {{{}}}absent", pick(&TAGS))]));
    let reply = connection.call(&format!("FCALL version {keys}")).await;
    let is_stale = match reply.numbers().as_deref() {
        Some(&[version]) => (version as u64) < current && !uncertain.contains(&(version as u64)),
        _ if reply.is_trouble() => false,
        _ if reply.is_error("ERR Function not found") => true,
        _ => {
            connection.reject(&reply);
            false
        }
    };
    if is_stale {
        let text =
            format!("version {current} was loaded before {sent:.4?}, but {connection} answered {reply:?}");
        run.report(Violation::StaleFunction, text);
    }
    Some(())
}
