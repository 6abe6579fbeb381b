//! How users are stored: lines of words, separated by single spaces.
//!
//! ```text
//! users 1                the version of the format
//! setting HASH           of the `password` setting when this was written, if there was one
//! user NAME RULE…        as in ACL LIST; `default` only if it differs from what the setting makes
//! selector RULE…         of the user above
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;

use super::selector::Selector;
use super::{DEFAULT_USER, RuleError, User};

pub(super) const EMPTY: &[u8] = b"users 1";

/// All users by name. `default` is always among them.
pub(crate) type Directory = BTreeMap<Bytes, User>;

/// Encodes all users as the text that is stored in the cluster. `setting` is the hash of the
/// `password` setting, if there is one.
pub(super) fn encode(users: &Directory, setting: Option<&str>) -> Bytes {
    let configured = User::unrestricted(setting.map(str::to_owned));
    let mut lines = vec![EMPTY.to_vec()];
    lines.extend(setting.map(|hash| format!("setting {hash}").into_bytes()));
    for (name, user) in users.iter().filter(|(name, user)| *name != DEFAULT_USER || **user != configured) {
        lines.push(user.line_without_selectors(name));
        lines.extend(user.selectors.iter().map(|selector| [b"selector ", &selector.rules()[..]].concat()));
    }
    lines.join(&b'\n').into()
}

/// The stored users as lines of ACL LIST. `None` if the text is damaged.
pub fn stored_lines(text: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(decode(text, None)?.iter().map(|(name, user)| user.line(name)).collect())
}

/// Parses the stored users. Returns `None` if the text is damaged or of a later version. `setting`
/// is the hash of the `password` setting; a new one resets the user `default`, which is how an
/// operator who is locked out gets back in.
pub(super) fn decode(text: &[u8], setting: Option<&str>) -> Option<Directory> {
    let mut lines = text.split(|byte| *byte == b'\n');
    lines.next().filter(|header| *header == EMPTY)?;
    let (mut users, mut stored_setting) = (Vec::new(), None);
    // After a downgrade a rule may name a command that does not exist, and so cannot be run.
    let applied = |result| matches!(result, Ok(()) | Err(RuleError::UnknownCommand)).then_some(());
    for line in lines {
        let mut words = line.split(|byte| *byte == b' ');
        match words.next()? {
            b"setting" => stored_setting = words.next(),
            b"user" => {
                let (name, mut user) = (Bytes::copy_from_slice(words.next()?), User::default());
                words.try_for_each(|rule| applied(user.apply(rule)))?;
                users.push((name, user));
            }
            b"selector" => {
                let mut selector = Selector::default();
                words.try_for_each(|rule| applied(selector.apply(rule)))?;
                users.last_mut()?.1.selectors.push(selector);
            }
            _ => return None,
        }
    }
    let mut users = Directory::from_iter(users);
    if setting.is_some_and(|hash| Some(hash.as_bytes()) != stored_setting) {
        users.remove(DEFAULT_USER);
    }
    users.entry(DEFAULT_USER.into()).or_insert_with(|| User::unrestricted(setting.map(str::to_owned)));
    Some(users)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::acl::user::hash;

    /// Stored users in format 1, as written while the `password` setting was `x`. Every later release must be able
    /// to read them.
    const VERSION_1: &[u8] = b"users 1
setting 2d711642b726b04401627ca9fbac32f5c8530fb1903cc4db02258717921a4881
user app on nopass sanitize-payload %R~a* resetchannels &news -@all +@read
selector ~b) resetchannels -@all +set
user default off sanitize-payload resetchannels -@all";

    #[test]
    fn version_1_is_read_and_written() {
        let users = decode(VERSION_1, Some(&hash(b"x"))).unwrap();
        assert!(users[&b"app"[..]].allows_channel(b"news", false));
        assert_eq!(encode(&users, Some(&hash(b"x"))), VERSION_1);
        assert_eq!(decode(b"users 2", None), None);
    }

    #[test]
    fn only_a_new_password_setting_resets_the_default_user() {
        let default =
            |setting: Option<String>| decode(VERSION_1, setting.as_deref()).unwrap()[DEFAULT_USER].clone();
        assert_eq!(default(None), User::default());
        assert_eq!(default(Some(hash(b"x"))), User::default());
        assert_eq!(default(Some(hash(b"y"))), User::unrestricted(Some(hash(b"y"))));
    }

    const RULE: &str = r"\(?(on|nopass|(~|%R~|%W~|%|&|>|<|#)[*a) \n]{0,2}|[+-](@all|@fast|@admin|@array|vadd|ts\.|select|config)(\|(get|1| ))?|.{0,3})\)?";

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        #[test]
        fn all_accepted_rules_survive_storage(rules in prop::collection::vec(RULE, 0..60)) {
            let mut user = User::default();
            let accepted: Vec<_> = rules.iter().filter(|rule| user.apply(rule.as_bytes()).is_ok()).collect();
            let users = Directory::from([(DEFAULT_USER.into(), user)]);
            prop_assert!(decode(&encode(&users, None), None) == Some(users), "{accepted:?}");
        }
    }
}
