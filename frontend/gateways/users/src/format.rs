//! How users are stored: lines of words, separated by single spaces.
//!
//! ```text
//! users 1                       the version of the format
//! setting HASH TIME             the last `password` setting, and when that was read or a command last replaced a password
//! user NAME RULE…               as in ACL LIST
//! selector RULE…                of the user above
//! ```
//!
//! HASH is `-` if there has been no setting, and the line is left out if no password has been replaced either.
//! `default` is left out if it is unrestricted and has no password. Release 0.7.0 and earlier also leave it out if it has
//! just the password of the setting, and neither write nor read TIME. Release 0.8.0 writes a further word,
//! which is ignored.

use std::collections::BTreeMap;

use bytes::Bytes;
use tercet_common::UnixMillis;
use tercet_table::CommandTable;

use super::selector::Selector;
use super::{DEFAULT_USER, PasswordSetting, RuleError, User};

pub(crate) const EMPTY: &[u8] = b"users 1";
/// Stands for the hash of the last setting if there has been none.
const NO_SETTING: &str = "-";

/// All users by name. `default` is always among them.
pub type Directory = BTreeMap<Bytes, User>;

/// The stored users, as a frontend with a certain `password` setting sees them.
#[derive(Debug, PartialEq)]
pub(crate) struct Stored {
    pub(crate) users: Directory,
    /// The last setting that has given `default` its password.
    setting: Option<PasswordSetting>,
    /// Whether the frontend's settings have changed anything, so that the text has to be stored again.
    pub(crate) is_changed: bool,
}

/// Whether a `password` setting that was read at `read_at` replaces `last`, the stored one. `is_its_hash` recognizes its
/// hash. A setting that was read before the stored one is outdated: its frontend has merely yet to be restarted.
pub(crate) fn is_new(
    last: Option<&PasswordSetting>,
    read_at: UnixMillis,
    is_its_hash: impl Fn(&str) -> bool,
) -> bool {
    last.is_none_or(|last| {
        // A time in the future came from a wrong clock, and must not hold a password back.
        let is_outdated = read_at < last.read_at && last.read_at <= UnixMillis::now();
        !is_outdated && !is_its_hash(&last.hash)
    })
}

/// Returns the stored setting of a valid text, without parsing its users.
pub(crate) fn last_setting(text: &[u8]) -> Option<PasswordSetting> {
    let line = text.split(|byte| *byte == b'\n').nth(1)?;
    parse_setting(line.strip_prefix(b"setting ")?.split(|byte| *byte == b' '))
}

fn parse_setting<'a>(words: impl Iterator<Item = &'a [u8]>) -> Option<PasswordSetting> {
    let mut words = words.map(String::from_utf8_lossy);
    let hash = words.next()?.into_owned();
    let time = words.next().map_or(Ok(0), |time| time.parse()).ok()?;
    Some(PasswordSetting { hash, read_at: UnixMillis(time) })
}

impl Stored {
    /// Applies a command's `edit` to the users. If that replaces a password of `default`, every setting that was read
    /// before `now` is outdated, so that no standby brings the password back when it takes over.
    pub(crate) fn edit<T>(&mut self, now: UnixMillis, edit: impl FnOnce(&mut Directory) -> T) -> T {
        let hashes = |users: &Directory| {
            Vec::from_iter(
                users.get(DEFAULT_USER).into_iter().flat_map(User::password_hashes).map(str::to_owned),
            )
        };
        let before = hashes(&self.users);
        let output = edit(&mut self.users);
        let after = hashes(&self.users);
        if !after.is_empty() && before.iter().any(|hash| !after.contains(hash)) {
            let hash = self.setting.take().map_or_else(|| NO_SETTING.to_owned(), |setting| setting.hash);
            self.setting = Some(PasswordSetting { hash, read_at: now });
        }
        output
    }

    /// Enables `default` with all permissions, and with the password of the setting `own` or none.
    pub(crate) fn reset_default(&mut self, own: Option<&PasswordSetting>) {
        self.users.insert(DEFAULT_USER.into(), User::unrestricted(own.map(|own| own.hash.clone())));
        (self.setting, self.is_changed) = (own.cloned(), true);
    }
}

