//! Declares each setting once, as a field of the struct that holds its value: see [`settings!`].
//!
//! This crate turns text into values. The binary finds that text in flags, the environment and a file, and builds
//! `--help` and `docs/settings.md` from the same declarations. A [`Secret`] holds a value that must not be shown and
//! may change while a process runs, and [`text`] reads files as editors and shells save them.

pub mod address;
pub mod parse;
mod secret;
pub mod security;
pub mod text;
pub mod units;

use self::address::ListenError;
pub use self::secret::Secret;

/// A setting as `--help` and `docs/settings.md` describe it.
#[derive(Debug)]
pub struct Setting {
    /// The name in kebab case, such as `hedge-after`. The flag, the variable and the key of the file follow from it.
    pub key: &'static str,
    /// The placeholder for the value in `--help`, such as `DURATION`.
    pub value: &'static str,
    /// The default as a user would write it, or an empty text if none is shown.
    pub default: &'static str,
    pub help: &'static str,
    /// Whether the value must never be shown, and can also come from the file that `KEY-file` names.
    pub secret: bool,
}

impl Setting {
    pub const fn new(
        key: &'static str,
        value: &'static str,
        default: &'static str,
        help: &'static str,
    ) -> Self {
        Self { key, value, default, help, secret: false }
    }

    /// Describes a secret, which has no default.
    pub const fn secret(key: &'static str, help: &'static str) -> Self {
        Self { key, value: "SECRET", default: "", help, secret: true }
    }
}

/// A struct of settings. The macro [`settings!`] implements this trait.
pub trait Settings {
    /// The struct's settings, in the order in which they are declared and shown.
    const SETTINGS: &'static [Setting];

    /// Parses `text` into the field of the setting `key`. Does nothing if no `#[setting]` has that key.
    fn set(&mut self, key: &str, text: &str) -> Result<(), Invalid>;
}

/// The reason why a text is refused as the value of a setting.
#[derive(Debug, derive_more::From)]
pub enum Invalid {
    /// The text is malformed. The field completes the sentence "expected …".
    #[from]
    Expected(String),
    /// The text is malformed, and must not be quoted because it may hold a password. The field is the reason.
    Confidential(String),
    /// The text may become valid later, as a host name does once it resolves. The field is the reason.
    Transient(String),
}

impl From<ListenError> for Invalid {
    fn from(error: ListenError) -> Self {
        match error {
            ListenError::Malformed(expected) => Self::Expected(expected),
            ListenError::Unresolved { .. } => Self::Transient(error.to_string()),
        }
    }
}

