//! libpq's TLS options in a connection string: `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.
//! The driver does not understand them, so they are taken out before it parses the rest.

use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use tercet_tls::{Files, Identity, Tls, Verify};

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    mode: Option<String>,
    root: Option<String>,
    cert: Option<String>,
    key: Option<String>,
}

impl Options {
    /// Splits a connection string or URL into its TLS options and the rest. Malformed text stays in
    /// the rest, for the driver to report.
    pub(super) fn extract(connection: &str) -> (Self, String) {
        let mut options = Self::default();
        let is_url = ["postgres://", "postgresql://"].iter().any(|scheme| connection.starts_with(scheme));
        let rest =
            if is_url { options.take_from_url(connection) } else { options.take_from_pairs(connection) };
        (options, rest)
    }

    /// Loads the certificates. `None` means a plain connection.
    pub(super) fn load(self) -> Result<Option<Tls>, String> {
        let has_files = self.root.is_some() || self.cert.is_some();
        let mode = self.mode.as_deref().unwrap_or("prefer");
        let verify = match (mode, self.root.as_deref()) {
            ("disable", _) => return Ok(None),
            ("allow" | "prefer", _) if !has_files => return Ok(None),
            ("allow" | "prefer" | "require", None) => Verify::Nothing,
            // Public authorities sign for anyone, so without the name they prove nothing.
            ("allow" | "prefer" | "require" | "verify-ca", None | Some("system")) => Verify::Full,
            ("allow" | "prefer" | "require" | "verify-ca", Some(_)) => Verify::Authority,
            ("verify-full", _) => Verify::Full,
            _ => {
                return Err(format!(
                    "sslmode is {mode:?}, expected disable, require, verify-ca or verify-full"
                ));
            }
        };
        let identity = match (self.cert, self.key) {
            (Some(cert), Some(key)) => Some(Identity { cert: cert.into(), key: key.into() }),
            (None, None) => None,
            _ => return Err("sslcert and sslkey must be given together".to_owned()),
        };
        let ca = self.root.filter(|root| root != "system").map(PathBuf::from);
        Tls::load_verifying(Files { identity, ca }, verify).map(Some).map_err(|error| error.to_string())
    }

    /// Stores the value if `key` is a TLS option, and returns whether it is.
    fn take(&mut self, key: &str, value: String) -> bool {
        let field = match key {
            "sslmode" => &mut self.mode,
            "sslrootcert" => &mut self.root,
            "sslcert" => &mut self.cert,
            "sslkey" => &mut self.key,
            _ => return false,
        };
        *field = Some(value);
        true
    }

    fn take_from_url(&mut self, url: &str) -> String {
        // The driver allows a bare `?` in the password.
        let (credentials, location) = url.split_at(url.find('@').unwrap_or(0));
        let Some((location, query)) = location.split_once('?') else { return url.to_owned() };
        let mut pairs: Vec<&str> = query.split('&').collect();
        pairs.retain(|pair| {
            let Some((key, value)) = pair.split_once('=') else { return true };
            !self.take(key, percent_decode_str(value).decode_utf8_lossy().into_owned())
        });
        format!("{credentials}{location}?{}", pairs.join("&"))
    }

    fn take_from_pairs(&mut self, mut text: &str) -> String {
        let mut kept = String::new();
        while let Some((key, value, rest)) = next_pair(text) {
            if !self.take(key, value) {
                kept.push_str(&text[..text.len() - rest.len()]);
            }
            text = rest;
        }
        kept + text
    }
}

/// Parses `key = value` or `key = 'value'`, with backslash escapes. Also returns what follows.
fn next_pair(text: &str) -> Option<(&str, String, &str)> {
    let (key, text) = text.split_once('=')?;
    let (key, text) = (key.trim(), text.trim_start());
    let is_quoted = text.starts_with('\'');
    let mut value = String::new();
    let mut chars = text.char_indices().skip(usize::from(is_quoted));
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => value.push(chars.next()?.1),
            '\'' if is_quoted => return Some((key, value, &text[at + 1..])),
            c if c.is_whitespace() && !is_quoted => return Some((key, value, &text[at..])),
            c => value.push(c),
        }
    }
    (!is_quoted).then_some((key, value, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_found_in_both_forms_but_not_inside_values() {
        let expected =
            Options { mode: Some("verify-full".into()), root: Some("/a b".into()), ..Options::default() };
        for (text, rest) in [
            ("host=h sslmode = verify-full sslrootcert='/a b' user=u", "host=h user=u"),
            (r"password='\' sslkey=x' sslmode=verify-full sslrootcert=/a\ b", r"password='\' sslkey=x'"),
            ("postgres://u:?@h/d?sslmode=verify-full&port=1&sslrootcert=/a%20b", "postgres://u:?@h/d?port=1"),
            ("postgresql://h?sslmode=verify-full&sslrootcert=/a%20b", "postgresql://h?"),
        ] {
            let (options, kept) = Options::extract(text);
            assert_eq!((&options, kept.as_str()), (&expected, rest));
            kept.parse::<tokio_postgres::Config>().unwrap();
        }
    }

    proptest::proptest! {
        #[test]
        fn text_without_options_is_unchanged(text in r"(postgres://)?[aé ='\\?&@%]{0,24}") {
            assert_eq!(Options::extract(&text), (Options::default(), text));
        }
    }
}
