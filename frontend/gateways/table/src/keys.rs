//! The keys that a call names.

use bytes::Bytes;
use tercet_commands::{Access, CommandError, Flag, KeyFlags};

use crate::{Entry, Form};

/// Returns the keys that a call of a command names, each with its flags. `words` begins with the command's name.
///
/// Users' permissions are checked against the result, so it must have every key that the words name. It fails
/// if the command has movable keys and its arguments cannot be parsed, in which case the command fails too.
pub fn keys_of(entry: &Entry, words: &[Bytes]) -> Result<Vec<(Bytes, KeyFlags)>, CommandError> {
    let specs = &entry.spec.keys;
    if let Some(form) = Form::of(entry.spec) {
        let (keys, _) = form.split(words).unwrap_or_default();
        let flags = specs.flags_of_parsed(Access::Update);
        Ok(keys.iter().map(|key| (key.clone(), flags)).collect())
    } else if entry.has(Flag::MovableKeys) {
        let wrong = |_| CommandError::text("ERR Invalid arguments specified for command");
        let keys = entry.parsed_keys(words).map_err(wrong)?;
        Ok(keys.into_iter().map(|used| (used.key.bytes(), specs.flags_of_parsed(used.access))).collect())
    } else {
        Ok(specs.fixed(words).map(|(key, flags)| (key.clone(), flags)).collect())
    }
}
