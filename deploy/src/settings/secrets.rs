//! Reads the password and the cluster secret, and reloads them when their files change, so that they can be replaced
//! without a restart, like certificates.

use std::path::PathBuf;
use std::time::Duration;

use tercet_cli::text_file::read_text;
use tercet_settings::Secret;

use super::Reader;

const READ_INTERVAL: Duration = Duration::from_millis(500);

/// A function that validates the text of a secret. Its error gives the reason, and never quotes the text.
type Check = fn(&str) -> Result<(), &'static str>;

impl Reader<'_> {
    /// Reads the clients' password.
    pub(crate) fn password(&mut self) -> Option<Secret> {
        self.followed_secret("password", |_| Ok(()))
    }

    /// Reads the lines of `cluster-secret`.
    pub(crate) fn cluster_secret(&mut self) -> Option<Secret> {
        self.followed_secret("cluster-secret", check_lines)
    }

    /// Notes a problem if other machines can reach the address `listen`, and no cluster secret guards it.
    pub(super) fn require_cluster_secret(&mut self, listen: std::net::SocketAddr, has_secret: bool) {
        if !listen.ip().is_loopback() && !has_secret {
            self.problem(format!(
                "`listen` is {listen}, which other machines can reach: set `cluster-secret` (--cluster-secret-file, \
                 TERCET_CLUSTER_SECRET_FILE) to the same text on every frontend and worker"
            ));
        }
    }

    fn followed_secret(&mut self, key: &str, check: Check) -> Option<Secret> {
        let (text, file) = self.secret_with_file(key)?;
        if let Err(problem) = check(&text) {
            self.problem(problem);
        }
        let secret = Secret::new(text);
        // A pipe can be read only once.
        if let Some(path) = file.filter(|path| path.is_file()) {
            let file = SecretFile::new(path, secret.clone(), check);
            // It gets a thread, because a slow file system must not stall the runtime.
            std::thread::spawn(move || file.follow());
        }
        Some(secret)
    }
}

fn check_lines(text: &str) -> Result<(), &'static str> {
    let is_word = |line: &str| !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_graphic());
    match text.lines().all(is_word) {
        true => Ok(()),
        false => Err("each line of `cluster-secret` must be one word of visible ASCII characters"),
    }
}

struct SecretFile {
    path: PathBuf,
    secret: Secret,
    check: Check,
    /// The result of the last read. A result counts once two reads in a row agree on it, so that a file which is
    /// being written does not give half a secret.
    last_read: Result<String, String>,
    /// The last result on which two consecutive reads agreed, and which has been applied or logged.
    settled: Result<String, String>,
}

impl SecretFile {
    fn new(path: PathBuf, secret: Secret, check: Check) -> Self {
        let text = secret.expose().to_string();
        Self { path, secret, check, last_read: Ok(text.clone()), settled: Ok(text) }
    }

    /// Polls the file and updates the secret, until no other part of the process holds the secret.
    fn follow(mut self) {
        while self.secret.is_shared() {
            std::thread::sleep(READ_INTERVAL);
            self.poll();
        }
    }

    fn poll(&mut self) {
        let read = self.read();
        if read == self.last_read && read != self.settled {
            let file = self.path.display();
            match &read {
                Ok(text) => {
                    self.secret.replace(text.as_str());
                    tracing::info!(%file, "secret reloaded");
                }
                Err(error) => {
                    tracing::warn!(%file, error, "cannot reload a secret; the previous one stays in use")
                }
            }
            self.settled.clone_from(&read);
        }
        self.last_read = read;
    }

    fn read(&self) -> Result<String, String> {
        let text = read_text(&self.path).map_err(|error| error.to_string())?;
        match text.trim_end_matches(['\r', '\n']) {
            "" => Err("the file is empty".to_owned()),
            text => (self.check)(text).map(|()| text.to_owned()).map_err(str::to_owned),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_usable_file_that_has_stopped_changing_replaces_the_secret() {
        let (dir, secret) = (tempfile::tempdir().unwrap(), Secret::new("old"));
        let path = dir.path().join("secret");
        let mut file = SecretFile::new(path.clone(), secret.clone(), check_lines);
        let mut after = |contents: Option<&str>, reads: usize| {
            contents.map_or_else(|| std::fs::remove_file(&path), |text| std::fs::write(&path, text)).unwrap();
            (0..reads).for_each(|_| file.poll());
            secret.expose().to_string()
        };
        for unusable in [Some(""), Some("\n"), Some("two words"), Some("a\n\nb"), None] {
            assert_eq!(after(unusable, 3), "old", "{unusable:?}");
        }
        assert_eq!(after(Some("ne"), 1), "old");
        assert_eq!(after(Some("new\nold\n"), 1), "old");
        assert_eq!(after(Some("new\nold\n"), 1), "new\nold");
    }
}
