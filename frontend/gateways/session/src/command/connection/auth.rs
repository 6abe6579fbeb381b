//! AUTH.

use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, Syntax, Tips};
use tercet_runner::Pending;
use tercet_users::DEFAULT_USER;

use super::ROW;
use crate::command::{Handler, SessionContext, Spec};

pub(super) static AUTH: Spec = Spec {
    name: "auth",
    arity: -2,
    syntax: Syntax("[username] password"),
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale, Flag::Fast, Flag::NoAuth, Flag::AllowBusy],
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[
        Property::GrantsAccess,
        Property::Secrets { after: &["auth"], count: usize::MAX },
        Property::OnSentinelPort,
        Property::NeedsConnection,
    ],
    summary: "Authenticates the connection.",
    since: "1.0.0",
    complexity: "O(1)",
    run: Some(Handler::Session(run)),
    ..ROW
};

const NO_PASSWORD_SET: CommandError = CommandError::fixed(
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your \
     configuration is correct?",
);

fn run(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let first = args.next_bytes()?;
    let users = &context.gateway.users;
    let (name, password) = match args.is_empty() {
        true if users.is_loaded() && users.default_account().user().takes_any_password => {
            return Err(NO_PASSWORD_SET);
        }
        true => (DEFAULT_USER.into(), first),
        false => (first, args.next_bytes()?),
    };
    args.finish()?;
    context.session.log_in(context.gateway, &name, password)?;
    Ok(Pending::Ready(Reply::OK))
}