/// Encodes all users as the text that is stored in the cluster.
pub(crate) fn encode(Stored { users, setting, .. }: &Stored) -> Bytes {
    let mut lines = vec![EMPTY.to_vec()];
    if let Some(PasswordSetting { hash, read_at }) = setting {
        lines.push(format!("setting {hash} {}", read_at.0).into_bytes());
    }
    let is_implied = |user: &User| setting.is_none() && *user == User::unrestricted(None);
    for (name, user) in users.iter().filter(|(name, user)| *name != DEFAULT_USER || !is_implied(user)) {
        lines.push(user.line_without_selectors(name));
        lines.extend(user.selectors.iter().map(|selector| [b"selector ", &selector.rules()[..]].concat()));
    }
    lines.join(&b'\n').into()
}

/// The stored users as lines of ACL LIST. `None` if the text is damaged.
pub fn stored_lines(table: &CommandTable, text: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(decode(table, text, None)?.users.iter().map(|(name, user)| user.line(name)).collect())
}

/// Parses the stored users. Returns `None` if the text is damaged or of a later version. If the frontend's `password`
/// setting `own` is new, it replaces the passwords of `default`, and leaves its other rules as they are.
pub(crate) fn decode(table: &CommandTable, text: &[u8], own: Option<&PasswordSetting>) -> Option<Stored> {
    let mut lines = text.split(|byte| *byte == b'\n');
    lines.next().filter(|header| *header == EMPTY)?;
    let (mut users, mut setting) = (Vec::new(), None);
    // After a downgrade a rule may name a command that does not exist, and so cannot be run.
    let applied = |result| matches!(result, Ok(()) | Err(RuleError::UnknownCommand)).then_some(());
    for line in lines {
        let mut words = line.split(|byte| *byte == b' ');
        match words.next()? {
            b"setting" => setting = Some(parse_setting(words)?),
            b"user" => {
                let (name, mut user) = (Bytes::copy_from_slice(words.next()?), User::default());
                words.try_for_each(|rule| applied(user.apply(table, rule)))?;
                users.push((name, user));
            }
            b"selector" => {
                let mut selector = Selector::default();
                words.try_for_each(|rule| applied(selector.apply(table, rule)))?;
                users.last_mut()?.1.selectors.push(selector);
            }
            _ => return None,
        }
    }
    let mut stored = Stored { users: Directory::from_iter(users), setting, is_changed: false };
    // A setting that has left no password behind counts as new when it is given again.
    if stored.users.get(DEFAULT_USER).is_none_or(|default| own.is_none() && default.takes_any_password) {
        stored.is_changed = stored.setting.take().is_some();
    }
    let new = own.filter(|own| is_new(stored.setting.as_ref(), own.read_at, |hash| hash == own.hash));
    let default = stored.users.entry(DEFAULT_USER.into()).or_insert_with(|| User::unrestricted(None));
    if let Some(new) = new {
        default.set_only_password(new.hash.clone());
        stored.setting = Some(new.clone());
        stored.is_changed = true;
    } else if let Some((own, last)) = own.zip(stored.setting.as_mut())
        && last.hash != own.hash
        && default.password_hashes().eq([own.hash.as_str()])
    {
        // A command has anticipated this setting, which must not count as new at the next start.
        last.hash.clone_from(&own.hash);
        stored.is_changed = true;
    }
    Some(stored)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::TABLE;
    use crate::user::hash;

    /// Stored users in format 1, as written while the `password` setting was `x`. Every later release must be able
    /// to read them.
    const VERSION_1: &[u8] = b"users 1
setting 2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881
user app on nopass sanitize-payload %R~a* resetchannels &news -@all +@read
selector ~b) resetchannels -@all +set
user default off sanitize-payload resetchannels -@all";

    fn setting(password: &str, read_at: i64) -> PasswordSetting {
        PasswordSetting { hash: hash(password.as_bytes()), read_at: UnixMillis(read_at) }
    }

    #[test]
    fn version_1_is_read_and_written() {
        let stored = decode(&TABLE, VERSION_1, Some(&setting("x", 1))).unwrap();
        assert!(stored.users[&b"app"[..]].allows_channel(b"news", false) && !stored.is_changed);
        assert_eq!(encode(&stored), String::from_utf8_lossy(VERSION_1).replace("4881\n", "4881 0\n"));
        assert_eq!(decode(&TABLE, b"users 2", None), None);
        let of_format_16 = String::from_utf8_lossy(VERSION_1).replace("4881\n", "4881 7 former\n");
        assert_eq!(decode(&TABLE, of_format_16.as_bytes(), None).unwrap().setting, Some(setting("x", 7)));
        assert_eq!(last_setting(of_format_16.as_bytes()), Some(setting("x", 7)));
    }

    #[test]
    fn a_new_password_setting_changes_only_the_password_of_the_default_user() {
        let default = |own| decode(&TABLE, VERSION_1, own).unwrap().users[DEFAULT_USER].clone();
        let (same, new) = (setting("x", 1), setting("y", 1));
        assert_eq!([default(None), default(Some(&same))], [User::default(), User::default()]);
        assert_eq!(default(Some(&new)), User::with_rules(&TABLE, &[">y".into()]).unwrap());
    }

    #[test]
    fn an_old_password_returns_only_if_it_is_given_after_the_change() {
        let mut text = Bytes::from(EMPTY);
        for (own, read_at, admitted, why) in [
            ("a", 10, "a", "it is the first"),
            ("b", 20, "b", "it is new"),
            ("a", 11, "b", "this frontend has yet to be restarted"),
            ("a", 30, "a", "it is given again"),
            ("c", 35, "c", "it is new"),
            ("b", 21, "c", "this frontend has missed two changes"),
            ("e", 22, "c", "a standby has waited with it while the password was changed"),
            ("d", i64::MAX, "d", "it is new"),
            ("c", 40, "c", "the last frontend had a wrong clock"),
        ] {
            text = encode(&decode(&TABLE, &text, Some(&setting(own, read_at))).unwrap());
            let default = &decode(&TABLE, &text, None).unwrap().users[DEFAULT_USER];
            assert_eq!(*default, User::unrestricted(Some(hash(admitted.as_bytes()))), "{why}");
        }
    }

    #[test]
    fn a_password_that_a_command_has_replaced_returns_only_if_it_is_given_afterwards() {
        let run = |text: &[u8], now, rules: &str| {
            let (mut stored, rules) = (decode(&TABLE, text, None).unwrap(), rules.split(' '));
            let rules = Vec::from_iter(rules.map(|rule| Bytes::from(rule.to_owned())));
            stored
                .edit(UnixMillis(now), |users| users.get_mut(DEFAULT_USER).unwrap().apply_all(&TABLE, &rules))
                .unwrap();
            encode(&stored)
        };
        let start =
            |text: &[u8], own, read_at| encode(&decode(&TABLE, text, Some(&setting(own, read_at))).unwrap());
        let admitted = |text: &[u8]| {
            let default = &decode(&TABLE, text, None).unwrap().users[DEFAULT_USER];
            ["a", "b", "c"].into_iter().filter(|it| default.admits(Some(it.as_bytes()))).collect::<String>()
        };
        for first in [Bytes::from(EMPTY), start(EMPTY, "a", 1)] {
            let added = run(&first, 10, ">b");
            assert_eq!(admitted(&start(&added, "b", 5)), "b");
            let replaced = run(&added, 20, "resetpass >c");
            assert_eq!([15, 25].map(|read_at| admitted(&start(&replaced, "b", read_at))), ["c", "b"]);
            assert_eq!(admitted(&start(&run(&added, 20, "nopass"), "b", 15)), "b");

            let overridden = run(&start(&replaced, "c", 15), 30, "resetpass >a");
            assert_eq!(admitted(&start(&overridden, "c", 40)), "a");
        }
    }

    const RULE: &str = r"\(?(on|nopass|(~|%R~|%W~|%|&|>|<|#)[*a) \n]{0,2}|[+-](@all|@fast|@admin|@array|vadd|ts\.|select|config)(\|(get|1| ))?|.{0,3})\)?";

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn all_accepted_rules_survive_storage(rules in prop::collection::vec(RULE, 0..60)) {
            let mut user = User::default();
            let accepted: Vec<_> = rules.iter().filter(|rule| user.apply(&TABLE, rule.as_bytes()).is_ok()).collect();
            let users = Directory::from([(DEFAULT_USER.into(), user)]);
            let stored = Stored { users, setting: None, is_changed: false };
            prop_assert!(decode(&TABLE, &encode(&stored), None) == Some(stored), "{accepted:?}");
        }
    }
}
