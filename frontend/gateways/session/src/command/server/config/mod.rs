//! CONFIG and its subcommands.

mod kept;
mod parameters;
mod syntax;

use std::time::Duration;

use bytes::Bytes;
use tercet_commands::glob::glob_match;
use tercet_commands::{
    Args, CommandError, Flag, Keys, Property, Reply, ResponsePolicy, Syntax, Tips, quoted,
};
use tercet_runner::{Pending, atomic};
use tokio::time::timeout;

pub use self::kept::apply_kept_parameters;
use self::parameters::{PARAMETERS, Parameter, Set};
use super::ROW;
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec};
use crate::freshness::Cached;
use crate::gateway::Gateway;
use crate::neighbours::documents::enforce;

const FLAGS: &[Flag] = &[Flag::Admin, Flag::NoScript, Flag::Loading, Flag::Stale];

pub(super) static CONFIG: Spec = Spec {
    name: "config",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "A container for server configuration commands.",
    since: "2.0.0",
    complexity: "Depends on subcommand.",
    subcommands: &[
        &Spec {
            name: "get",
            arity: -3,
            syntax: Syntax("parameter [parameter ...]"),
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::HintsAtDataServer],
            summary: "Returns the effective values of configuration parameters.",
            since: "2.0.0",
            complexity: "O(N) when N is the number of configuration parameters provided",
            notes: "The password is not shown.",
            run: Some(Handler::Session(get)),
            ..ROW
        },
        &HELP,
        &Spec {
            name: "resetstat",
            arity: 2,
            syntax: Syntax::NONE,
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            summary: "Resets the server's statistics.",
            since: "2.0.0",
            run: Some(Handler::Session(reset_stat)),
            ..ROW
        },
        &Spec {
            name: "rewrite",
            arity: 2,
            syntax: Syntax::NONE,
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            summary: "Is refused: settings are kept outside the server.",
            since: "2.8.0",
            notes: "Always an error.",
            run: Some(Handler::Session(rewrite)),
            ..ROW
        },
        &Spec {
            name: "set",
            arity: -4,
            syntax: Syntax("parameter value [parameter value ...]"),
            flags: FLAGS,
            keys: Keys::NONE,
            tips: Tips::AllNodes(ResponsePolicy::AllSucceeded),
            properties: &[Property::GrantsAccess, Property::Secrets { after: SECRET_PARAMETERS, count: 1 }],
            summary: "Sets configuration parameters in-flight.",
            since: "2.0.0",
            complexity: "O(N) when N is the number of configuration parameters provided",
            notes: "`requirepass`, `maxmemory`, `maxmemory-policy`, `maxclients` and `notify-keyspace-events` are stored. [Other parameters](differences.md#config) last until all frontends have stopped.",
            run: Some(Handler::Session(set)),
            ..ROW
        },
    ],
    ..ROW
};

/// The parameters whose values MONITOR and the slow log hide in CONFIG SET.
const SECRET_PARAMETERS: &[&str] =
    &["requirepass", "masterauth", "masteruser", "tls-key-file-pass", "tls-client-key-file-pass"];

/// The parameter that stands for the passwords of the user `default`. Only their hashes are kept, with the
/// users.
const PASSWORD: &str = "requirepass";
/// The longest value that CONFIG SET takes.
const VALUE_BYTES_MAX: usize = 4_096;
/// How long CONFIG SET waits for a new `maxmemory` to be met. Below the timeouts of client libraries.
const ENFORCEMENT_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns the present value of a parameter, or an empty string for an unknown one.
pub(crate) fn value(gateway: &Gateway, name: &str) -> String {
    Parameter::find(name.as_bytes()).map_or_default(|parameter| parameter.value(gateway))
}

/// The parameters that CONFIG SET has changed, for [`restore_parameter`] at the next active frontend.
pub fn changed_parameters(gateway: &Gateway) -> impl Iterator<Item = (String, String)> {
    gateway.parameters.lock().clone().into_iter().map(|(name, value)| (name.to_owned(), value))
}

/// Applies a saved value of a CONFIG SET parameter. A name or value that this release does not
/// accept is ignored.
pub fn restore_parameter(gateway: &Gateway, name: &str, value: &str) {
    if let Some(parameter) = Parameter::find(name.as_bytes())
        && let Ok(value) = check(gateway, parameter, value.as_bytes())
    {
        parameter.apply(gateway, value);
    }
}

