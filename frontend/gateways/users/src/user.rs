//! One user: how it logs in and what it may do.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;
use tercet_commands::{CommandError, Reply, quoted};
use tercet_common::Database;
use tercet_table::CommandTable;

use super::selector::Selector;
use super::{Denial, Request, Rights, RuleError};

/// An ACL user: its passwords and its permissions. The default value is a new user, which is
/// disabled and may do nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    is_enabled: bool,
    /// Whether the user can log in with any password, or none: the rule `nopass`.
    pub takes_any_password: bool,
    /// Whether the user has the rule `skip-sanitize-payload`. It is listed but has no effect, since
    /// RESTORE always checks its payload.
    skips_sanitizing: bool,
    password_hashes: Vec<String>,
    root: Selector,
    pub(crate) selectors: Vec<Selector>,
}

/// Returns the SHA-256 of a password in hexadecimal. Redis's ACL rules expose this form, so it
/// cannot be a salted hash.
pub(crate) fn hash(password: &[u8]) -> String {
    format!("{:x}", Bytes::copy_from_slice(&Sha256::digest(password)))
}

impl User {
    /// A user that may do everything.
    pub(crate) fn unrestricted(password_hash: Option<String>) -> Self {
        Self {
            is_enabled: true,
            takes_any_password: password_hash.is_none(),
            password_hashes: password_hash.into_iter().collect(),
            root: Selector::unrestricted(),
            ..Self::default()
        }
    }

    /// The user that ACL SETUSER makes of a new one with these arguments.
    pub fn with_rules(table: &CommandTable, args: &[Bytes]) -> Result<Self, CommandError> {
        let mut user = Self::default();
        user.apply_all(table, args).map(|()| user)
    }

    /// Applies the arguments of ACL SETUSER. After an error the user is partly changed.
    pub fn apply_all(&mut self, table: &CommandTable, args: &[Bytes]) -> Result<(), CommandError> {
        let mut args = args.iter();
        while let Some(first) = args.next() {
            let mut rule = first.to_vec();
            // A selector may be spread over several arguments.
            while rule.starts_with(b"(") && !rule.ends_with(b")") {
                let unmatched = || {
                    CommandError::text(format!(
                        "ERR Unmatched parenthesis in acl selector starting at '{}'.",
                        quoted(first)
                    ))
                };
                rule.push(b' ');
                rule.extend_from_slice(args.next().ok_or_else(unmatched)?);
            }
            self.apply(table, &rule).map_err(|error| {
                CommandError::text(format!("ERR Error in ACL SETUSER modifier '{}': {error}", quoted(&rule)))
            })?;
        }
        Ok(())
    }

    pub(crate) fn apply(&mut self, table: &CommandTable, rule: &[u8]) -> Result<(), RuleError> {
        match &rule.to_ascii_lowercase()[..] {
            [] => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            word @ (b"nopass" | b"resetpass") => {
                self.takes_any_password = word == b"nopass";
                self.password_hashes.clear();
            }
            b"clearselectors" => self.selectors.clear(),
            b"reset" => *self = Self::default(),
            [b'>', ..] => self.add_password(hash(&rule[1..])),
            [b'#', ..] => self.add_password(parse_hash(&rule[1..])?),
            [b'<', ..] => self.remove_password(&hash(&rule[1..]))?,
            [b'!', ..] => self.remove_password(&parse_hash(&rule[1..])?)?,
            [b'(', .., b')'] => {
                let mut selector = Selector::default();
                let inner = rule[1..rule.len() - 1].split(u8::is_ascii_whitespace);
                inner.filter(|rule| !rule.is_empty()).try_for_each(|rule| selector.apply(table, rule))?;
                self.selectors.push(selector);
            }
            _ => self.root.apply(table, rule)?,
        }
        Ok(())
    }

    pub(crate) fn set_only_password(&mut self, hash: String) {
        self.password_hashes.clear();
        self.add_password(hash);
    }

    fn add_password(&mut self, hash: String) {
        self.takes_any_password = false;
        if !self.password_hashes.contains(&hash) {
            self.password_hashes.push(hash);
        }
    }

    fn remove_password(&mut self, hash: &str) -> Result<(), RuleError> {
        let at =
            self.password_hashes.iter().position(|known| known == hash).ok_or(RuleError::NoSuchPassword)?;
        self.password_hashes.remove(at);
        Ok(())
    }

    /// Whether a client may log in with this password, or without one.
    pub fn admits(&self, password: Option<&[u8]>) -> bool {
        let is_known = |hash: String| {
            self.password_hashes.iter().any(|known| known.as_bytes().ct_eq(hash.as_bytes()).into())
        };
        self.is_enabled && (self.takes_any_password || password.map(hash).is_some_and(is_known))
    }

