//! CLIENT ID, INFO, LIST.

use std::sync::atomic::Ordering;

use tercet_commands::{Args, CommandError, Keys, Property, Reply, Syntax, Tips, parse_i64, quoted};
use tercet_runner::Pending;

use super::super::ROW;
use super::ADMIN;
use crate::clients::Client;
use crate::command::{Handler, SessionContext, Spec};
use crate::description::describe;

pub(super) static ID: Spec = Spec {
    name: "id",
    arity: 2,
    syntax: Syntax::NONE,
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::OpenToDiscovery],
    summary: "Returns the unique client ID of the connection.",
    since: "5.0.0",
    run: Some(Handler::Session(id)),
    ..ROW
};

pub(super) static INFO: Spec = Spec {
    name: "info",
    arity: 2,
    syntax: Syntax::NONE,
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::ShowsBuffers],
    summary: "Returns information about the connection.",
    since: "6.2.0",
    run: Some(Handler::Session(info)),
    ..ROW
};

pub(super) static LIST: Spec = Spec {
    name: "list",
    arity: -2,
    syntax: Syntax("[TYPE <NORMAL | MASTER | REPLICA | SLAVE | PUBSUB> | ID client-id [client-id ...]]"),
    flags: ADMIN,
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::ShowsBuffers],
    summary: "Lists open connections.",
    since: "2.4.0",
    complexity: "O(N) where N is the number of client connections",
    run: Some(Handler::Session(list)),
    ..ROW
};

fn id(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::unsigned(context.session.client.id)))
}

fn info(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let mut out = String::new();
    describe(&context.session.client, context.gateway, &mut out);
    Ok(Pending::Ready(Reply::Verbatim(out.into())))
}

fn list(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let clients = &context.gateway.clients;
    let chosen = if args.is_empty() {
        clients.all()
    } else if args.len() == 2 && args.take_keyword("TYPE") {
        let wanted = ClientType::parse(&args.next_bytes()?)?;
        clients.all().into_iter().filter(|client| ClientType::of(client) == wanted).collect()
    } else if args.len() >= 2 && args.take_keyword("ID") {
        let ids = args.rest().iter().map(|id| parse_id(id)).collect::<Result<Vec<_>, _>>()?;
        ids.into_iter().filter_map(|id| clients.get(id)).collect()
    } else {
        return Err(CommandError::SYNTAX);
    };
    let mut out = String::new();
    for client in chosen {
        describe(&client, context.gateway, &mut out);
    }
    Ok(Pending::Ready(Reply::Verbatim(out.into())))
}

fn parse_id(text: &[u8]) -> Result<u64, CommandError> {
    let id = parse_i64(text).and_then(|id| u64::try_from(id).ok());
    id.ok_or(CommandError::text("ERR Invalid client ID"))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientType {
    Normal,
    PubSub,
    Replica,
    /// The connection to a replica's master. The filter accepts this type, but no client of Tercet
    /// has it.
    Master,
}

impl ClientType {
    pub(super) fn parse(name: &[u8]) -> Result<Self, CommandError> {
        match &name.to_ascii_lowercase()[..] {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::PubSub),
            b"replica" | b"slave" => Ok(Self::Replica),
            b"master" => Ok(Self::Master),
            _ => Err(CommandError::text(format!("ERR Unknown client type '{}'", quoted(name)))),
        }
    }

    pub(super) fn of(client: &Client) -> Self {
        if client.is_follower.load(Ordering::Relaxed) {
            Self::Replica
        } else if client.is_subscribed() {
            Self::PubSub
        } else {
            Self::Normal
        }
    }
}
