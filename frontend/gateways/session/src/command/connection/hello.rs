//! HELLO: version of the protocol, authentication and name in one round trip.

use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, Syntax, Tips, parse_i64, quoted};
use tercet_runner::Pending;

use super::ROW;
use super::client::labels::checked_name;
use crate::clients::Port;
use crate::command::{Handler, SessionContext, Spec};
use crate::discovery;
use crate::encode::Version;
use crate::roles::Roles;

pub(super) static HELLO: Spec = Spec {
    name: "hello",
    arity: -1,
    syntax: Syntax("[protover [AUTH username password] [SETNAME name]]"),
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::NoAuth, Flag::AllowBusy],
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[
        Property::Secrets { after: &["auth"], count: 2 },
        Property::OnSentinelPort,
        Property::LogsInOnRequest,
        Property::NeedsConnection,
    ],
    summary: "Handshakes with the server.",
    since: "6.0.0",
    run: Some(Handler::Session(run)),
    ..ROW
};

const NO_VERSION: &str = "ERR Protocol version is not an integer or out of range";
const UNSUPPORTED: &str = "NOPROTO unsupported protocol version";
const NOT_AUTHENTICATED: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
     HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
     version at the same time";

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let version = if args.is_empty() { None } else { Some(version(&mut args)?) };
    let mut credentials = None;
    let mut name = None;
    while let Some(option) = args.peek().cloned() {
        if args.len() >= 3 && args.take_keyword("AUTH") {
            credentials = Some((args.next_bytes()?, args.next_bytes()?));
        } else if args.len() >= 2 && args.take_keyword("SETNAME") {
            name = Some(checked_name(&args.next_bytes()?)?);
        } else {
            let option = quoted(&option);
            return Err(CommandError::text(format!("ERR Syntax error in HELLO option '{option}'")));
        }
    }
    if let Some((user, password)) = credentials {
        context.session.log_in(context.gateway, &user, password)?;
    }
    if !context.session.authenticated && !discovery::is_open(context.gateway, &context.session.client) {
        return Err(context.session.missing_login(NOT_AUTHENTICATED));
    }
    if let Some(name) = name {
        context.session.client.labels.lock().name = name;
    }
    if let Some(version) = version {
        context.session.set_version(version);
    }
    Ok(Pending::Ready(greeting(context)))
}

fn version(args: &mut Args) -> Result<Version, CommandError> {
    match parse_i64(&args.next_bytes()?) {
        Some(2) => Ok(Version::Resp2),
        Some(3) => Ok(Version::Resp3),
        Some(_) => Err(CommandError::text(UNSUPPORTED)),
        None => Err(CommandError::text(NO_VERSION)),
    }
}

fn greeting(context: &SessionContext<'_>) -> Reply {
    let session = &context.session;

    let peer = &session.client.peer;
    let mut fields = vec![
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(context.gateway.config.redis_version.clone())),
        ("proto", Reply::Integer(session.version().number())),
        ("id", Reply::unsigned(session.client.id)),
        ("mode", Reply::bulk(peer.port.mode(context.gateway.is_cluster()))),
    ];
    if peer.port != Port::Sentinel {
        let is_replica = Roles::new(context.gateway, peer).upstream().is_some();
        fields.push(("role", Reply::bulk(if is_replica { "replica" } else { "master" })));
    }
    fields.push(("modules", Reply::Array(Vec::new())));
    Reply::fields(fields)
}
