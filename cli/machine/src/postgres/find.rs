//! Finding PostgreSQL's programs on the machine.
//!
//! All known locations are searched and the newest version wins, because Debian installs versions
//! side by side and the `postgres` on the PATH may be old. Existing data needs the major version
//! that created it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The oldest major version of PostgreSQL that a new local cluster accepts. It is the oldest that PostgreSQL's
/// community supported when this was written.
pub const MAJOR_MIN: u32 = 13;

/// The directories in which packages install `initdb` and `postgres`. One `*` stands for the rest of a directory's
/// name.
const PLACES: &[&str] = &[
    "/usr/lib/postgresql/*/bin",                      // Debian, Ubuntu
    "/usr/pgsql-*/bin",                               // PGDG on Fedora, RHEL
    "/usr/libexec/postgresql*",                       // Alpine
    "/usr/lib/postgresql*/bin",                       // openSUSE
    "/opt/homebrew/opt/postgresql*/bin",              // Homebrew on Apple silicon
    "/usr/local/opt/postgresql*/bin",                 // Homebrew on Intel
    "/home/linuxbrew/.linuxbrew/opt/postgresql*/bin", // Homebrew on Linux
    "/Applications/Postgres.app/Contents/Versions/*/bin",
    "/usr/local/pgsql/bin", // from source
];

/// An installation of PostgreSQL: the directory of its programs, and their version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Installation {
    pub bin: PathBuf,
    pub version: Version,
}

/// A version of PostgreSQL, such as `15.13`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{major}.{minor}")]
pub struct Version {
    pub major: u32,
    pub minor: u32,
}

impl Installation {
    pub fn program(&self, name: &str) -> PathBuf {
        self.bin.join(name)
    }
}

/// Why no usable installation was found.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotFound {
    #[error("there is no PostgreSQL on this machine")]
    Nowhere,
    #[error("PostgreSQL {0} is too old: {MAJOR_MIN} is the oldest that will do")]
    TooOld(Version),
    #[error(
        "the data was made by PostgreSQL {wanted}, and this machine has {found}{}",
        if found.major > *wanted { " (`tercet up --upgrade-postgres` moves the data to it)" } else { "" }
    )]
    OtherMajor { wanted: u32, found: Version },
    #[error("{0} has no programs of PostgreSQL (initdb, postgres)")]
    NotThere(PathBuf),
    #[error(
        "{program} does not run: {reason}\nIf that names a library, install its package. Or install your system's \
         PostgreSQL: {hint}"
    )]
    Broken { program: PathBuf, reason: String, hint: String },
}

/// Finds the newest suitable PostgreSQL on this machine, or only in `explicit` if that is given. `fetched` holds
/// earlier downloads, and `major` is the version of the existing data.
pub fn find(explicit: Option<&Path>, fetched: &Path, major: Option<u32>) -> Result<Installation, NotFound> {
    if let Some(dir) = explicit {
        return choose(vec![probe(dir, major)?], major);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let downloads = fetched.canonicalize().ok();
    let wanted = format!("{}.", major.unwrap_or(super::fetch::MAJOR));
    let is_wanted_download = |bin: &Path| {
        let version = downloads.as_ref().and_then(|downloads| bin.strip_prefix(downloads).ok());
        version.is_some_and(|version| version.to_string_lossy().starts_with(&wanted))
    };
    let (mut found, mut broken) = (Vec::new(), None);
    for bin in candidates(pg_config_bindir(), std::env::split_paths(&path), fetched) {
        match probe(&bin, major) {
            Ok(installation) => found.push(installation),
            Err(error) if is_wanted_download(&bin) => broken = Some(error),
            // A download can take its place.
            Err(_) => {}
        }
    }
    choose(found, major).map_err(|error| broken.unwrap_or(error))
}

/// The directories to search, without duplicates.
fn candidates(
    pg_config: Option<PathBuf>,
    path: impl Iterator<Item = PathBuf>,
    fetched: &Path,
) -> Vec<PathBuf> {
    let places = PLACES.iter().flat_map(|pattern| expand(pattern));
    let fetched = expand(&format!("{}/*/bin", glob::Pattern::escape(&fetched.to_string_lossy())));
    let mut all: Vec<PathBuf> = Vec::new();
    for dir in pg_config.into_iter().chain(places).chain(path).chain(fetched) {
        // PATH entries are often links into one of the other places.
        let real = dir.join("postgres").canonicalize().ok().and_then(|p| Some(p.parent()?.to_owned()));
        if let Some(real) = real.filter(|real| real.join("initdb").is_file() && !all.contains(real)) {
            all.push(real);
        }
    }
    all
}

/// The newest compatible installation; the first one on a tie.
fn choose(found: Vec<Installation>, major: Option<u32>) -> Result<Installation, NotFound> {
    let Some(newest) = found.iter().map(|i| i.version).max() else { return Err(NotFound::Nowhere) };
    let fits = |version: Version| match major {
        Some(major) => version.major == major,
        None => version.major >= MAJOR_MIN,
    };
    let best = found.into_iter().rev().filter(|i| fits(i.version)).max_by_key(|i| i.version);
    best.ok_or(match major {
        Some(wanted) => NotFound::OtherMajor { wanted, found: newest },
        None => NotFound::TooOld(newest),
    })
}

/// The paths that match a shell's pattern, in alphabetical order. Directories that cannot be read are skipped.
fn expand(pattern: &str) -> impl Iterator<Item = PathBuf> + use<> {
    glob::glob(pattern).into_iter().flatten().flatten()
}

fn pg_config_bindir() -> Option<PathBuf> {
    let output = Command::new("pg_config").arg("--bindir").stdin(Stdio::null()).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| PathBuf::from(text.trim()))
}

