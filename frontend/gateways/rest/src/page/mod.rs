//! Pages for browsers. Each is one self-contained document. Only live updates, the search for keys
//! and the command box need script.

mod data;
pub(super) mod docs;
mod frontends;
mod jobs;
mod latency;
mod lookup;
mod one_process;
pub(super) mod rates;
pub(super) mod refusal;
mod ring;
mod shards;
pub(super) mod status;

use std::fmt::{self, Display, Write};
use std::sync::LazyLock;

use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderName, header};
use sha2::{Digest, Sha256};
use tercet_coordinator::overview::grouped;
use tercet_settings::units::age as duration;

const STYLE: &str = include_str!("style.css");
/// The JavaScript of the pages, concatenated from several files. The files share one scope, and each uses
/// only those before it while it loads.
const SCRIPT: &str = concat!(
    include_str!("script/bytes.js"),
    include_str!("script/shell.js"),
    include_str!("script/pane.js"),
    include_str!("script/refresh.js"),
    include_str!("script/send.js"),
    include_str!("script/views.js"),
    include_str!("script/value.js"),
    include_str!("script/keys.js"),
    include_str!("script/space.js"),
    include_str!("script/address.js"),
    include_str!("script/help.js"),
    include_str!("script/command.js"),
);

/// The pages' Content-Security-Policy, which allows their style and script by hash. `'self'` would allow
/// stored values as scripts.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let [style, script] = [STYLE, SCRIPT].map(|text| BASE64_STANDARD.encode(Sha256::digest(text)));
    format!(
        "default-src 'none'; style-src 'sha256-{style}'; script-src 'sha256-{script}'; connect-src 'self'; \
         img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"
    )
});

/// A buffer of HTML markup. Text gets into it only through [`html!`], which escapes it.
#[derive(Default)]
struct Html(String);

/// Appends to an [`Html`] like `write!`, and escapes every argument.
macro_rules! html {
    ($out:expr, $markup:literal $(, $text:expr)* $(,)?) => {
        // `concat!` keeps the markup from capturing variables, which would not be escaped.
        $out.append(format_args!(concat!($markup) $(, $crate::page::Escaped(&$text))*))
    };
}
use html;

impl Html {
    fn append(&mut self, markup: fmt::Arguments<'_>) {
        // Writing to a string cannot fail.
        let _ = self.0.write_fmt(markup);
    }

    fn into_page(self, title: &str) -> Response {
        self.into_document(title).into_response()
    }

    /// Wraps this content in a whole HTML page with the given title, and returns it after its headers.
    fn into_document(self, title: &str) -> ([(HeaderName, &'static str); 3], String) {
        let (title, main) = (Escaped(&title), self.0);
        let page =
            format!(include_str!("frame.html"), title = title, style = STYLE, main = main, script = SCRIPT);
        let headers = [
            (header::CONTENT_TYPE, "text/html; charset=utf-8"),
            (header::CONTENT_SECURITY_POLICY, POLICY.as_str()),
            (header::CACHE_CONTROL, "no-store"),
        ];
        (headers, page)
    }
}

struct Escaped<'a>(&'a dyn Display);

impl Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.to_string().chars().try_for_each(|c| match c {
            '&' | '<' | '>' | '"' | '\'' => write!(f, "&#{};", u32::from(c)),
            _ => f.write_char(c),
        })
    }
}

/// Writes `text` as HTML, and marks the parts between backticks as code. A backtick without a partner stays.
fn prose(out: &mut Html, mut text: &str) {
    while let Some((before, rest)) = text.split_once('`')
        && let Some((code, after)) = rest.split_once('`')
    {
        html!(out, "{}<code>{}</code>", before, code);
        text = after;
    }
    html!(out, "{}", text);
}

/// Writes `text` as a paragraph of [`prose`].
fn paragraph(out: &mut Html, text: &str) {
    html!(out, "<p>");
    prose(out, text);
    html!(out, "</p>");
}

/// Returns the beginning of some bytes, with `\xNN` for those that are not text or that reorder it. No character is
/// cut in two.
fn preview(bytes: &[u8], bytes_max: usize) -> String {
    let begins_character = |at: &usize| bytes.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let end = (bytes_max.saturating_sub(3)..=bytes_max).rfind(begins_character).unwrap_or(bytes_max);
    let mut text = String::new();
    for chunk in bytes[..bytes.len().min(end)].utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => {
                    text.extend(c.to_string().as_bytes().escape_ascii().map(char::from))
                }
                _ if c.is_control() => text.extend(c.escape_debug()),
                _ => text.push(c),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text.extend((bytes.len() > bytes_max).then_some('…'));
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_bytes_are_readable() {
        assert_eq!(
            [0, 999, 1000, 123_456, 1_234_567].map(grouped),
            ["0", "999", "1,000", "123,456", "1,234,567"]
        );
        assert_eq!(preview(b"\xc3\xa4\xff\nabc", 5), r"ä\xff\na…");
        assert_eq!(preview("a\u{202e}b".as_bytes(), 5), r"a\xe2\x80\xaeb");
        for bytes_max in 1..=4 {
            assert_eq!(preview("a👩".as_bytes(), bytes_max), "a…");
        }
    }
}