fn get(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let patterns = args.rest();
    let mut fields = Vec::new();
    for parameter in PARAMETERS.iter().filter(|parameter| parameter.name != PASSWORD) {
        let names =
            parameter.names().filter_map(|name| patterns.iter().find_map(|pattern| matched(name, pattern)));
        fields.extend(names.map(|name| (Reply::Bulk(name), Reply::bulk(parameter.value(context.gateway)))));
    }
    Ok(Pending::Ready(Reply::Map(fields)))
}

/// Returns the name under which CONFIG GET shows a parameter, if `pattern` matches it. A plain name keeps the
/// client's spelling.
fn matched(name: &'static str, pattern: &Bytes) -> Option<Bytes> {
    if pattern.eq_ignore_ascii_case(name.as_bytes()) {
        return Some(pattern.clone());
    }
    glob_match(pattern, name.as_bytes(), true).then(|| name.into())
}

/// Runs CONFIG SET. Every pair of name and value is checked before the first is applied, so an
/// invalid one changes nothing.
fn set(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    if !args.len().is_multiple_of(2) {
        return Err(CommandError::SYNTAX);
    }
    let (mut changes, mut password) = (Vec::<(&Parameter, String)>::new(), None);
    while !args.is_empty() {
        let (name, value) = (args.next_bytes()?, args.next_bytes()?);
        let Some(parameter) = Parameter::find(&name) else {
            let name = quoted(&name);
            return Err(CommandError::text(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            )));
        };
        if parameter.name == PASSWORD && password.replace(value.clone()).is_none() {
            continue;
        }
        if parameter.name == PASSWORD || changes.iter().any(|(earlier, _)| earlier.name == parameter.name) {
            return Err(failed(parameter, "duplicate parameter"));
        }
        let value = check(context.gateway, parameter, &value).map_err(|reason| failed(parameter, &reason))?;
        changes.push((parameter, value));
    }
    let gateway = context.gateway.clone();
    Ok(atomic::start(async move {
        // The stored values go first, because they alone can fail.
        if let Some(password) = password {
            gateway.users.set_default_password(password).await?;
            enforce(&gateway, Cached::Users).await?;
        }
        let limit = gateway.hub().size_limit();
        let before = limit.settings();
        let named = Vec::from_iter(changes.iter().map(|(parameter, value)| (parameter.name, value.as_str())));
        gateway.users.kept().store_parameters(&named).await?;
        apply_kept_parameters(&gateway);
        for (parameter, value) in changes.into_iter().filter(|(it, _)| !gateway.users.kept().decides(it.name))
        {
            parameter.apply(&gateway, value);
        }
        if limit.is_set() && limit.settings() != before {
            // The client's next command should find the new limit in force.
            _ = timeout(ENFORCEMENT_TIMEOUT, limit.until_enforced()).await;
        }
        Ok(Reply::OK)
    }))
}

/// Returns the normalized form of a new value for a parameter, or the reason why the parameter cannot have
/// it.
fn check(gateway: &Gateway, parameter: &Parameter, value: &[u8]) -> Result<String, String> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(format!("argument must be at most {VALUE_BYTES_MAX} bytes long"));
    }
    let text = String::from_utf8_lossy(value);
    match parameter.set {
        Set::Never => Err("can't set immutable config".to_owned()),
        Set::Accepted(syntax, _) => syntax.normalize(&text),
        Set::Refused(syntax, reason) => {
            let value = syntax.normalize(&text)?;
            if value == parameter.value(gateway) {
                Ok(value)
            } else {
                Err(format!("can't set immutable config: {reason}"))
            }
        }
    }
}

fn failed(parameter: &Parameter, reason: &str) -> CommandError {
    let name = parameter.name;
    CommandError::text(format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}"))
}

fn reset_stat(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    context.gateway.stats.clear();
    context.gateway.users.log().clear_totals();
    context.gateway.hub().size_limit().take_evicted_keys();
    Ok(Pending::Ready(Reply::OK))
}

fn rewrite(_: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Err(CommandError::text("ERR The server is running without a config file"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_sorted_and_unique() {
        assert!(PARAMETERS.is_sorted_by(|a, b| a.name < b.name));
    }
}