/// Checks that `bin` holds a PostgreSQL that runs, and reads its version from `postgres --version`. `major` is used
/// only for the installation advice in an error.
fn probe(bin: &Path, major: Option<u32>) -> Result<Installation, NotFound> {
    let program = bin.join("postgres");
    if !bin.join("initdb").is_file() || !program.is_file() {
        return Err(NotFound::NotThere(bin.to_owned()));
    }
    let reason = match Command::new(&program).arg("--version").stdin(Stdio::null()).output() {
        Ok(output) => match version(&String::from_utf8_lossy(&output.stdout)) {
            Some(version) => return Ok(Installation { bin: bin.to_owned(), version }),
            None => format!("{} ({})", String::from_utf8_lossy(&output.stderr).trim(), output.status),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            "this system lacks the dynamic loader that it was built for".to_owned()
        }
        Err(error) => error.to_string(),
    };
    Err(NotFound::Broken { program, reason, hint: install_hint(major) })
}

/// Parses the version from output such as `postgres (PostgreSQL) 15.13 (Debian 15.13-0+deb12u1)`. A version such as
/// `17beta2` has the minor number 0.
fn version(text: &str) -> Option<Version> {
    let number = text.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit()))?;
    let mut parts = number.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let major = parts.next()?.ok()?;
    let minor = if number.contains('.') { parts.next().and_then(Result::ok).unwrap_or(0) } else { 0 };
    Some(Version { major, minor })
}

/// The command that installs PostgreSQL on this machine.
pub(super) fn install_hint(major: Option<u32>) -> String {
    let os_release = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    package_hint(&os_release, cfg!(target_os = "macos"), major)
}

