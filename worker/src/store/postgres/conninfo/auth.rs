//! The option `require_auth`, which limits the ways in which a server may ask the client to log in.

use std::str::FromStr;

use strum::VariantArray;

/// A way of logging in, with its name in `require_auth`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub(in super::super) enum Method {
    /// The server asks for nothing, as with `trust`, `peer` or `cert`.
    None,
    Password,
    Md5,
    #[strum(serialize = "scram-sha-256")]
    Scram,
    Gss,
    Sspi,
    Oauth,
}

/// The methods that a server may choose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in super::super) struct AllowedMethods(Vec<Method>);

impl AllowedMethods {
    pub(super) fn all() -> Self {
        Self(Method::VARIANTS.to_vec())
    }

    pub(in super::super) fn contains(&self, method: Method) -> bool {
        self.0.contains(&method)
    }
}

impl FromStr for AllowedMethods {
    type Err = strum::ParseError;

    /// Parses a list of the allowed methods, or one of the forbidden methods with a `!` before each.
    fn from_str(list: &str) -> Result<Self, Self::Err> {
        let is_negated = list.starts_with('!');
        let parse =
            |entry: &str| if is_negated { entry.strip_prefix('!').unwrap_or("") } else { entry }.parse();
        let listed: Vec<Method> = list.split(',').map(parse).collect::<Result<_, _>>()?;
        Ok(Self(Method::VARIANTS.iter().copied().filter(|it| listed.contains(it) != is_negated).collect()))
    }
}