    pub(crate) fn password_hashes(&self) -> impl Iterator<Item = &str> {
        self.password_hashes.iter().map(String::as_str)
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    pub fn is_unrestricted(&self) -> bool {
        self.root.is_unrestricted()
    }

    /// Whether both users have the same rules for commands, keys and channels, however they log in.
    pub fn has_rules_of(&self, other: &Self) -> bool {
        self.root == other.root && self.selectors == other.selectors
    }

    pub fn check(&self, request: &Request<'_>) -> Result<(), Denial> {
        let Err(mut closest) = self.root.check(request) else { return Ok(()) };
        for selector in &self.selectors {
            let Err(denial) = selector.check(request) else { return Ok(()) };
            closest = closest.max(denial);
        }
        Err(closest)
    }

    /// Whether any selector lets the user read this key in `database`, or without one in all databases.
    pub(crate) fn may_read(&self, database: Option<Database>, key: &[u8]) -> bool {
        self.selectors_of(database).any(|selector| selector.allows_key(key, Rights::READ))
    }

    pub(crate) fn may_read_all(&self, database: Option<Database>) -> bool {
        self.selectors_of(database).any(|selector| selector.allows_all_keys(Rights::READ))
    }

    fn selectors_of(&self, database: Option<Database>) -> impl Iterator<Item = &Selector> {
        self.selectors.iter().chain([&self.root]).filter(move |selector| selector.allows_database(database))
    }

    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().chain([&self.root]).any(|selector| selector.allows_channel(name, is_pattern))
    }

    fn flags(&self) -> impl Iterator<Item = &'static str> {
        let state = if self.is_enabled { "on" } else { "off" };
        let payload = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        [Some(state), self.takes_any_password.then_some("nopass"), Some(payload)].into_iter().flatten()
    }

    /// Returns the user's line in ACL LIST, without the additional selectors at its end.
    pub(crate) fn line_without_selectors(&self, name: &[u8]) -> Vec<u8> {
        let mut words = vec![b"user".to_vec(), name.to_vec()];
        words.extend(self.flags().map(Vec::from));
        words.extend(self.password_hashes.iter().map(|hash| format!("#{hash}").into_bytes()));
        words.push(self.root.rules());
        words.join(&b' ')
    }

    /// Returns the user's line in ACL LIST.
    pub fn line(&self, name: &[u8]) -> Vec<u8> {
        let selectors =
            self.selectors.iter().flat_map(|selector| [b" (", &selector.rules()[..], b")"].concat());
        self.line_without_selectors(name).into_iter().chain(selectors).collect()
    }

    /// The reply to ACL GETUSER.
    pub fn describe(&self) -> Reply {
        let mut fields = vec![
            (Reply::bulk("flags"), Reply::Set(self.flags().map(Reply::bulk).collect())),
            (Reply::bulk("passwords"), Reply::array(self.password_hashes.iter().cloned().map(Reply::bulk))),
        ];
        fields.extend(self.root.describe());
        let selectors = self.selectors.iter().map(|selector| Reply::Map(selector.describe()));
        fields.push((Reply::bulk("selectors"), Reply::array(selectors)));
        Reply::Map(fields)
    }
}

fn parse_hash(text: &[u8]) -> Result<String, RuleError> {
    let is_hash = text.len() == 64 && text.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    is_hash.then(|| String::from_utf8_lossy(text).into_owned()).ok_or(RuleError::BadHash)
}

#[cfg(test)]
mod tests {
    use tercet_commands::testing::words;

    use super::*;
    use crate::testing::TABLE;

    fn user(rules: &str) -> User {
        User::with_rules(&TABLE, &words(rules)).unwrap()
    }

    #[test]
    fn a_call_needs_one_selector_that_allows_its_command_its_database_and_all_its_keys() {
        let key = |at, name: &'static str| Err(Denial::Key(at, name.into()));
        for (rules, line, expected) in [
            ("~*", "GET a", Err(Denial::Command("get"))),
            ("~* +@all", "GET a", Ok(())),
            ("~* +@all -get", "GET a", Err(Denial::Command("get"))),
            ("~* +@all -get", "SET a 1", Ok(())),
            ("~* +@read", "SET a 1", Err(Denial::Command("set"))),
            ("+config", "CONFIG GET", Ok(())),
            ("+select|1", "SELECT 1", Ok(())),
            ("+select|1", "SELECT 2", Err(Denial::Command("select"))),
            ("~* +@all db=1", "GET a", Err(Denial::Database("0".into()))),
            ("%W~a +@all", "SET a 1", Ok(())),
            ("%W~a +@all", "SET a 1 GET", key(0, "a")),
            ("~a +@all (~b +@all)", "GET b", Ok(())),
            ("~a +@all (~b +@all)", "MGET a b", key(1, "b")),
        ] {
            let words = words(line);
            let request = Request::new(TABLE.resolve(&words).unwrap(), &words, Database::ZERO);
            assert_eq!(user(rules).check(&request), expected, "{rules}: {line}");
        }
    }

    #[test]
    fn a_user_is_unrestricted_only_with_every_command() {
        let is_unrestricted = |commands| user(&format!("~* &* {commands}")).is_unrestricted();
        assert!(["+@all", "+@all -get +get", "+@all -vadd"].into_iter().all(is_unrestricted));
        assert!(!["-@all", "+@all -get", "+get"].into_iter().any(is_unrestricted));
    }
}
