//! Reads the settings of a role from its flags, its environment and its TOML file. All three, and the help, follow from
//! the one declaration of each setting (see [`tercet_settings::settings!`]), so they cannot drift apart.
//!
//! For example, `--hedge-after 50ms` beats `TERCET_HEDGE_AFTER=50ms` beats
//! `hedge-after = "50ms"` in the file given by `--config`, beats the default. A secret such as
//! `password` has a twin, `password-file`, in all three, for secrets that are mounted as files.
//!
//! Nothing stops at the first mistake: a [`Reader`] collects [`Problem`]s, and a role starts only
//! when there are none.

pub(crate) mod client;
pub(crate) mod frontend;
pub(crate) mod local;
pub(crate) mod process;
#[cfg(test)]
mod reference;
pub(crate) mod secrets;
pub(crate) mod serve;
pub(crate) mod sizing;
pub(crate) mod spelling;
pub(crate) mod threads;
mod tls;
pub(crate) mod up;
pub(crate) mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use tercet_cli::exit::{FAILED, UNUSABLE};
use tercet_cli::text_file::read_text;
use tercet_settings::parse::path;
pub(crate) use tercet_settings::parse::{shard_count, timeout, yes_no};
use tercet_settings::{Invalid, Setting, Settings};

use crate::secrecy::may_hold_password;

const FILE_SUFFIX: &str = "-file";

/// The settings that a role accepts.
pub(crate) trait Role {
    /// The role's own settings, in addition to those in [`process`].
    const SETTINGS: &'static [Setting];
    /// The settings of other roles that this one takes too. The first declaration of a key counts.
    const INHERITED: &'static [&'static [Setting]] = &[];
    /// The inherited keys that the role knows only in order to refuse them with a reason. The help leaves them out.
    const REFUSED: &'static [&'static str] = &[];
}

fn rows<R: Role>() -> impl Iterator<Item = &'static Setting> {
    let mut seen = BTreeSet::new();
    let all = R::SETTINGS.iter().chain(R::INHERITED.iter().copied().flatten()).chain(process::SETTINGS);
    all.filter(move |row| seen.insert(row.key))
}

/// The names of a role's settings, including the `-file` twins of its secrets.
fn keys<R: Role>() -> impl Iterator<Item = &'static str> {
    rows::<R>().flat_map(|row| std::iter::once(row.key).chain(row.secret.then(|| twin_key(row.key))))
}

/// The environment variable of a setting.
pub(crate) fn variable(key: &str) -> String {
    format!("TERCET_{}", key.to_ascii_uppercase().replace('-', "_"))
}

/// Where environment variables and the memory limit come from, so that tests need not touch the process's own.
pub(crate) trait Environment {
    fn get(&self, name: &str) -> Option<String>;

    /// The names of all variables.
    fn names(&self) -> Vec<String>;

    /// Returns the value of a variable unless it is empty, because Compose and Helm pass unset variables as empty ones.
    fn set(&self, name: &str) -> Option<String> {
        self.get(name).filter(|value| !value.is_empty())
    }

    /// The bytes of memory that the process may use, if they are known.
    fn memory_limit(&self) -> Option<u64> {
        None
    }
}

/// The environment of this process. A value that is not UTF-8 is read with replacement characters, and is then refused
/// by its parser.
#[derive(Debug)]
pub(crate) struct ProcessEnvironment;

impl Environment for ProcessEnvironment {
    fn get(&self, name: &str) -> Option<String> {
        std::env::var_os(name).map(|value| value.to_string_lossy().into_owned())
    }

    fn names(&self) -> Vec<String> {
        std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned()).collect()
    }

    fn memory_limit(&self) -> Option<u64> {
        crate::memory::limit()
    }
}

/// A role's flags, unparsed. They are validated together with the environment and the file.
#[derive(Clone, Debug)]
pub(crate) struct Flags<R> {
    values: BTreeMap<String, String>,
    config: Option<PathBuf>,
    role: PhantomData<R>,
}

