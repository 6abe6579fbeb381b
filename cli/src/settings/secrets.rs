//! Reads passwords and the cluster secret, and reloads them when their files change, so that they can be replaced
//! without a restart, like certificates.

use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use tercet_cli::args::check_password;
use tercet_cli::datadir::{PERSONAL_SECRET_FILE, random_secret};
use tercet_cli::text_file::read_text;
use tercet_settings::Secret;
use tercet_settings::parse::path;

use super::{FILE_SUFFIX, Origin, Reader};

const READ_INTERVAL: Duration = Duration::from_millis(500);

/// A function that validates the text of a secret. Its error gives the reason, and never quotes the text.
type Check = fn(&str) -> Result<(), &'static str>;

impl Reader<'_> {
    /// Reads the clients' password.
    pub(crate) fn password(&mut self) -> Option<Secret> {
        self.followed_secret("password", check_password)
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

    /// Reads a password, given directly or as a file.
    pub(crate) fn secret(&mut self, key: &str) -> Option<String> {
        self.secret_with_file(key).map(|(secret, _)| secret)
    }

    /// Reads a password, given directly or as a file, and also returns the file's path if it came from one.
    pub(crate) fn secret_with_file(&mut self, key: &str) -> Option<(String, Option<PathBuf>)> {
        self.checked_secret(key, check_password)
    }

    /// Reads a secret from the first source that gives it or its file. One source must not give both.
    fn checked_secret(&mut self, key: &str, check: Check) -> Option<(String, Option<PathBuf>)> {
        let twin = format!("{key}{FILE_SUFFIX}");
        let sources = [Origin::Flag, Origin::Environment, Origin::File];
        let given = sources.map(|origin| (self.layer(origin, key), self.layer(origin, &twin)));
        let (secret, file) = match given.into_iter().find(|given| *given != (None, None))? {
            (Some(_), Some(_)) => {
                self.problem(format!("`{key}` and `{twin}` are both set; keep one of them"));
                return None;
            }
            (Some(secret), None) => (secret, None),
            (None, _) => {
                let file = self.get(&twin, path)?;
                (self.secret_in(&twin, &file)?, Some(file))
            }
        };
        match if secret.is_empty() { Err("it is empty") } else { check(&secret) } {
            Ok(()) => return Some((secret, file)),
            Err(reason) => {
                let key = if file.is_some() { &twin } else { key };
                self.problem(format!("`{key}`: {reason} ({})", self.forms(key)));
            }
        }
        None
    }

    /// Returns the text of the file that the setting `key` names, without the line breaks at its end.
    pub(super) fn secret_in(&mut self, key: &str, file: &Path) -> Option<String> {
        let (shown, forms) = (file.display(), self.forms(key));
        match read_text(file) {
            Ok(text) if text.is_empty() => {
                self.transient_problem(format!("`{key}` {shown} is empty ({forms})"))
            }
            Ok(text) => return Some(text.trim_end_matches(['\r', '\n']).to_owned()),
            Err(error) => self.unreadable(format!("`{key}` {shown}: {error} ({forms})"), &error),
        }
        None
    }

    fn followed_secret(&mut self, key: &str, check: Check) -> Option<Secret> {
        let (text, file) = self.checked_secret(key, check)?;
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

/// Returns the cluster secret of a process that listens on loopback and was given none. The processes of one user find
/// it in their home directory, so they need no setting, and the machine's other users cannot join them.
pub(crate) fn personal_cluster_secret() -> anyhow::Result<Secret> {
    let home = std::env::home_dir().context("there is no home directory");
    home.and_then(|home| read_or_create_secret(&home)).with_context(|| {
        format!("`cluster-secret` is not set, and ~/{PERSONAL_SECRET_FILE} cannot take its place")
    })
}

fn read_or_create_secret(home: &Path) -> anyhow::Result<Secret> {
    let path = home.join(PERSONAL_SECRET_FILE);
    if !path.exists() {
        let mut file = tempfile::NamedTempFile::new_in(home)?;
        file.write_all(random_secret().as_bytes())?;
        file.as_file().sync_all()?;
        // Of the processes that start together, the first one decides.
        match file.persist_noclobber(&path) {
            Err(failure) if failure.error.kind() != ErrorKind::AlreadyExists => Err(failure.error)?,
            _ => {}
        }
    }
    let metadata = path.metadata()?;
    let is_private = metadata.uid() == nix::unistd::geteuid().as_raw() && metadata.mode() & 0o077 == 0;
    ensure!(is_private, "other users have access to it: delete it, and restart all frontends and workers");
    read_secret(&path, check_lines).map(Secret::new).map_err(anyhow::Error::msg)
}

fn read_secret(path: &Path, check: Check) -> Result<String, String> {
    let text = read_text(path).map_err(|error| error.to_string())?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("the file is empty".to_owned()),
        text => check(text).map(|()| text.to_owned()).map_err(str::to_owned),
    }
}

fn check_lines(text: &str) -> Result<(), &'static str> {
    let is_word = |line: &str| !line.is_empty() && line.bytes().all(|byte| byte.is_ascii_graphic());
    match text.lines().all(is_word) {
        true => Ok(()),
        false => Err("each line must be one word of visible ASCII characters"),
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
        let read = read_secret(&self.path, self.check);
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
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_processes_of_one_user_agree_on_a_secret_that_nobody_else_can_read() {
        let [home, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let read = |home: &Path| read_or_create_secret(home).map(|secret| secret.expose());
        let secrets = std::thread::scope(|scope| {
            [(); 8].map(|()| scope.spawn(|| read(home.path()).unwrap())).map(|start| start.join().unwrap())
        });
        assert!(secrets.iter().all(|secret| *secret == secrets[0]));
        assert_ne!(read(other.path()).unwrap(), secrets[0]);
        assert_eq!(home.path().read_dir().unwrap().count(), 1);

        std::fs::set_permissions(home.path().join(PERSONAL_SECRET_FILE), PermissionsExt::from_mode(0o640))
            .unwrap();
        assert!(read(home.path()).unwrap_err().to_string().contains("other users"));
    }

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
