//! CLIENT KILL, in its old form (an address) and its new one (filters).

use std::sync::Arc;

use tercet_commands::{Args, CommandError, Keys, Property, Reply, Syntax, Tips, quoted};
use tercet_runner::Pending;
use tercet_users::Users;

use super::super::ROW;
use super::ADMIN;
use super::list::ClientType;
use crate::clients::Client;
use crate::command::{Handler, SessionContext, Spec};

pub(super) static KILL: Spec = Spec {
    name: "kill",
    arity: -3,
    syntax: Syntax(
        "<<ID client-id | TYPE <NORMAL | MASTER | REPLICA | SLAVE | PUBSUB> | USER username | ADDR address \
         | LADDR address | SKIPME <YES | NO> | MAXAGE seconds ...> | address>",
    ),
    flags: ADMIN,
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::NotRepeatable],
    summary: "Terminates open connections.",
    since: "2.4.0",
    complexity: "O(N) where N is the number of client connections",
    run: Some(Handler::Session(run)),
    ..ROW
};

/// The conditions by which CLIENT KILL selects clients. A client must match all that are given.
#[derive(Default)]
struct Filter {
    id: Option<u64>,
    addr: Option<Vec<u8>>,
    laddr: Option<Vec<u8>>,
    user: Option<Vec<u8>>,
    client_type: Option<ClientType>,
    /// The minimum time, in seconds, for which a client must have been connected to match.
    age_min: u64,
    include_me: bool,
}

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    if args.len() == 1 {
        let addr = args.next_bytes()?.to_vec();
        let filter = Filter { addr: Some(addr), include_me: true, ..Filter::default() };
        let killed = kill(context, &filter);
        if killed.is_empty() {
            return Err(CommandError::text("ERR No such client"));
        }
        return Ok(once_gone(context, Reply::OK, killed));
    }
    let filter = parse(&mut args, &context.gateway.users)?;
    let killed = kill(context, &filter);
    Ok(once_gone(context, Reply::length(killed.len()), killed))
}

fn parse(args: &mut Args, users: &Users) -> Result<Filter, CommandError> {
    let mut filter = Filter::default();
    while !args.is_empty() {
        if args.len() < 2 {
            return Err(CommandError::SYNTAX);
        }
        if args.take_keyword("ID") {
            filter.id = Some(args.next_at_least(1, "ERR client-id should be greater than 0")?.unsigned_abs());
        } else if args.take_keyword("TYPE") {
            filter.client_type = Some(ClientType::parse(&args.next_bytes()?)?);
        } else if args.take_keyword("MAXAGE") {
            filter.age_min = args.next_at_least(1, "ERR maxage should be greater than 0")?.unsigned_abs();
        } else if args.take_keyword("ADDR") {
            filter.addr = Some(args.next_bytes()?.to_vec());
        } else if args.take_keyword("LADDR") {
            filter.laddr = Some(args.next_bytes()?.to_vec());
        } else if args.take_keyword("USER") {
            let user = args.next_bytes()?;
            filter.user = Some(user.to_vec());
            if users.get(&user).is_none() {
                let user = quoted(&user);
                return Err(CommandError::text(format!("ERR No such user '{user}'")));
            }
        } else if args.take_keyword("SKIPME") {
            filter.include_me =
                args.take_choice(&[("NO", true), ("YES", false)]).ok_or(CommandError::SYNTAX)?;
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    Ok(filter)
}

impl Filter {
    fn fits(&self, client: &Client) -> bool {
        self.client_type.is_none_or(|wanted| wanted == ClientType::of(client))
            && client.age().as_secs() >= self.age_min
            && self.id.is_none_or(|id| id == client.id)
            && self.user.as_ref().is_none_or(|user| client.labels.lock().user == *user)
            && self.addr.as_ref().is_none_or(|addr| addr == client.peer.address().as_bytes())
            && self.laddr.as_ref().is_none_or(|laddr| laddr == client.peer.local.as_bytes())
    }
}

/// Returns the clients that were killed. The caller's own connection ends after the reply.
fn kill(context: &mut SessionContext<'_>, filter: &Filter) -> Vec<Arc<Client>> {
    let me = context.session.client.id;
    let mut killed = Vec::new();
    for client in context.gateway.clients.all().iter().filter(|client| filter.fits(client)) {
        if client.id != me {
            client.kill();
        } else if filter.include_me {
            context.session.close = true;
        } else {
            continue;
        }
        killed.push(client.clone());
    }
    killed
}

/// Sends `reply` once the connections of the `killed` clients, except the caller's own, are closed, so that no
/// later command still finds them.
fn once_gone(context: &SessionContext<'_>, reply: Reply, killed: Vec<Arc<Client>>) -> Pending {
    let (clients, me) = (context.gateway.clients.clone(), context.session.client.id);
    Pending::later(async move {
        for client in killed.iter().filter(|client| client.id != me) {
            clients.until_gone(client).await;
        }
        Ok(reply)
    })
}
