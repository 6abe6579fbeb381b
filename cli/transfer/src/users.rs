//! Turns the lines of a source's ACL LIST into rules for Tercet. A user may lose what Tercet lacks, but a restriction is
//! never dropped: a user with one that Tercet cannot enforce is refused.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use redis::{Cmd, cmd};
use tercet_commands::Category;
use tercet_session::command::table::TABLE;
use tercet_users::{DEFAULT_USER, User};

use crate::client::{Client, info_fields};

/// A user of a source.
pub(crate) struct Listed {
    pub(crate) name: Vec<u8>,
    /// The user's rules, or the reason why it cannot be copied.
    pub(crate) rules: Result<Rules, String>,
}

pub(crate) struct Rules {
    /// The arguments of ACL SETUSER for a new user.
    pub(crate) args: Vec<Bytes>,
    /// The user that `args` make.
    pub(crate) user: User,
    /// The source's rules that name what Tercet has never heard of. They are not among `args`.
    pub(crate) left_out: Vec<String>,
}

impl Rules {
    /// The command that gives these rules, and no others, to the user `name`.
    pub(crate) fn command(&self, name: &[u8]) -> Cmd {
        let args = Vec::from_iter(self.args.iter().map(|arg| &arg[..]));
        cmd("ACL").arg("SETUSER").arg(name).arg("reset").arg(args).clone()
    }
}

impl Listed {
    pub(crate) fn is_default(&self) -> bool {
        self.name == DEFAULT_USER
    }

    pub(crate) fn user(&self) -> Option<&User> {
        self.rules.as_ref().ok().map(|rules| &rules.user)
    }

    pub(crate) fn label(&self) -> String {
        format!("user {}", self.name.escape_ascii())
    }
}

/// What a source means by its rules. The default is right for Tercet.
#[derive(Default)]
pub(crate) struct Dialect {
    /// The source's commands in each category that it has told them for, all in lower case.
    categories: HashMap<Vec<u8>, Vec<Vec<u8>>>,
    /// Whether the source is older than Redis 6.2, so that every user may use all channels.
    lacks_channel_rules: bool,
}

/// Reads the users of a running server, without retries. Returns `None` if it does not list them.
pub(crate) fn ask(server: &mut Client) -> anyhow::Result<Option<Vec<Listed>>> {
    let Some(lines) = server.ask::<Vec<Vec<u8>>>(cmd("ACL").arg("LIST"))? else { return Ok(None) };
    let info = info_fields(&server.ask::<String>(cmd("INFO").arg("server"))?.unwrap_or_default());
    let lacks_channel_rules = info.get("redis_version").is_some_and(|version| version.starts_with("6.0."));
    let mut dialect = Dialect { lacks_channel_rules, ..Dialect::default() };
    let rules = lines.iter().flat_map(|line| line.split(u8::is_ascii_whitespace));
    let categories = rules.filter_map(|rule| category_in(rule.strip_suffix(b")").unwrap_or(rule)));
    for category in HashSet::<Vec<u8>>::from_iter(categories) {
        if let Some(names) = server.ask::<Vec<Vec<u8>>>(cmd("ACL").arg("CAT").arg(&category))? {
            dialect.categories.insert(category, names.iter().map(|name| name.to_ascii_lowercase()).collect());
        }
    }
    Ok(Some(dialect.read(lines.iter().map(Vec::as_slice))))
}

/// The category that a rule names, in lower case, unless it is `@all`.
fn category_in(rule: &[u8]) -> Option<Vec<u8>> {
    let [b'+' | b'-', b'@', name @ ..] = rule else { return None };
    Some(name.to_ascii_lowercase()).filter(|name| name != b"all")
}

/// Whether Tercet accepts a rule about a command or a category.
fn is_known(rule: &[u8]) -> bool {
    User::with_rules(&TABLE, &[Bytes::copy_from_slice(rule)]).is_ok()
}

