//! `ROLE`

use tercet_commands::{Args, CommandError, Flag, Reply};

use super::ROW;
use crate::runner::Pending;
use crate::session::clients::Port;
use crate::session::command::{Handler, SessionContext, Spec};

pub(super) const ROLE: Spec = Spec {
    name: "role",
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast],
    summary: "Returns the replication role.",
    since: "2.8.12",
    notes: "Always a master without replicas of the Redis kind: copies are kept by workers.",
    run: Some(Handler::Session(role)),
    ..ROW
};

fn role(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let names = context.gateway.config.sentinel_names.iter().cloned().map(Reply::bulk);
    let role = match context.session.client.peer.port {
        Port::Sentinel => vec![Reply::bulk("sentinel"), Reply::array(names)],
        Port::Combined | Port::Data => {
            vec![Reply::bulk("master"), Reply::Integer(0), Reply::Array(Vec::new())]
        }
    };
    Ok(Pending::Ready(Reply::Array(role)))
}
