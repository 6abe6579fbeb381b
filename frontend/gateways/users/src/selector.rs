//! A selector: commands, and the databases, keys and channels that they may be used with.

use tercet_commands::glob::glob_match;
use tercet_commands::{Flag, Reply};
use tercet_common::Database;
use tercet_table::CommandTable;

use super::commands::Commands;
use super::databases::Databases;
use super::{Denial, Request, Rights, RuleError, is_word};

const ALL: &[u8] = b"*";

#[derive(Clone, Debug, PartialEq, Eq, smart_default::SmartDefault)]
pub(crate) struct Selector {
    #[default(Commands::all(false))]
    commands: Commands,
    #[default(Databases::All)]
    databases: Databases,
    keys: Vec<(Vec<u8>, Rights)>,
    channels: Vec<Vec<u8>>,
}

impl Selector {
    pub(crate) fn unrestricted() -> Self {
        Self {
            commands: Commands::all(true),
            databases: Databases::All,
            keys: vec![(ALL.into(), Rights::BOTH)],
            channels: vec![ALL.into()],
        }
    }

    pub(crate) fn is_unrestricted(&self) -> bool {
        self.commands.allows_all()
            && self.databases == Databases::All
            && self.allows_all_keys(Rights::BOTH)
            && self.channels == [ALL]
    }

    pub(crate) fn apply(&mut self, table: &CommandTable, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => self.keys = vec![(ALL.into(), Rights::BOTH)],
            b"resetkeys" => self.keys.clear(),
            b"allchannels" | b"&*" => self.channels = vec![ALL.into()],
            b"resetchannels" => self.channels.clear(),
            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only([].into()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Databases::parse(list)?,
            b"allcommands" => self.commands = Commands::all(true),
            b"nocommands" => self.commands = Commands::all(false),
            [sign @ (b'+' | b'-'), name @ ..] => self.commands.apply(table, *sign, name)?,
            _ if !is_word(rule) => return Err(RuleError::Syntax),
            [b'~', ..] => self.add_keys(&rule[1..], Rights::BOTH)?,
            [b'%', rest @ ..] => {
                let letters = &rest[..memchr::memchr(b'~', rest).ok_or(RuleError::Syntax)?];
                if letters.is_empty() || !letters.iter().all(|letter| b"rw".contains(letter)) {
                    return Err(RuleError::Syntax);
                }
                let rights = Rights { read: letters.contains(&b'r'), write: letters.contains(&b'w') };
                self.add_keys(&rule[letters.len() + 2..], rights)?;
            }
            [b'&', ..] => self.add_channels(&rule[1..])?,
            _ => return Err(RuleError::Syntax),
        }
        Ok(())
    }

