//! `--match`: chooses the keys that a command copies.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use tercet_commands::glob::glob_match;
use tercet_formats::{Entry, media_type};

use crate::own_keys;

// A doc comment here would become the commands' help.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct Selection {
    /// Take only the keys that match this pattern, in all databases, and no functions, users or search indexes
    #[arg(long = "match", value_name = "GLOB")]
    pub(crate) pattern: Option<OsString>,
}

impl Selection {
    /// Whether there is a pattern, so that nothing but keys is copied.
    pub(crate) fn is_partial(&self) -> bool {
        self.pattern.is_some()
    }

    /// The pattern as text.
    pub(crate) fn shown(&self) -> Option<String> {
        self.pattern.as_ref().map(|pattern| pattern.as_bytes().escape_ascii().to_string())
    }

    /// The pattern as reports and the manifest show it. A server's URL may be given here by mistake, with its password.
    pub(crate) fn shown_safely(&self) -> Option<String> {
        let may_have_login = |text: &str| text.contains("://") && text.contains(['@', '=']);
        self.shown().map(|text| if may_have_login(&text) { "a URL".to_owned() } else { text })
    }

    /// Whether this key is copied. The [keys of a load](own_keys) never are, since a later one would take them for its
    /// own.
    pub(crate) fn has(&self, key: &[u8]) -> bool {
        !own_keys::is_own(key)
            && self.pattern.as_ref().is_none_or(|pattern| glob_match(pattern.as_bytes(), key, false))
    }

    /// Whether the record of a `Content-Type` is copied.
    pub(crate) fn has_media_type(&self, record: &[u8]) -> bool {
        !self.is_partial() || media_type::described(record).is_some_and(|it| self.has(&it.key))
    }

    pub(crate) fn has_entry(&self, entry: &Entry) -> bool {
        match entry {
            Entry::Record(record) => self.has(&record.key),
            Entry::Skipped { key, .. } => self.has(key),
            Entry::MediaType(record) => self.has_media_type(record),
            Entry::Library(_) => !self.is_partial(),
        }
    }
}