/// The command that installs PostgreSQL, from the text of `/etc/os-release`.
fn package_hint(os_release: &str, macos: bool, major: Option<u32>) -> String {
    let field = |name: &str| {
        os_release
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
            .map_or_default(|value| value.trim_matches('"').to_owned())
    };
    let ids = format!("{} {}", field("ID"), field("ID_LIKE"));
    let is = |id: &str| ids.split_whitespace().any(|word| word == id);
    let number = major.map_or_default(|m| m.to_string());
    if macos {
        format!("brew install postgresql@{}", major.unwrap_or(super::fetch::MAJOR))
    } else if is("debian") || is("ubuntu") {
        match major {
            Some(major) => format!("sudo apt install postgresql-{major}"),
            None => "sudo apt install postgresql".to_owned(),
        }
    } else if is("fedora") || is("rhel") || is("centos") {
        format!("sudo dnf install postgresql{number}-server")
    } else if is("alpine") {
        format!("doas apk add postgresql{}", major.unwrap_or(super::fetch::MAJOR))
    } else if is("arch") {
        "sudo pacman -S postgresql".to_owned()
    } else if is("suse") || is("opensuse") {
        format!("sudo zypper install postgresql{number}-server")
    } else {
        format!("install the package of the PostgreSQL {number} server with your system's package manager")
            .replace("  ", " ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(bin: &str, major: u32, minor: u32) -> Installation {
        Installation { bin: bin.into(), version: Version { major, minor } }
    }

    #[test]
    fn versions_as_postgres_prints_them() {
        for (text, major, minor) in [
            ("postgres (PostgreSQL) 15.13 (Debian 15.13-0+deb12u1)\n", 15, 13),
            ("postgres (PostgreSQL) 17beta2", 17, 0),
            ("postgres (PostgreSQL) 18devel", 18, 0),
            ("postgres (PostgreSQL) 9.6.24", 9, 6),
        ] {
            assert_eq!(version(text), Some(Version { major, minor }), "{text}");
        }
        assert_eq!(version("command not found"), None);
    }

    #[test]
    fn the_newest_version_is_chosen_unless_the_data_needs_another() {
        let all = || vec![at("/a", 14, 9), at("/b", 16, 2), at("/c", 16, 2), at("/d", 15, 1)];
        assert_eq!(choose(all(), None), Ok(at("/b", 16, 2)));
        assert_eq!(choose(all(), Some(15)), Ok(at("/d", 15, 1)));
        let found = Version { major: 16, minor: 2 };
        assert_eq!(choose(all(), Some(17)), Err(NotFound::OtherMajor { wanted: 17, found }));
        assert_eq!(
            choose(vec![at("/a", 12, 1)], None),
            Err(NotFound::TooOld(Version { major: 12, minor: 1 }))
        );
        assert_eq!(choose(vec![], Some(15)), Err(NotFound::Nowhere));
    }

    #[test]
    fn candidates_are_directories_with_both_programs_each_once() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        let make = |dir: &str, programs: &[&str]| {
            let dir = root.join(dir);
            std::fs::create_dir_all(&dir).unwrap();
            for program in programs {
                std::fs::write(dir.join(program), "").unwrap();
            }
            dir
        };
        let real = make("real", &["initdb", "postgres"]);
        let client_only = make("client", &["psql", "postgres"]);
        let fetched = make("fetched/17.2.0/bin", &["initdb", "postgres"]);
        let link = root.join("link");
        std::os::unix::fs::symlink(&real, &link).unwrap();
        let all = candidates(Some(real.clone()), [link, client_only].into_iter(), &root.join("fetched"));
        let ours: Vec<_> = all.into_iter().filter(|dir| dir.starts_with(&root)).collect();
        assert_eq!(ours, [real, fetched]);
    }

    #[test]
    fn the_hint_names_the_package_of_the_system() {
        for (os_release, major, command) in [
            ("ID=debian\nVERSION_ID=\"12\"", None, "sudo apt install postgresql"),
            ("ID=linuxmint\nID_LIKE=\"ubuntu debian\"", Some(15), "sudo apt install postgresql-15"),
            ("ID=fedora", None, "sudo dnf install postgresql-server"),
            ("ID=alpine", Some(16), "doas apk add postgresql16"),
            ("ID=arch", None, "sudo pacman -S postgresql"),
            (
                "ID=\"opensuse-leap\"\nID_LIKE=\"suse opensuse\"",
                Some(15),
                "sudo zypper install postgresql15-server",
            ),
        ] {
            assert_eq!(package_hint(os_release, false, major), command, "{os_release}");
        }
        assert_eq!(package_hint("", true, Some(16)), "brew install postgresql@16");
        assert!(package_hint("", false, None).contains("the PostgreSQL server"));
    }

    #[test]
    fn an_explicit_directory_without_postgres_is_named() {
        let temp = tempfile::tempdir().unwrap();
        let missing = temp.path().to_owned();
        assert_eq!(find(Some(&missing), &missing, None), Err(NotFound::NotThere(missing.clone())));
    }

    #[test]
    fn a_download_that_does_not_run_shows_the_loader_s_error() {
        let temp = tempfile::tempdir().unwrap();
        let bin = temp.path().join("99.1.0/bin");
        std::fs::create_dir_all(&bin).unwrap();
        std::fs::write(bin.join("initdb"), "#!/bin/sh\necho libxml2.so.2: not found >&2; exit 127").unwrap();
        // A file that this process has written may still be open in another test's child, and cannot run.
        Command::new("install").args(["initdb", "postgres"]).current_dir(&bin).status().unwrap();
        for explicit in [Some(&*bin), None] {
            let error = find(explicit, temp.path(), Some(99)).unwrap_err().to_string();
            assert!(error.contains("libxml2.so.2: not found") && error.contains("install"), "{error}");
        }
    }
}
