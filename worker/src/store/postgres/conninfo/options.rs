//! Gathers the options of a connection from their sources. As in libpq, the connection string beats a service file,
//! which beats the environment.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;

use nix::unistd::{User, geteuid};

use super::service_file;
use super::syntax::{self, ESCAPES, Pair};

/// Reads an environment variable.
pub(in super::super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The options that have an effect, each with the variable that gives its default, if it has one.
const OPTIONS: &[(&str, &str)] = &[
    ("application_name", ""),
    ("channel_binding", "PGCHANNELBINDING"),
    ("connect_timeout", ""),
    ("dbname", "PGDATABASE"),
    ("gssencmode", "PGGSSENCMODE"),
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("keepalives", ""),
    ("keepalives_count", ""),
    ("keepalives_idle", ""),
    ("keepalives_interval", ""),
    ("min_protocol_version", "PGMINPROTOCOLVERSION"),
    ("options", "PGOPTIONS"),
    ("passfile", "PGPASSFILE"),
    ("password", "PGPASSWORD"),
    ("port", "PGPORT"),
    ("replication", ""),
    ("require_auth", "PGREQUIREAUTH"),
    ("requirepeer", "PGREQUIREPEER"),
    ("service", "PGSERVICE"),
    ("ssl_max_protocol_version", "PGSSLMAXPROTOCOLVERSION"),
    ("ssl_min_protocol_version", "PGSSLMINPROTOCOLVERSION"),
    ("sslcert", "PGSSLCERT"),
    ("sslcertmode", "PGSSLCERTMODE"),
    ("sslcrl", "PGSSLCRL"),
    ("sslcrldir", "PGSSLCRLDIR"),
    ("sslkey", "PGSSLKEY"),
    ("sslmode", "PGSSLMODE"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslsni", "PGSSLSNI"),
    ("target_session_attrs", "PGTARGETSESSIONATTRS"),
    ("tcp_user_timeout", ""),
    ("user", "PGUSER"),
    // These are not libpq's. The first is Prisma's name for the application's schema.
    ("schema", ""),
    (ISOLATED, ""),
];

/// The option that makes a connection string stand alone: see [`WITHOUT_ENVIRONMENT`].
const ISOLATED: &str = "tercet_isolated";

/// An addition to the connection string of a database that Tercet itself provides. With it, libpq's variables and files
/// do not count. They describe the user's own server, and `PGHOSTADDR` would even lead there.
pub const WITHOUT_ENVIRONMENT: &str = "tercet_isolated=1";

/// The options that make no difference to a worker. Any other unknown one is refused, since it might be a protection.
const IGNORED: &[&str] = &[
    // Those of libpq. Only one of several servers takes writes, so there is no load to balance.
    "client_encoding",
    "fallback_application_name",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "load_balance_hosts",
    "max_protocol_version",
    "oauth_client_id",
    "oauth_client_secret",
    "oauth_issuer",
    "oauth_scope",
    "sslcompression",
    "sslkeylogfile",
    "sslpassword",
    // Those of applications whose URL a worker may share, beginning with Prisma.
    "connection_limit",
    "pgbouncer",
    "pool_timeout",
    "socket_timeout",
    "statement_cache_size",
    // Active Record
    "encoding",
    "pool",
    "prepared_statements",
    // Ecto
    "idle_interval",
    "pool_size",
    "queue_interval",
    "queue_target",
    "timeout",
    // SQLAlchemy and Django
    "conn_max_age",
    "prepared_statement_cache_size",
    // pgx and node-postgres
    "pool_max_conns",
    "pool_min_conns",
    "uselibpqcompat",
    // Supabase
    "supa",
    "workaround",
];

/// The options of one connection. It has no `Debug`, because one of them is the password.
///
/// Invariant: every value but the password is UTF-8, and none has a zero byte.
#[derive(Default)]
pub(super) struct Options {
    values: BTreeMap<&'static str, Vec<u8>>,
    /// The directory in which libpq would look for its files.
    home: Option<PathBuf>,
}

impl Options {
    pub(super) fn gather(connection: &str, environment: Environment<'_>) -> Result<Self, String> {
        let mut options = Self::default();
        // The last of several values counts.
        for (name, value) in known(syntax::parse(connection)?)?.into_iter().rev() {
            options.default_to(name, value)?;
        }
        if options.get(ISOLATED).is_some() {
            return Ok(options);
        }
        // Compose and Helm pass unset variables as empty ones.
        let variable = |name: &str| environment(name).filter(|value| !value.is_empty());
        options.home = variable("HOME").map(PathBuf::from).or_else(|| Some(own_account()?.dir));
        if let Some(service) = options.get("service").map(str::to_owned).or_else(|| variable("PGSERVICE")) {
            let pairs = service_file::find(&service, options.in_home(".pg_service.conf"), &variable)?;
            for (name, value) in known(pairs).map_err(|reason| format!("in the service file, {reason}"))? {
                options.default_to(name, value)?;
            }
        }
        for (name, variable_name) in OPTIONS.iter().filter(|(_, variable)| !variable.is_empty()) {
            if let Some(value) = variable(variable_name) {
                options.default_to(name, value.into_bytes())?;
            }
        }
        if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
            options.default_to("sslmode", b"require".to_vec())?;
        }
        Ok(options)
    }

    /// Sets an option unless it is set, be it to the empty text.
    fn default_to(&mut self, name: &'static str, value: Vec<u8>) -> Result<(), String> {
        if self.values.contains_key(name) {
            return Ok(());
        }
        if value.contains(&0) || name != "password" && str::from_utf8(&value).is_err() {
            return Err(format!("{} is not text", described(name)));
        }
        // Messages name hosts, users, databases and files. A wrong separator, as in `host=db;password=…`, must not put
        // the password there.
        let text = String::from_utf8_lossy(&value).to_ascii_lowercase();
        if !matches!(name, "password" | "options")
            && ["://", "password=", "pwd="].iter().any(|it| text.contains(it))
        {
            return Err(format!(
                "{} seems to hold a URL or a password: separate options by & in a URL, and otherwise by spaces",
                described(name)
            ));
        }
        self.values.insert(name, value);
        Ok(())
    }

    /// Returns an option's value, or `None` if it is unset or empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        debug_assert!(OPTIONS.iter().any(|known| known.0 == name), "{name} is not in the table");
        str::from_utf8(self.values.get(name)?).ok().filter(|value| !value.is_empty())
    }

    pub(super) fn password(&self) -> Option<Vec<u8>> {
        self.values.get("password").filter(|password| !password.is_empty()).cloned()
    }

    /// Returns the value of an option that must be one of `choices`.
    pub(super) fn choice(
        &self,
        name: &str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, String> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match choices.iter().find(|choice| choice.eq_ignore_ascii_case(value)) {
            Some(choice) => Ok(Some(choice)),
            None => Err(format!("{} must be {} for Tercet", described(name), choices.join(" or "))),
        }
    }

    /// Parses the entries of an option that is a list. An empty entry gives `None`.
    pub(super) fn list<T: FromStr>(&self, name: &str, expected: &str) -> Result<Vec<Option<T>>, String> {
        let entries = self.get(name).into_iter().flat_map(|list| list.split(',')).map(str::trim);
        let parsed = entries.map(|entry| (!entry.is_empty()).then(|| entry.parse()).transpose());
        parsed.collect::<Result<_, _>>().map_err(|_| format!("{} must be {expected}", described(name)))
    }

    /// Parses an option as a whole number. Returns `default` if the option is unset or zero.
    pub(super) fn number(&self, name: &str, default: u32) -> Result<u32, String> {
        match self.get(name).map(str::parse) {
            None | Some(Ok(0)) => Ok(default),
            Some(number) => number.map_err(|_| format!("{} must be a whole number", described(name))),
        }
    }

    /// Returns the path of one of libpq's files in the home directory.
    pub(super) fn in_home(&self, name: &str) -> Option<PathBuf> {
        Some(self.home.as_ref()?.join(name))
    }
}