/// Defines a struct whose fields are settings, implements [`Settings`] for it, and gives it a private constructor,
/// `defaults()`.
///
/// ```text
/// /// Delay before a read also asks the third replica
/// #[setting("hedge-after", "DURATION", default = "50ms", parse = timeout, compare = never)]
/// pub hedge_after: Duration,
/// ```
///
/// The doc comment above `#[setting]` is the help text. A doc comment below it is for programmers only. The attribute
/// takes the setting's name and the placeholder of its value, and then, in this order:
///
/// - `default`, if there is one: the text that the help shows, and that is parsed to give the field its first value.
///   A field that ends with `= EXPRESSION` starts with that value instead, and any field without `default` needs one.
/// - `parse`: the function that validates the text. Its value is converted with `into`, so the field may be an
///   `Option` of it. Its error is a `String` that says what was expected, or anything else that gives an [`Invalid`].
/// - `relative_to`, rarely: an earlier field, which `parse` gets as a second argument.
/// - `compare`: the function that turns the value into the text that the processes of a cluster compare, or into
///   `None` if they may differ. If one setting of a struct has it, all must, so that nobody forgets to decide.
///
/// Secrets and certificates come from files, which only the binary reads. Their fields have
/// `#[read_by_binary(…)]` instead, with a list of [`Setting`]s. A field with neither attribute is no setting.
#[macro_export]
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        $visibility:vis struct $name:ident {$(
            $(#[doc = $doc:literal])*
            $(
                #[setting(
                    $key:literal, $value:literal,
                    $(default = $default:literal,)?
                    parse = $parse:expr
                    $(, relative_to = $other:ident)?
                    $(, compare = $compare:expr)?
                )]
                $(#[doc = $note:literal])*
            )?
            $(#[read_by_binary($($row:expr),+)])?
            $field_visibility:vis $field:ident: $type:ty $(= $initial:expr)?,
        )*}
    ) => {
        $(#[$attribute])*
        $visibility struct $name {$(
            $(#[doc = $doc])*
            $(#[doc = ""] $(#[doc = $note])*)?
            $field_visibility $field: $type,
        )*}

        impl $name {
            fn defaults() -> Self {
                Self {$(
                    $field: $crate::settings!(@first
                        $($initial,)?
                        $($($parse($default).expect(concat!("the default of ", $key, " is valid")).into(),)?)?
                    ),
                )*}
            }
        }

        impl $crate::Settings for $name {
            #[allow(unused_variables)]
            const SETTINGS: &'static [$crate::Setting] = {
                // Each line of a doc comment begins with a space, so the lines join into one help text.
                $(let $field = concat!($($doc),*).trim_ascii_start();)*
                &[$(
                    $($crate::Setting::new($key, $value, concat!($($default)?), $field),)?
                    $($($row,)+)?
                )*]
            };

            fn set(&mut self, key: &str, text: &str) -> Result<(), $crate::Invalid> {
                match key {
                    $($($key => self.$field = $parse(text $(, self.$other)?)?.into(),)?)*
                    _ => {}
                }
                Ok(())
            }
        }

        $crate::settings!(@compared $name $($($key $field [$($compare)?])?)*);
    };

    (@first $first:expr, $($unused:expr,)?) => { $first };

    (@compared $name:ident $($key:literal $field:ident [])*) => {};
    (@compared $name:ident $($key:literal $field:ident [$compare:expr])*) => {
        impl $name {
            /// Returns the name of each `#[setting]`, with the result of its `compare` function.
            fn compared(&self) -> Vec<(&'static str, Option<String>)> {
                vec![$(($key, $compare(&self.$field).into())),*]
            }
        }
    };
    (@compared $($mixed:tt)*) => { compile_error!("every setting of this struct needs `compare = …`"); };
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::SocketAddr;

    use super::parse::{advertised, count};
    use super::*;

    settings! {
        struct Toy {
            /// Where clients
            /// connect
            #[setting("listen", "HOST:PORT", default = "127.0.0.1:1", parse = address::listen)]
            /// This note is not part of the help.
            address: SocketAddr,
            #[read_by_binary(Setting::secret("password", "The password"))]
            password: Option<String> = None,
            /// The address to dial
            #[setting("advertise", "HOST:PORT", parse = advertised, relative_to = address)]
            advertise: Option<String> = None,
            /// The threads
            #[setting("threads", "N", default = "one for each core", parse = count)]
            threads: usize = 3,
        }
    }

    #[test]
    fn a_declaration_gives_the_name_the_default_and_the_help() {
        assert_eq!(
            Vec::from_iter(Toy::SETTINGS.iter().map(|row| (row.key, row.default, row.help))),
            [
                ("listen", "127.0.0.1:1", "Where clients connect"),
                ("password", "", "The password"),
                ("advertise", "", "The address to dial"),
                ("threads", "one for each core", "The threads"),
            ]
        );
        let toy = Toy::defaults();
        assert_eq!((toy.address.port(), toy.password, toy.advertise, toy.threads), (1, None, None, 3));
    }

    #[test]
    fn only_a_valid_text_changes_its_field() {
        let mut toy = Toy::defaults();
        toy.set("listen", "127.0.0.1:2").unwrap();
        toy.set("advertise", "host").unwrap();
        assert_matches!(toy.set("threads", "0"), Err(Invalid::Expected(_)));
        assert_eq!((toy.advertise.as_deref(), toy.threads), (Some("host:2"), 3));
    }
}
