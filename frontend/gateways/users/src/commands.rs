//! The commands that a selector allows: the rules that begin with `+` or `-`.

use std::collections::BTreeSet;

use tercet_commands::{Category, Property};
use tercet_table::{CommandTable, Entry};

use super::missing::is_missing;
use super::{RuleError, is_word};

/// Whether Redis has subcommands for this command, so that a rule cannot name any other first argument. DEBUG and
/// the commands of modules, such as JSON.DEBUG, have them only in Tercet.
fn has_subcommands_in_redis(entry: &Entry) -> bool {
    !entry.spec.subcommands.is_empty() && !entry.is(Property::OwnSubcommands)
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Grant {
    Always,
    /// The command is allowed only with one of these first arguments, in lower case, as in the rule
    /// `+select|1`. The set is usually empty, which denies the command.
    With(BTreeSet<Vec<u8>>),
}

impl Grant {
    fn new(is_allowed: bool) -> Self {
        if is_allowed { Self::Always } else { Self::With(BTreeSet::new()) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commands {
    /// The permission for all commands while `grants` is empty.
    initial: Grant,
    /// The permission for each command and subcommand, indexed by [`Entry::id`]. It is empty until a rule singles some out.
    grants: Vec<Grant>,
    /// The ACL rules from which `grants` was computed, beginning with `+@all` or `-@all`. Only the
    /// rules are stored, so a category also covers commands that a later release adds to it.
    pub(crate) rules: Vec<Vec<u8>>,
}

impl Commands {
    pub(crate) fn all(are_allowed: bool) -> Self {
        let rule = if are_allowed { "+@all" } else { "-@all" };
        Self { initial: Grant::new(are_allowed), grants: Vec::new(), rules: vec![rule.into()] }
    }

    pub(crate) fn allows_all(&self) -> bool {
        match &self.grants[..] {
            [] => self.initial == Grant::Always,
            grants => grants.iter().all(|grant| *grant == Grant::Always),
        }
    }

    pub(crate) fn allows(&self, entry: &Entry, first_argument: Option<&[u8]>) -> bool {
        match self.grants.get(entry.id).unwrap_or(&self.initial) {
            Grant::Always => true,
            Grant::With(allowed) => first_argument
                .is_some_and(|argument| allowed.iter().any(|one| one.eq_ignore_ascii_case(argument))),
        }
    }

    fn grant_mut(&mut self, table: &CommandTable, entry: &Entry) -> &mut Grant {
        self.grants.resize(table.entries().len(), self.initial.clone());
        &mut self.grants[entry.id]
    }

    /// Applies `+name` or `-name`, given in lower case.
    pub(crate) fn apply(&mut self, table: &CommandTable, sign: u8, name: &[u8]) -> Result<(), RuleError> {
        let is_allowed = sign == b'+';
        if name == b"@all" {
            *self = Self::all(is_allowed);
            return Ok(());
        }
        let set = |entry: &Entry| *self.grant_mut(table, entry) = Grant::new(is_allowed);
        if let Some(category) = name.strip_prefix(b"@").and_then(Category::named) {
            table.entries().iter().filter(|entry| entry.spec.is_in(category)).for_each(set);
        } else if let Some(entry) = table.find(name) {
            entry.subcommands(table).chain([entry]).for_each(set);
        } else if !is_missing(name) {
            if !is_allowed {
                return Err(RuleError::UnknownCommand);
            }
            self.allow_first_argument(table, name)?;
        }
        let is_overridden = |rule: &[u8]| matches!(rule[1..].strip_prefix(name), Some([] | [b'|', ..]));
        self.rules.retain(|rule| !is_overridden(rule));
        self.rules.push([&[sign], name].concat());
        Ok(())
    }

    fn allow_first_argument(&mut self, table: &CommandTable, name: &[u8]) -> Result<(), RuleError> {
        let bar = memchr::memrchr(b'|', name).ok_or(RuleError::UnknownCommand)?;
        let (entry, argument) =
            (table.find(&name[..bar]).ok_or(RuleError::UnknownCommand)?, &name[bar + 1..]);
        if entry.words > 1 {
            return Err(RuleError::ArgumentOfSubcommand);
        }
        if argument.is_empty() || !is_word(argument) {
            return Err(RuleError::Syntax);
        }
        if has_subcommands_in_redis(entry) {
            return Err(RuleError::UnknownCommand);
        }
        if let Grant::With(allowed) = self.grant_mut(table, entry) {
            allowed.insert(argument.to_vec());
        }
        Ok(())
    }
}