    fn add_keys(&mut self, pattern: &[u8], rights: Rights) -> Result<(), RuleError> {
        if self.allows_all_keys(Rights::BOTH) {
            return Err(RuleError::AfterAll { kind: "keys", items: "patterns" });
        }
        match self.keys.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, had)) => {
                *had = Rights { read: had.read || rights.read, write: had.write || rights.write }
            }
            None => self.keys.push((pattern.into(), rights)),
        }
        // Otherwise the listed rules could have a pattern after `~*`, and not be accepted again.
        if self.allows_all_keys(Rights::BOTH) {
            self.keys.retain(|(pattern, _)| pattern == ALL);
        }
        Ok(())
    }

    fn add_channels(&mut self, pattern: &[u8]) -> Result<(), RuleError> {
        if self.channels == [ALL] {
            return Err(RuleError::AfterAll { kind: "channels", items: "channels" });
        }
        if !self.channels.iter().any(|known| known == pattern) {
            self.channels.push(pattern.into());
        }
        Ok(())
    }

    pub(crate) fn check(&self, request: &Request<'_>) -> Result<(), Denial> {
        let Request { entry, args, databases, keys, any_key, prefixes: (prefixes, rights) } = request;
        if !entry.has(Flag::NoAuth) && !self.commands.allows(entry, args.first().map(|arg| &arg[..])) {
            return Err(Denial::Command(entry.name));
        }
        self.databases.check(databases)?;
        if let Some(at) = keys.iter().position(|(key, needed)| !self.allows_key(key, *needed)) {
            return Err(Denial::Key(at, keys[at].0.clone()));
        }
        if let Some(at) = prefixes.iter().position(|prefix| !self.allows_prefix(prefix, *rights)) {
            return Err(Denial::Key(at, [&prefixes[at], ALL].concat().into()));
        }
        let (channels, are_patterns) = request.channels();
        if let Some(at) = channels.iter().position(|channel| !self.allows_channel(channel, are_patterns)) {
            return Err(Denial::Channel(at, channels[at].clone()));
        }
        any_key.clone().filter(|_| !self.allows_all_keys(Rights::READ)).map_or(Ok(()), Err)
    }

    /// Returns whether the selector allows `database`, or without one all databases.
    pub(crate) fn allows_database(&self, database: Option<Database>) -> bool {
        match &self.databases {
            Databases::All => true,
            Databases::Only(numbers) => database.is_some_and(|it| numbers.contains(&it.get().into())),
        }
    }

    pub(crate) fn allows_key(&self, key: &[u8], needed: Rights) -> bool {
        self.keys.iter().any(|(pattern, rights)| {
            rights.cover(needed) && (pattern == ALL || glob_match(pattern, key, false))
        })
    }

    /// Returns whether the selector grants `needed` on every key that begins with `prefix`. That
    /// takes a pattern which matches the prefix and ends in a wildcard. A pattern whose last `*`
    /// may be escaped, or in brackets, does not count.
    fn allows_prefix(&self, prefix: &[u8], needed: Rights) -> bool {
        self.keys.iter().any(|(pattern, rights)| {
            let is_open = pattern
                .strip_suffix(ALL)
                .is_some_and(|start| !start.ends_with(b"\\") && !start.contains(&b'['));
            rights.cover(needed) && is_open && (pattern == ALL || glob_match(pattern, prefix, false))
        })
    }

    pub(crate) fn allows_all_keys(&self, needed: Rights) -> bool {
        self.keys.iter().any(|(pattern, rights)| pattern == ALL && rights.cover(needed))
    }

    /// Returns whether the selector allows a channel. If `name` is itself a pattern to subscribe
    /// to, it must equal one of the selector's patterns exactly, unless all channels are allowed.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let fits =
            |allowed: &[u8]| if is_pattern { allowed == name } else { glob_match(allowed, name, false) };
        self.channels.iter().any(|allowed| allowed == ALL || fits(allowed))
    }

    /// Returns the ACL rules, separated by spaces, that turn an empty selector into this one.
    pub(crate) fn rules(&self) -> Vec<u8> {
        let reset = if self.channels == [ALL] { Vec::new() } else { vec![b"resetchannels".to_vec()] };
        [
            self.key_rules(),
            reset,
            self.channel_rules(),
            Vec::from_iter(self.databases.rule()),
            self.commands.rules.clone(),
        ]
        .concat()
        .join(&b' ')
    }

    /// Returns the selector's `commands`, `keys` and `channels` fields for the reply to ACL
    /// GETUSER. The field `databases` appears only with a restriction, because older clients do not expect it.
    pub(crate) fn describe(&self) -> Vec<(Reply, Reply)> {
        let field =
            |name: &'static str, rules: &[Vec<u8>]| (Reply::bulk(name), Reply::bulk(rules.join(&b' ')));
        let mut fields = vec![
            field("commands", &self.commands.rules),
            field("keys", &self.key_rules()),
            field("channels", &self.channel_rules()),
        ];
        fields.extend(self.databases.rule().map(|rule| field("databases", &[rule])));
        fields
    }

    fn key_rules(&self) -> Vec<Vec<u8>> {
        let prefix = |rights| match rights {
            Rights::BOTH => "~",
            Rights::READ => "%R~",
            _ => "%W~",
        };
        self.keys.iter().map(|(pattern, rights)| [prefix(*rights).as_bytes(), pattern].concat()).collect()
    }

    fn channel_rules(&self) -> Vec<Vec<u8>> {
        self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat()).collect()
    }
}
