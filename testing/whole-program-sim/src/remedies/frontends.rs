//! Drills for frontends that are missing, cut off, full or set up wrongly.

use tercet_monitoring::symptom::Name;

use super::drill::{Drill, FRONTENDS, Outcome};
use crate::clients::connection::Connection;
use crate::world::Action;

const CLIENTS_MAX: usize = 8;

/// Leaks connections until a client is refused, and returns them.
pub(super) async fn leak(drill: &mut Drill) -> Result<Vec<Connection>, String> {
    for frontend in FRONTENDS {
        drill.restart_frontend(frontend, |config| config.clients_max = CLIENTS_MAX).await;
    }
    let mut leaked = Vec::new();
    for frontend in FRONTENDS.into_iter().cycle().take(4 * CLIENTS_MAX) {
        if let Some(mut connection) = Connection::open(&drill.run, frontend).await
            && connection.call("PING").await.is("PONG")
        {
            leaked.push(connection);
        }
    }
    drill.await_condition(Name::TooManyClients).await?;
    Ok(leaked)
}

/// Sends `remedy` on one of the leaked connections, which their client never closes.
pub(super) async fn at_client_limit(drill: &mut Drill, remedy: &str) -> Outcome {
    let mut leaked = leak(drill).await?;
    let reply = leaked.first_mut().ok_or("no client was let in")?.call(remedy).await;
    std::mem::forget(leaked);
    reply.is("OK").ok_or_else(|| format!("`{remedy}` got {reply:?}"))
}

pub(super) async fn mend_network(drill: &mut Drill) -> Outcome {
    let (run, [frontend, _]) = (drill.run.clone(), FRONTENDS);
    let wires =
        || (1..run.scenario.client_machine()).flat_map(|other| [(frontend, other), (other, frontend)]);
    wires().for_each(|(from, to)| run.act(from, Action::CutWireTo(to)));
    drill.await_condition(Name::FrontendCutOff).await?;
    drill.write().await?;
    wires().for_each(|(from, to)| run.act(from, Action::MendWireTo(to)));
    Ok(())
}

async fn lose_second(drill: &mut Drill) -> Outcome {
    drill.run.act(FRONTENDS[1], Action::Kill);
    drill.await_condition(Name::FrontendDown).await?;
    drill.write().await
}

pub(super) async fn start(drill: &mut Drill) -> Outcome {
    lose_second(drill).await?;
    drill.run.act(FRONTENDS[1], Action::Start);
    Ok(())
}

pub(super) async fn forget(drill: &mut Drill) -> Outcome {
    lose_second(drill).await?;
    for worker in drill.run.workers() {
        drill.restart_worker(worker, |config| config.frontends.truncate(1)).await;
    }
    Ok(())
}

pub(super) async fn separate_addresses(drill: &mut Drill) -> Outcome {
    let shared = drill.run.scenario.frontend_config(FRONTENDS[0]).resp_listen.to_string();
    drill.restart_frontend(FRONTENDS[1], |config| config.resp_advertise = Some(shared)).await;
    drill.await_condition(Name::SharedAddress).await?;
    drill.restart_frontend(FRONTENDS[1], |_| {}).await;
    Ok(())
}

pub(super) async fn align_settings(drill: &mut Drill) -> Outcome {
    drill.restart_frontend(FRONTENDS[1], |config| config.value_bytes_max = 1 << 10).await;
    drill.await_condition(Name::SettingsDiffer).await?;
    drill.restart_frontend(FRONTENDS[1], |config| _ = config.stated.insert("value-bytes-max")).await;
    Ok(())
}