impl Dialect {
    /// Reads lines as ACL LIST or an ACL file has them. Empty lines and comments are skipped.
    pub(crate) fn read<'a>(&self, lines: impl Iterator<Item = &'a [u8]>) -> Vec<Listed> {
        let (mut users, mut names) = (Vec::new(), HashSet::new());
        for (line, number) in lines.zip(1_u64..) {
            let words = Vec::from_iter(line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty()));
            let (name, rules) = match &words[..] {
                [] | [[b'#', ..], ..] => continue,
                [b"user", name, ..] if !names.insert(*name) => {
                    (name.to_vec(), Err("it is listed twice".to_owned()))
                }
                [b"user", name, rules @ ..] => (name.to_vec(), self.translate(rules)),
                _ => (
                    format!("in line {number}").into(),
                    Err("the line does not begin with `user NAME`".to_owned()),
                ),
            };
            users.push(Listed { name, rules });
        }
        users
    }

    fn translate(&self, words: &[&[u8]]) -> Result<Rules, String> {
        let (mut args, mut left_out) = (Vec::new(), Vec::new());
        if self.lacks_channel_rules {
            args.push(Bytes::from("&*"));
        }
        // Selectors come last, and only they begin with a parenthesis. A pattern may end with one, so each selector
        // becomes one argument.
        for part in words.chunk_by(|_, next| !next.starts_with(b"(")) {
            let text = part.join(&b' ');
            let selector = text.strip_prefix(b"(").map(|rest| rest.strip_suffix(b")"));
            let inner =
                selector.unwrap_or(Some(&text)).ok_or("a selector does not end with a parenthesis")?;
            let mut rules = Vec::new();
            for rule in inner.split(|byte| *byte == b' ') {
                self.push_rule(rule, &mut rules, &mut left_out)?;
            }
            match selector {
                Some(_) => args.push([b"(", &rules.join(&b' ')[..], b")"].concat().into()),
                None => args.extend(rules.into_iter().map(Bytes::from)),
            }
        }
        let user = User::with_rules(&TABLE, &args).map_err(|error| error.to_string())?;
        Ok(Rules { args, user, left_out })
    }

    /// Appends the rules that have the effect in Tercet which `rule` has at the source.
    fn push_rule(
        &self,
        rule: &[u8],
        rules: &mut Vec<Vec<u8>>,
        left_out: &mut Vec<String>,
    ) -> Result<(), String> {
        let shown = || rule.escape_ascii().to_string();
        // Dragonfly writes `$all` or `$3` where Valkey has `alldbs` or `db=3`.
        if let Some(database) = rule.strip_prefix(b"$") {
            rules.extend((database != b"all").then(|| [b"db=", database].concat()));
            return Ok(());
        }
        let [sign @ (b'+' | b'-'), name @ ..] = rule else {
            rules.push(rule.to_vec());
            return Ok(());
        };
        let (forbids, is_known, category) = (*sign == b'-', is_known(rule), category_in(rule));
        let members = category.as_ref().and_then(|category| self.categories.get(category));
        if is_known {
            rules.push(rule.to_vec());
        } else {
            // Tercet may run what the rule forbids: a command of the category, or a first argument of a command.
            let command = name.split(|byte| *byte == b'|').next().and_then(|command| TABLE.find(command));
            let may_apply = category.is_some() && members.is_none()
                || command.is_some_and(|command| command.spec.subcommands.is_empty());
            if forbids && may_apply {
                return Err(format!("Tercet cannot tell what its rule {} forbids", shown()));
            }
            left_out.push(shown());
        }
        // The source's category may have commands that Tercet has, but in other categories.
        let own = category.and_then(|category| Category::named(&category));
        for entry in members.into_iter().flatten().filter_map(|member| TABLE.find(member)) {
            let is_covered = own.is_some_and(|own| entry.spec.is_in(own));
            if !is_covered && (forbids || !is_known && entry.spec.subcommands.is_empty()) {
                rules.push([&[*sign], entry.name.as_bytes()].concat());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The arguments for a user with these rules and then those that are left out, or the reason for its refusal.
    fn translated(dialect: &Dialect, rules: &str) -> String {
        match dialect.read([format!("user app {rules}").as_bytes()].into_iter()).remove(0).rules {
            Ok(Rules { args, left_out, .. }) => {
                let args = Vec::from_iter(args.iter().map(|arg| arg.escape_ascii().to_string()));
                format!("{} / {}", args.join(", "), left_out.join(", "))
            }
            Err(reason) => reason,
        }
    }

    #[test]
    fn only_rules_that_can_have_no_effect_are_left_out() {
        for (rules, expected) in [
            ("on +@all -vadd -@array alldbs $all", "on, +@all, -vadd, -@array, alldbs / "),
            ("+@all -cl.throttle +new -client|new +@new", "+@all / -cl.throttle, +new, -client|new, +@new"),
            ("+get (~a) alldbs +set -new) (+new)", "+get, (~a) alldbs +set), () / -new, +new"),
            ("+@all -@new", "Tercet cannot tell what its rule -@new forbids"),
            ("+@all -get|secret", "Tercet cannot tell what its rule -get|secret forbids"),
            ("db=0,2 +@all", "db=0,2, +@all / "),
            ("(resetdbs +get)", "(resetdbs +get) / "),
            ("+@all $3", "+@all, db=3 / "),
            ("(~a +get", "a selector does not end with a parenthesis"),
            ("+@all readonly", "ERR Error in ACL SETUSER modifier 'readonly': Syntax error"),
        ] {
            assert_eq!(translated(&Dialect::default(), rules), expected);
        }
    }

    #[test]
    fn a_category_forbids_all_that_it_forbids_at_the_source() {
        let category =
            |name: &str, commands: &str| (name.into(), commands.split(' ').map(Vec::from).collect());
        let categories =
            [category("replication", "psync replping client"), category("dangerous", "keys get")];
        let dialect = Dialect { categories: categories.into(), lacks_channel_rules: false };
        for (rules, expected) in [
            ("+@all -@replication", "+@all, -psync, -client / -@replication"),
            ("+@REPLICATION", "+psync / +@REPLICATION"),
            ("+@all -@dangerous +get", "+@all, -@dangerous, -get, +get / "),
            ("+@dangerous", "+@dangerous / "),
        ] {
            assert_eq!(translated(&dialect, rules), expected);
        }
    }

    #[test]
    fn users_from_before_the_rules_for_channels_keep_all_channels() {
        let dialect = Dialect { lacks_channel_rules: true, ..Dialect::default() };
        assert_eq!(translated(&dialect, "on +@all"), "&*, on, +@all / ");
    }

    #[test]
    fn no_line_of_a_file_is_skipped_unless_it_says_nothing() {
        let file = "# note\n\nuser\ta  on\r\nusr b on\nuser a off\nuser c";
        let users = Dialect::default().read(file.split('\n').map(str::as_bytes));
        let outcomes =
            Vec::from_iter(users.iter().map(|user| format!("{} {}", user.label(), user.rules.is_ok())));
        assert_eq!(outcomes, ["user a true", "user in line 4 false", "user a false", "user c true"]);
    }

    proptest! {
        #[test]
        fn no_line_panics_or_makes_a_restricted_user_unrestricted(
            rules in r"( \(?([+-]@?(new|vadd|array|)(\|x)?|~a|db=1|.{0,2})\)?){0,6}"
        ) {
            let line = format!("user app ~* &* +@all -get{rules}");
            let users = Dialect::default().read([line.as_bytes()].into_iter());
            prop_assert!(users[0].user().is_none_or(|user| !user.is_unrestricted()));
        }
    }
}