impl<R: Role> clap::Args for Flags<R> {
    fn augment_args(mut command: clap::Command) -> clap::Command {
        command = command.arg(
            clap::Arg::new("config").long("config").value_name("FILE").value_parser(clap::value_parser!(PathBuf)).help(
                "A TOML file with any of the settings below, named like their flags without the leading dashes [env: TERCET_CONFIG]",
            ),
        );
        for row in rows::<R>() {
            let mut help = format!("{} [env: {}]", row.help, variable(row.key));
            if !row.default.is_empty() {
                help.push_str(&format!(" [default: {}]", row.default));
            }
            let is_hidden = R::REFUSED.contains(&row.key);
            command = command.arg(
                clap::Arg::new(row.key)
                    .hide(is_hidden)
                    .long(row.key)
                    .value_name(row.value)
                    .allow_hyphen_values(true)
                    .help(help),
            );
            if row.secret {
                let twin: &'static str = twin_key(row.key);
                let help = format!(
                    "Read --{} from this file, which keeps it out of the process list [env: {}]",
                    row.key,
                    variable(twin)
                );
                command = command
                    .arg(clap::Arg::new(twin).hide(is_hidden).long(twin).value_name("FILE").help(help));
            }
        }
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl<R: Role> clap::FromArgMatches for Flags<R> {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let mut values = BTreeMap::new();
        for key in keys::<R>() {
            if let Some(value) = matches.get_one::<String>(key) {
                values.insert(key.to_owned(), value.clone());
            }
        }
        Ok(Self { values, config: matches.get_one::<PathBuf>("config").cloned(), role: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// The `-file` key of a secret. clap needs `'static` names, so the key of a secret that is not
/// listed here is leaked.
fn twin_key(key: &'static str) -> &'static str {
    match key {
        "password" => "password-file",
        "cluster-secret" => "cluster-secret-file",
        "postgres-password" => "postgres-password-file",
        other => Box::leak(format!("{other}{FILE_SUFFIX}").into_boxed_str()),
    }
}

/// The source from which the text of a setting came.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
enum Origin {
    #[display("on the command line")]
    Flag,
    #[display("in the environment")]
    Environment,
    #[display("in the configuration file")]
    File,
}

/// A mistake in the settings, or a file that they name and that is unusable. It keeps a role from starting.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{text}")]
pub(crate) struct Problem {
    text: String,
    /// Whether the problem may pass with no change to the settings, as when a file has yet to be mounted.
    is_transient: bool,
}

/// All problems found, displayed one per line.
#[derive(Debug, thiserror::Error)]
pub(crate) struct Problems(Vec<Problem>);

impl Problems {
    /// Returns the code with which the process exits. A supervisor gives up after [`UNUSABLE`]. One transient problem
    /// rules that code out, since the others may follow from it: while the file of settings is missing, so is every
    /// required setting.
    pub(crate) fn exit_code(&self) -> u8 {
        if self.0.iter().any(|problem| problem.is_transient) { FAILED } else { UNUSABLE }
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.len() {
            1 => f.write_str("the configuration has a problem:")?,
            n => write!(f, "the configuration has {n} problems:")?,
        }
        self.0.iter().try_for_each(|problem| write!(f, "\n  - {problem}"))
    }
}

/// Reads settings from flags, environment and file, in that order, and collects the problems.
pub(crate) struct Reader<'a> {
    flags: BTreeMap<String, String>,
    /// Whether the user can give each setting as a flag, so that messages may suggest that.
    takes_flags: bool,
    environment: &'a dyn Environment,
    file: BTreeMap<String, String>,
    problems: Vec<Problem>,
}

impl<'a> Reader<'a> {
    /// Opens the configuration file, if one is named, and notes what is wrong with it.
    pub(crate) fn new<R: Role>(flags: Flags<R>, environment: &'a dyn Environment) -> Self {
        let mut reader = Self {
            flags: flags.values,
            takes_flags: true,
            ..Self::without_flags(environment, BTreeMap::new())
        };
        if let Some(file) = flags.config.or_else(|| reader.get("config", path)) {
            reader.load(&file, &Vec::from_iter(keys::<R>()));
        }
        reader.refuse_unknown_variables(environment);
        reader
    }

    fn without_flags(environment: &'a dyn Environment, file: BTreeMap<String, String>) -> Self {
        Self { flags: BTreeMap::new(), takes_flags: false, environment, file, problems: Vec::new() }
    }

    /// Reads a configuration file that may hold the `known` settings.
    fn load(&mut self, path: &Path, known: &[&str]) {
        let table = match read_text(path).map(|text| parse_toml(&text)) {
            Ok(Ok(table)) => table,
            Ok(Err(mistake)) => return self.problem(format!("{}: {mistake}", path.display())),
            Err(error) => return self.unreadable(format!("--config {}: {error}", path.display()), &error),
        };
        for (key, value) in table {
            if !known.iter().any(|known| *known == key) {
                self.problem(format!("{}: {}", path.display(), unknown_key(&key, &value, known)));
            } else if let Some(text) = toml_text(&value) {
                self.file.insert(key, text);
            } else {
                self.problem(format!(
                    "{}: `{key}` is neither text, number, boolean nor a list of texts",
                    path.display()
                ));
            }
        }
        if let Some(given) = self.file.get("data-dir") {
            match data_dir_beside(path, given) {
                Ok(dir) => _ = self.file.insert("data-dir".to_owned(), dir.display().to_string()),
                Err(problem) => self.problem(format!("{}: {problem}", path.display())),
            }
        }
    }

    /// Lists the forms in which the user can give a setting.
    fn forms(&self, key: &str) -> String {
        match self.takes_flags {
            true => format!("--{key}, {}, or `{key}` in the file", variable(key)),
            false if local::is_passed_on(key) => format!("{}, or `{key}` in the file", variable(key)),
            false => format!("--{key}, or `{key}` in the file"),
        }
    }

    pub(crate) fn problem(&mut self, text: impl Into<String>) {
        self.problems.push(Problem { text: text.into(), is_transient: false });
    }

    /// Notes a problem that may pass with no change to the settings.
    pub(crate) fn transient_problem(&mut self, text: impl Into<String>) {
        self.problems.push(Problem { text: text.into(), is_transient: true });
    }

    /// Notes a file that cannot be read. Unless its contents are at fault, it may have yet to be mounted.
    fn unreadable(&mut self, text: String, error: &io::Error) {
        self.problems.push(Problem { text, is_transient: error.kind() != io::ErrorKind::InvalidData });
    }

    fn layer(&self, origin: Origin, key: &str) -> Option<String> {
        match origin {
            Origin::Flag => self.flags.get(key).cloned(),
            Origin::Environment => self.environment.set(&variable(key)),
            Origin::File => self.file.get(key).cloned(),
        }
    }

    /// Returns the text of a setting from the first source that has one.
    fn find(&self, key: &str) -> Option<(Origin, String)> {
        [Origin::Flag, Origin::Environment, Origin::File]
            .into_iter()
            .find_map(|origin| Some((origin, self.layer(origin, key)?)))
    }

    /// Whether any source gives a text for the setting, be it valid or not.
    fn is_set(&self, key: &str) -> bool {
        self.find(key).is_some()
    }

    /// Returns the value of a setting, if it is set and valid. An invalid text is noted as a problem.
    fn parse<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Result<T, Invalid>) -> Option<T> {
        let (origin, text) = self.find(key)?;
        match parse(&text) {
            Ok(value) => return Some(value),
            // A parser's own words may quote the text too.
            Err(Invalid::Expected(_) | Invalid::Transient(_)) if may_hold_password(&text) => {
                self.problem(format!("`{key}` takes no URL with a login ({})", self.forms(key)));
            }
            Err(Invalid::Expected(expected)) => {
                let shown: String = text.chars().take(80).collect();
                self.problem(format!(
                    "`{key}` is {shown:?} {origin}, expected {expected} ({})",
                    self.forms(key)
                ));
            }
            Err(Invalid::Confidential(reason)) => self.problem(format!("`{key}`: {reason}")),
            Err(Invalid::Transient(reason)) => {
                self.transient_problem(format!("`{key}`: {reason} ({})", self.forms(key)));
            }
        }
        None
    }

    /// Stores a declared setting in its field of `settings`, if it is set and valid.
    fn set(&mut self, key: &str, settings: &mut impl Settings) {
        self.parse(key, |text| settings.set(key, text));
    }

    /// Returns the value of an option that brings its own parser, if it is set and valid. The parser's error tells whether
    /// a problem is transient, as that of a name which does not resolve is.
    pub(crate) fn get<T, E: Into<Invalid>>(
        &mut self,
        key: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        self.parse(key, |text| parse(text).map_err(E::into))
    }

    /// Notes a problem if a setting without which the role cannot start is not set.
    fn require(&mut self, key: &str) {
        if !self.is_set(key) {
            self.problem(format!("`{key}` is missing ({})", self.forms(key)));
        }
    }

    /// Returns the value of an option that must be set, and notes a problem if it is missing or invalid.
    fn required<T>(&mut self, key: &str, parse: impl Fn(&str) -> Result<T, String>) -> Option<T> {
        self.require(key);
        self.get(key, parse)
    }

    /// Returns `value` if no problem was found. A problem of a setting that was read twice is reported once.
    pub(crate) fn finish<T>(mut self, value: Option<T>) -> Result<T, Problems> {
        let mut seen = BTreeSet::new();
        self.problems.retain(|problem| seen.insert(problem.text.clone()));
        match value {
            Some(value) if self.problems.is_empty() => Ok(value),
            _ => Err(Problems(self.problems)),
        }
    }
}

/// Returns the data directory that the file of settings `file` names. A relative one lies beside the file, so that a
/// start from elsewhere does not make a second, empty cluster.
fn data_dir_beside(file: &Path, given: &str) -> Result<PathBuf, String> {
    // `path` explains or expands these.
    if given.starts_with(['~', '$']) {
        return Ok(given.into());
    }
    let beside = file.with_file_name("").join(given);
    match Path::new(given).exists() && !beside.exists() {
        true => Err(format!(
            "`data-dir` means {}, which does not exist, but the current directory has {given}: write the full path",
            beside.display()
        )),
        false => Ok(beside),
    }
}

/// Parses a file of settings. The error gives the place and the cause but not the line, which may hold a secret.
fn parse_toml(text: &str) -> Result<toml::Table, String> {
    let locate = |error: &toml::de::Error, cause: &str| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        format!("line {}: {cause}", before.split('\n').count())
    };
    // The errors of syntax quote no value, unlike those of the conversion that follows.
    toml::de::DeTable::parse(text).map_err(|error| locate(&error, error.message()))?;
    text.parse().map_err(|error| locate(&error, "the number is too large; if it is a text, put it in quotes"))
}

/// Explains a key of the file that is not among the `known` settings.
fn unknown_key(key: &str, value: &toml::Value, known: &[&str]) -> String {
    let unprefixed = key.trim_prefix("TERCET_");
    let advice = if value.is_table() {
        ": the file has no sections, so write each setting at the top level".to_owned()
    } else if keys::<frontend::FrontendRole>().any(|other| other == key) {
        " here: it is a setting of frontends".to_owned()
    } else if keys::<worker::WorkerRole>().any(|other| other == key) {
        " here: it is a setting of workers".to_owned()
    } else {
        spelling::closest(unprefixed, known).map_or_default(|meant| format!(": did you mean `{meant}`?"))
    };
    format!("there is no setting `{key}`{advice}")
}

/// Whether two listeners would need the same port on the same address.
pub(crate) fn overlap(one: SocketAddr, other: SocketAddr) -> bool {
    let has_wildcard = one.ip().is_unspecified() || other.ip().is_unspecified();
    let shares_address = one.ip() == other.ip() || has_wildcard && one.is_ipv4() == other.is_ipv4();
    shares_address && one.port() == other.port() && one.port() != 0
}

/// A TOML value as a flag would give it; lists are joined with commas.
fn toml_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Float(number) => Some(format!("{number:?}")),
        toml::Value::Boolean(yes) => Some(yes.to_string()),
        toml::Value::Array(items) => {
            let texts: Option<Vec<&str>> = items.iter().map(toml::Value::as_str).collect();
            Some(texts?.join(","))
        }
        _ => None,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use tercet_cli::address;
    use tercet_settings::parse::list;

    impl Environment for BTreeMap<&str, &str> {
        fn get(&self, name: &str) -> Option<String> {
            BTreeMap::get(self, name).map(|value| (*value).to_owned())
        }

        fn names(&self) -> Vec<String> {
            self.keys().map(|name| (*name).to_owned()).collect()
        }
    }

    /// Flags as the command line would give them.
    pub(crate) fn flags<R: Role>(pairs: &[(&str, &str)]) -> Flags<R> {
        let values = pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect();
        Flags { values, config: None, role: PhantomData }
    }

    pub(crate) fn with_file<R: Role>(mut flags: Flags<R>, path: &Path) -> Flags<R> {
        flags.config = Some(path.to_owned());
        flags
    }

    #[derive(Debug, Clone)]
    struct Toy;
    impl Role for Toy {
        const SETTINGS: &'static [Setting] =
            &[Setting::new("hedge-after", "DURATION", "50ms", ""), Setting::secret("password", "")];
    }

    fn file(text: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        file
    }

    fn problems(reader: Reader<'_>) -> String {
        reader.finish(Some(())).map(|()| String::new()).unwrap_or_else(|e| e.to_string())
    }

    #[test]
    fn flags_beat_environment_beats_file() {
        let file = file("hedge-after = \"3s\"");
        let with = |flag: &[(&str, &str)], env: &[(&'static str, &'static str)]| {
            let env: BTreeMap<&str, &str> = env.iter().copied().collect();
            let mut reader = Reader::new(with_file(flags::<Toy>(flag), file.path()), &env);
            reader.get("hedge-after", tercet_cli::units::duration).map(|d| d.as_secs())
        };
        assert_eq!(with(&[("hedge-after", "1s")], &[("TERCET_HEDGE_AFTER", "2s")]), Some(1));
        assert_eq!(with(&[], &[("TERCET_HEDGE_AFTER", "2s")]), Some(2));
        assert_eq!(with(&[], &[("TERCET_HEDGE_AFTER", "")]), Some(3), "an empty variable is an unset one");
        assert_eq!(with(&[], &[]), Some(3));
        let empty = BTreeMap::from([("TERCET_CONFIG", "")]);
        assert_eq!(problems(Reader::new(flags::<Toy>(&[]), &empty)), "", "so is that of the file itself");
    }

    #[test]
    fn all_problems_are_reported_with_every_form_of_the_setting() {
        let file = file("hedge-afterr = \"3s\"\npassword = { a = 1 }");
        let env = BTreeMap::from([("TERCET_HEDGE_AFTER", "5 parsecs")]);
        let mut reader = Reader::new(with_file(flags::<Toy>(&[]), file.path()), &env);
        assert_eq!(reader.get("hedge-after", tercet_cli::units::duration), None);
        let text = problems(reader);
        for part in [
            "3 problems",
            "no setting `hedge-afterr`",
            "`password` is neither",
            "\"5 parsecs\" in the environment",
            "--hedge-after, TERCET_HEDGE_AFTER, or `hedge-after` in the file",
        ] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
    }

    #[test]
    fn an_unknown_key_comes_with_the_setting_that_was_probably_meant() {
        for (line, advice) in [
            ("requirepass = 'x'", "`requirepass`: did you mean `password`?"),
            ("max_memory = 1", "`max_memory`: did you mean `maxmemory`?"),
            ("maxclients = 1", "`maxclients`: did you mean `clients-max`?"),
            ("password_file = 'x'", "did you mean `password-file`?"),
            ("TERCET_LOG = 'x'", "did you mean `log`?"),
            ("port = 6380", "did you mean `resp`?"),
            ("cache-bytes = 1", "it is a setting of workers"),
            ("[frontend]", "write each setting at the top level"),
            ("appendonly = true", "there is no setting `appendonly`"),
        ] {
            let (file, empty) = (file(line), BTreeMap::new());
            let text =
                problems(Reader::new(with_file(flags::<frontend::FrontendRole>(&[]), file.path()), &empty));
            assert!(text.ends_with(advice), "{text}");
        }
    }

    #[test]
    fn a_mistake_in_the_file_is_located_without_its_secret() {
        let empty = BTreeMap::new();
        for line in [
            "password = Zebra4711",
            "password = 4711Zebra",
            "password = \"a\\Zebra4711\"",
            "password = \"Zebra4711",
            "password = 'Zebra' 4711",
            "password: Zebra4711",
            "requirepass Zebra4711",
            "password = 471147114711471147114711",
            "hedge-after = 'Zebra4711'",
            "postgres = postgresql://tercet:Zebra4711@db/tercet",
        ] {
            let broken = file(&format!("hedge-after = '1s'\r\n\r\n{line}\r\n"));
            let text = problems(Reader::new(with_file(flags::<Toy>(&[]), broken.path()), &empty));
            let (_, mistake) = text.split_once(": line 3: ").unwrap_or_else(|| panic!("{line}: {text}"));
            assert!(!mistake.is_empty() && !mistake.contains("ebra") && !mistake.contains("711"), "{text}");
        }
    }

    #[test]
    fn no_setting_quotes_a_url_with_a_login() {
        fn check<R: Role, C>(read: fn(Flags<R>, &dyn Environment) -> Result<C, Problems>) {
            // The other texts are taken as the names of files, which a message has to give.
            for row in rows::<R>().filter(|row| row.value != "FILE") {
                for url in ["redis://shop:Zebra4711@db:port/?a", "postgresql://shop:Zebra4711@db/x?no=1"] {
                    let problems = read(flags(&[(row.key, url)]), &BTreeMap::new()).err();
                    assert!(!format!("{problems:?}").contains("Zebra"), "{problems:?}");
                }
            }
        }
        check(frontend::read);
        check(worker::read);
        check(|flags, environment| serve::read(Vec::new(), flags, environment));
    }

    #[test]
    fn a_relative_data_directory_lies_beside_its_file_but_hides_no_other() {
        for (file, given, expected) in [
            ("/etc/kv/up.toml", "data", "/etc/kv/data"),
            ("up.toml", "src", "src"),
            ("/up.toml", "/tmp", "/tmp"),
        ] {
            assert_eq!(data_dir_beside(Path::new(file), given), Ok(expected.into()));
        }
        // Tests run in their package's directory, which has `src`.
        assert!(data_dir_beside(Path::new("/nonexistent/up.toml"), "src").unwrap_err().contains("full path"));
    }

    #[test]
    fn a_missing_file_is_a_problem() {
        let empty = BTreeMap::new();
        let missing = Path::new("/nonexistent/tercet.toml");
        let text = problems(Reader::new(with_file(flags::<Toy>(&[]), missing), &empty));
        assert!(text.contains("/nonexistent/tercet.toml"), "{text}");
    }

    #[test]
    fn a_secret_is_given_directly_or_as_a_file_but_not_both() {
        let secret = file("hunter2\n");
        let path = secret.path().to_str().unwrap().to_owned();
        let empty = BTreeMap::new();
        let read = |flag: &[(&str, &str)], env: &BTreeMap<&str, &str>| {
            let mut reader = Reader::new(flags::<Toy>(flag), env);
            let secret = reader.secret("password");
            (secret, problems(reader))
        };
        assert_eq!(read(&[("password", "a b")], &empty), (Some("a b".into()), String::new()));
        assert_eq!(read(&[("password-file", &path)], &empty), (Some("hunter2".into()), String::new()));
        let lower = BTreeMap::from([("TERCET_PASSWORD", "lower")]);
        assert_eq!(read(&[("password-file", &path)], &lower).0, Some("hunter2".into()), "the flag is nearer");
        let (secret, text) = read(&[("password-file", &path), ("password", "x1y2")], &empty);
        assert!(secret.is_none() && text.contains("both set") && !text.contains("x1y2"), "{text}");
        assert!(read(&[("password-file", "/nonexistent/p")], &empty).1.contains("TERCET_PASSWORD_FILE"));
        assert!(read(&[("password", "")], &empty).1.contains("empty"));
        for text in ["x1y2\n \n", "# the password\nx1y2\n", "\nx1y2", "x1y2 \n", "\tx1y2"] {
            std::fs::write(&path, text).unwrap();
            for flag in [("password-file", &*path), ("password", text)] {
                let (secret, problems) = read(&[flag], &empty);
                assert!(secret.is_none() && problems.contains("one line"), "{text:?}: {problems}");
                assert!(!problems.contains("x1y2"), "{problems}");
            }
        }
    }

    #[test]
    fn compose_sets_only_known_settings() {
        let mut known: Vec<String> =
            keys::<frontend::FrontendRole>().chain(keys::<worker::WorkerRole>()).map(variable).collect();
        known.push("TERCET_HEALTHCHECK_URL".to_owned());
        let files = [
            include_str!("../../../deploy/compose.yaml"),
            include_str!("../../../deploy/compose.password.yaml"),
        ];
        let set: Vec<&str> = files
            .iter()
            .flat_map(|text| text.lines())
            .filter_map(|line| line.trim().split_once(": ").map(|(name, _)| name))
            .filter(|name| name.starts_with("TERCET_"))
            .collect();
        assert!(set.len() > 20, "{set:?}");
        for name in set {
            assert!(known.iter().any(|k| k == name), "{name}");
        }
    }

    #[test]
    fn lists_refuse_repetitions_and_nonsense() {
        assert_eq!(list("a:1, b:2", address::dial), Ok(vec!["a:1".to_owned(), "b:2".to_owned()]));
        for text in ["", "a:1,,b:2", "a:1,a:1", "a", "a:0", "http://a:1"] {
            assert!(list(text, address::dial).is_err(), "{text}");
        }
    }

    #[test]
    fn files_may_have_a_byte_order_mark_and_fractions() {
        let secret = file("\u{feff}hunter2\r\n");
        let (config, empty) = (file(""), BTreeMap::new());
        let text = format!("\u{feff}trace-sample = 0.01\r\npassword-file = {:?}\r\n", secret.path());
        std::fs::write(&config, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
        let mut reader = Reader::new(with_file(flags::<frontend::FrontendRole>(&[]), config.path()), &empty);
        assert_eq!(reader.secret("password").unwrap(), "hunter2");
        assert_eq!(reader.get("trace-sample", |text| Ok::<_, String>(text.to_owned())).unwrap(), "0.01");
    }
}
