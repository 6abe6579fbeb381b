//! Adds a tip to clap's errors about an unknown option that is a setting, or has another name here.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

use crate::settings::{local, spelling, variable};

/// Adds a tip if one applies. `words` are the arguments after the program's name.
pub(crate) fn add(mut error: Error, tercet: &clap::Command, words: &[String]) -> Error {
    let typed = error.get(ContextKind::InvalidArg).map_or_default(ToString::to_string);
    let subcommands = words.iter().map_while(|word| (!word.starts_with('-')).then_some(word));
    let command = subcommands.fold(tercet, |command, word| command.find_subcommand(word).unwrap_or(command));
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(tip) = for_option(&typed, command, tercet)
    {
        // Clap's own guess goes by spelling alone, and would contradict the tip.
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn for_option(typed: &str, command: &clap::Command, tercet: &clap::Command) -> Option<String> {
    let name = typed.strip_prefix("--")?;
    let is_bare = command.get_name() == tercet.get_name();
    let command = if is_bare { tercet.find_subcommand("up")? } else { command };
    if command.get_name() == "up" && local::is_passed_on(name) {
        return Some(format!(
            "set {}, or write `{name}` into the file of `tercet up --config`",
            variable(name)
        ));
    }
    let meant =
        spelling::closest(name, &Vec::from_iter(command.get_arguments().filter_map(clap::Arg::get_long)))?;
    Some(if is_bare {
        format!("did you mean `tercet up --{meant}`?")
    } else {
        format!("did you mean --{meant}?")
    })
}
