//! libpq's password file, whose lines are `host:port:database:user:password`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Once;

use super::read_text;

/// Returns the file's text. As in libpq, a file that is missing or open to other users does not count.
pub(super) fn read(path: &Path) -> Option<String> {
    static WARNED: Once = Once::new();
    let metadata = path.metadata().ok().filter(|metadata| metadata.is_file())?;
    if metadata.permissions().mode() & 0o077 != 0 {
        WARNED.call_once(|| {
            tracing::warn!(file = %path.display(), "the password file is ignored, since other users have access to it");
        });
        return None;
    }
    read_text(path).ok()
}

/// Returns the password of the first line that matches a host, port, database and user.
pub(super) fn find(text: &str, login: [&str; 4]) -> Option<String> {
    let password_in = |mut line: &str| {
        for wanted in login {
            let (value, rest) = field(line);
            if value != wanted && !line.starts_with("*:") {
                return None;
            }
            line = rest?;
        }
        Some(field(line).0)
    };
    text.lines().filter(|line| !line.starts_with('#')).find_map(password_in).filter(|it| !it.is_empty())
}

/// Returns the first field without its backslashes, and the rest of the line if a colon follows.
fn field(line: &str) -> (String, Option<&str>) {
    let (mut value, mut chars) = (String::new(), line.chars());
    while let Some(c) = chars.next() {
        match c {
            ':' => return (value, Some(chars.as_str())),
            '\\' => value.push(chars.next().unwrap_or(c)),
            c => value.push(c),
        }
    }
    (value, None)
}
