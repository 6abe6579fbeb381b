//! The two forms of a connection string: a URL, and pairs like `host=db user=shop`.
//!
//! No error quotes the text. One misplaced character makes a password, or a part of it, look like any other value.

use percent_encoding::percent_decode_str;

/// An option's name and value. A password need not be UTF-8.
pub(super) type Pair = (String, Vec<u8>);

/// The schemes of libpq, and those that JDBC, Ecto and Django's libraries put before the same URL. SQLAlchemy adds its
/// driver behind a `+`.
const SCHEMES: &[&str] = &["postgresql", "postgres", "jdbc:postgresql", "ecto", "postgis", "pgsql", "psql"];

const NEITHER_FORM: &str = "it is neither a postgres:// URL nor a list like `host=db user=shop dbname=shop`";
pub(super) const ESCAPES: &str =
    "in a URL's user, password or database, write @ as %40, / as %2F and & as %26";

/// Returns the options of a connection string in their order.
pub(super) fn parse(text: &str) -> Result<Vec<Pair>, String> {
    let text = unquoted(text.trim());
    match text.split_once("://").filter(|(scheme, _)| !scheme.contains('=')) {
        Some((scheme, rest)) if is_scheme(scheme) => url(rest),
        Some(_) => Err(NEITHER_FORM.to_owned()),
        None => pairs(text),
    }
}

/// Removes quotes around the whole text, which Docker's environment files do not.
fn unquoted(text: &str) -> &str {
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).unwrap_or(text)
}

fn is_scheme(scheme: &str) -> bool {
    let (name, driver) = scheme.split_once('+').unwrap_or((scheme, ""));
    SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(name)) && is_word(driver)
}

pub(super) fn is_word(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Parses what follows `://`. As in libpq, the login ends at the first `@`, unless a `/` comes before that.
fn url(text: &str) -> Result<Vec<Pair>, String> {
    let (login, rest) = text.split_once('@').filter(|(login, _)| !login.contains('/')).unwrap_or(("", text));
    // In `db:5432?password=a@b`, the end of the password would be taken for the server.
    if login.split_once('?').is_some_and(|(_, query)| query.contains("password=")) {
        return Err(format!("the URL has an @ in its parameters: {ESCAPES}"));
    }
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = location.split_once('/').unwrap_or((location, ""));
    // In `shop:12/34@db` and `shop:a@b/c@db`, pieces of the password would be taken for a server and a database.
    if servers.contains('@') || database.contains('@') && (servers.contains(':') || !password.is_empty()) {
        return Err(format!("the URL has an @ behind its host: {ESCAPES}"));
    }
    let (hosts, ports): (Vec<_>, Vec<_>) = servers.split(',').map(host_and_port).collect::<Result<_, _>>()?;
    let (hosts, ports) = (hosts.join(","), ports.join(","));
    let parts =
        [("user", user), ("password", password), ("host", &hosts), ("port", &ports), ("dbname", database)];
    let mut options: Vec<_> = parts.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let pair = parameter.split_once('=');
        options.push(pair.ok_or_else(|| format!("a parameter of the URL has no `=`: {ESCAPES}"))?);
    }
    let decode = |(name, value)| {
        (percent_decode_str(name).decode_utf8_lossy().into_owned(), percent_decode_str(value).collect())
    };
    Ok(options.into_iter().map(decode).collect())
}

fn host_and_port(server: &str) -> Result<(&str, &str), String> {
    let Some(bracketed) = server.strip_prefix('[') else {
        return Ok(server.split_once(':').unwrap_or((server, "")));
    };
    let parts = bracketed.split_once("]:").or_else(|| Some((bracketed.strip_suffix(']')?, "")));
    parts
        .filter(|(host, _)| !host.is_empty())
        .ok_or_else(|| "an IPv6 address in the URL is malformed".to_owned())
}

fn pairs(mut text: &str) -> Result<Vec<Pair>, String> {
    let mut options = Vec::new();
    while !text.is_empty() {
        let (name, rest) =
            text.split_once('=').filter(|(name, _)| is_word(name.trim())).ok_or(NEITHER_FORM)?;
        let (value, rest) = value(rest.trim_start()).ok_or("a quote in it is not closed")?;
        options.push((name.trim().to_owned(), value.into_bytes()));
        text = rest.trim_start();
    }
    Ok(options)
}

/// Parses `value` or `'value'`, with backslash escapes. Also returns what follows.
fn value(text: &str) -> Option<(String, &str)> {
    let is_quoted = text.starts_with('\'');
    let mut value = String::new();
    let mut chars = text.char_indices().skip(usize::from(is_quoted));
    while let Some((at, c)) = chars.next() {
        match c {
            '\\' => value.extend(chars.next().map(|(_, escaped)| escaped)),
            '\'' if is_quoted => return Some((value, &text[at + 1..])),
            c if c.is_ascii_whitespace() && !is_quoted => return Some((value, &text[at..])),
            c => value.push(c),
        }
    }
    (!is_quoted).then_some((value, ""))
}