pub(super) fn own_account() -> Option<User> {
    User::from_uid(geteuid()).ok()?
}

/// Names an option together with its variable, since the user may have set either.
pub(super) fn described(name: &str) -> String {
    match OPTIONS.iter().find(|known| known.0 == name && !known.1.is_empty()) {
        Some((_, variable)) => format!("`{name}` (or {variable})"),
        None => format!("`{name}`"),
    }
}

/// Translates other spellings, drops the [ignored](IGNORED) options, and refuses unknown ones.
fn known(pairs: Vec<Pair>) -> Result<Vec<(&'static str, Vec<u8>)>, String> {
    let mut options = Vec::new();
    for (nth, (name, value)) in pairs.iter().enumerate() {
        let (name, value): (&str, &[u8]) = match (name.as_str(), &value[..]) {
            ("ssl", b"true") | ("requiressl", [b'1', ..]) => ("sslmode", b"require"),
            // libpq refuses these. They must not undo a protection that is set elsewhere.
            ("channel_binding" | "gssencmode" | "sslcertmode" | "sslmode" | "ssl", b"") => continue,
            ("ssl", _) if pairs.iter().any(|pair| pair.0 == "sslmode") => continue,
            ("ssl", b"false") => ("sslmode", b"disable"),
            ("requiressl", _) => ("sslmode", b"prefer"),
            // asyncpg
            ("ssl", mode) => ("sslmode", mode),
            // JDBC and pgx
            ("currentSchema" | "search_path", schema) => ("schema", schema),
            ("keepalives_retries", count) => ("keepalives_count", count),
            pair => pair,
        };
        match OPTIONS.iter().find(|known| known.0 == name) {
            Some((name, _)) => options.push((*name, value.to_vec())),
            None if IGNORED.contains(&name) => {}
            None => return Err(unknown(&pairs, nth)),
        }
    }
    Ok(options)
}

/// Describes the unknown option at `nth`. Its name is left out where it could be the rest of a password, as in
/// `password=one two=three` or `shop:1/2?three=4@db`.
fn unknown(pairs: &[Pair], nth: usize) -> String {
    let name = &pairs[nth].0;
    let follows_secret =
        pairs[..nth].last().is_some_and(|(name, _)| name.contains("password") || name.contains("secret"));
    let precedes_host = pairs[nth..].iter().any(|(name, value)| name.contains('@') || value.contains(&b'@'));
    if follows_secret || precedes_host || !syntax::is_word(name) {
        format!("an option is unknown. A password with spaces needs quotes; {ESCAPES}")
    } else {
        format!("the option `{name}` is unknown")
    }
}
