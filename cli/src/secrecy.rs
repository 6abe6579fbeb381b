//! Keeps passwords out of errors that quote the command line or a variable. The readers of URLs never quote them. But a
//! URL may be given where a command, a file or a number is expected, and those are quoted.

const HIDDEN: &str = "(not shown, since it may hold a password)";

/// Whether a text looks like a URL with a login, or like an option that gives a password.
pub(crate) fn may_hold_password(text: &str) -> bool {
    let has_login = text.rsplit_once('@').is_some_and(|(login, _)| login.contains(':'));
    let text = text.to_ascii_lowercase().replace(' ', "");
    has_login || ["password=", "pwd=", "auth=", "secret=", "token="].iter().any(|name| text.contains(name))
}

/// Returns `message` without those arguments and variables of this process that may hold a password.
pub(crate) fn without_secrets(message: String) -> String {
    let variables = std::env::vars_os().map(|(_, value)| value);
    without(
        message,
        std::env::args_os().skip(1).chain(variables).map(|word| word.to_string_lossy().into_owned()),
    )
}

fn without(mut message: String, words: impl Iterator<Item = String>) -> String {
    for word in words {
        let value =
            word.split_once('=').filter(|_| word.starts_with("--")).map_or(&*word, |(_, value)| value);
        // A URL that is taken for a path loses one of its slashes.
        for form in [value.to_owned(), value.escape_debug().to_string(), value.replace("//", "/")] {
            if may_hold_password(&form) {
                message = message.replace(&form, HIDDEN);
            }
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_arguments_that_may_hold_a_password_are_hidden() {
        let shown =
            |word: &str, quoted: &str| without(format!("not '{quoted}'"), [word.to_owned()].into_iter());
        for word in ["postgres://u:Zebra@h", "\"redis://:Zebra@h\"", "u:Zebra@h", "host=h Password = Zebra"] {
            let as_path = std::path::absolute(word).unwrap().display().to_string();
            for message in [
                shown(word, word),
                shown(word, &as_path),
                shown(&format!("--port={word}"), &format!("{word:?}")),
            ] {
                assert!(!message.contains("Zebra"), "{message}");
            }
        }
        for word in ["w1=128@rack-a", "admin@kv1", "redis://h:6379", "--password-file=f"] {
            assert!(shown(word, word).contains(word));
        }
    }
}
