//! The options of `tercet up`, from its command line, its variables and its file.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::builder::BoolishValueParser;
use clap::{Arg, Args, Command};
use tercet_cli::address;
use tercet_cli::args::{PasswordArgs, PlaceArgs};
use tercet_config::parse::{file_mode, socket_path};
use tercet_config::{Config, OutboxPlace};
use tercet_settings::Settings;
use tercet_settings::parse::path;

use super::local::{self, LocalSettings, Supplied};
use super::{Environment, Problems, Reader, shard_count, yes_no};

/// Declares a group of options. One that ends in `= parser` has that parser for its flag and its variable, and also for
/// the key of the same name in the file.
macro_rules! options {
    (struct $name:ident { $($(#[$attribute:meta])* $field:ident: $type:ty $(= $parser:path)?,)* }) => {
        #[derive(clap::Args, Debug, Clone, Default)]
        pub(crate) struct $name {
            $($(#[arg(value_parser = $parser)])? $(#[$attribute])* pub(crate) $field: $type,)*
        }

        impl $name {
            /// Takes the options that no flag or variable has given from the file.
            fn fill(&mut self, file: &mut Reader<'_>) {
                $($(if self.$field.is_none() {
                    self.$field = file.get(&stringify!($field).replace('_', "-"), $parser);
                })?)*
            }
        }
    };
}

options! {
    struct UpArgs {
        /// A TOML file with settings of frontends and workers, and with any of these options except those
        /// for upgrading PostgreSQL
        #[arg(long, value_name = "FILE", env = "TERCET_CONFIG")]
        config: Option<PathBuf>,
        /// The number of workers, each with a PostgreSQL of its own: at least 3, or 1 for a single copy as in `tercet serve`
        /// [default: as many as the
        /// data directory has, or 4 in a new one]
        #[arg(long, value_name = "N")]
        workers: Option<u16> = worker_count,
        /// The number of frontends, which listen on consecutive ports. Those without a shard are standbys
        /// [default: as many as at the last start, or 1]
        #[arg(long, value_name = "N")]
        frontends: Option<u16> = frontend_count,
        /// Divide the hash slots into this many shards, for cluster clients [default: as many as the data
        /// directory has, or 1 in a new one]
        #[arg(long, value_name = "N")]
        shards: Option<u16> = shard_count,
        #[command(flatten)]
        place: PlaceArgs,
        /// Keep the data in a temporary directory and remove it at the end
        #[arg(long, conflicts_with = "data_dir")]
        ephemeral: bool,
        /// Where Redis clients connect. A port without a host means all addresses, and port 0 takes a free one
        /// [default: 127.0.0.1:6379]
        #[arg(long, value_name = "HOST:PORT", env = "TERCET_RESP")]
        resp: Option<SocketAddr> = address::listen,
        /// Where REST clients, browsers and health checks connect. Any address but loopback needs a password
        /// [default: 127.0.0.1:8080]
        #[arg(long, value_name = "HOST:PORT", env = "TERCET_REST")]
        rest: Option<SocketAddr> = address::listen,
        /// A separate port for Sentinel clients; port 0 takes a free one
        #[arg(long, value_name = "HOST:PORT", env = "TERCET_SENTINEL")]
        sentinel: Option<SocketAddr> = address::listen,
        #[command(flatten)]
        unix: UnixArgs,
        /// Keep a continuous archive in this directory, or at s3://BUCKET/PREFIX. Later starts keep it, unless they
        /// say `off`
        #[arg(long, value_name = "URL", env = "TERCET_ARCHIVE", hide_env_values = true)]
        archive: Option<String>,
        /// Run the commands that SQL transactions send in the database at this URL
        #[arg(long, value_name = "URL", env = "TERCET_OUTBOX", hide_env_values = true)]
        outbox: Option<String>,

        #[command(flatten)]
        password: PasswordArgs,
        #[command(flatten)]
        tls: TlsArgs,
        /// The directory with PostgreSQL's programs, such as initdb [default: search this machine]
        #[arg(long, value_name = "DIR", env = "TERCET_POSTGRES_BIN")]
        postgres_bin: Option<PathBuf> = path,
        /// First move the data to the newest PostgreSQL on this machine, or to that of --postgres-bin
        #[arg(long)]
        upgrade_postgres: bool,
        /// The directory with the programs of the PostgreSQL to upgrade from [default: search this machine]
        #[arg(long, value_name = "DIR", requires = "upgrade_postgres")]
        old_postgres_bin: Option<PathBuf>,
    }
}

options! {
    struct UnixArgs {
        /// A Unix socket for Redis clients. Further frontends get PATH.2, PATH.3 and so on
        #[arg(long, value_name = "PATH", env = "TERCET_UNIXSOCKET")]
        unixsocket: Option<PathBuf> = socket_path,
        /// The permissions of that socket in octal digits, e.g. 770 [default: those that the umask leaves]
        #[arg(long, value_name = "MODE", env = "TERCET_UNIXSOCKETPERM")]
        unixsocketperm: Option<u32> = file_mode,
    }
}

options! {
    struct TlsArgs {
        /// Use TLS for clients and within the cluster, with a private authority in the data directory. Later starts keep it,
        /// unless they say `--tls off`
        #[arg(long, env = "TERCET_TLS", value_name = "ON|OFF", num_args = 0..=1, default_missing_value = "on")]
        #[arg(value_parser = BoolishValueParser::new(), hide_possible_values = true)]
        tls: Option<bool> = yes_no,
        /// Like --tls, and require client certificates
        #[arg(long, env = "TERCET_TLS_AUTH_CLIENTS", value_name = "ON|OFF", num_args = 0..=1)]
        #[arg(default_missing_value = "on", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
        tls_auth_clients: Option<bool> = yes_no,
        /// Like --tls, but present this certificate to clients
        #[arg(long, value_name = "FILE", env = "TERCET_TLS_CERT", requires = "tls_key")]
        tls_cert: Option<PathBuf> = path,
        /// The private key of --tls-cert
        #[arg(long, value_name = "FILE", env = "TERCET_TLS_KEY", requires = "tls_cert")]
        tls_key: Option<PathBuf> = path,
    }
}

/// The options that the file may hold. The frontends and workers get them as flags, if at all.
pub(super) fn own_keys<'a>() -> impl Iterator<Item = &'a str> {
    static UP: LazyLock<Command> = LazyLock::new(|| UpArgs::augment_args(Command::new("up")));
    let flags = UP.get_arguments().filter_map(Arg::get_long);
    flags.filter(|flag| !["config", "upgrade-postgres", "old-postgres-bin"].contains(flag))
}

impl UpArgs {
    pub(crate) fn frontend_count(&self) -> u16 {
        self.frontends.unwrap_or(1)
    }

    /// Takes the options that no flag or variable has given from the file, and checks all settings, except for
    /// [those that need certificates](LocalSettings::check_tls).
    pub(crate) fn read_settings(&mut self, environment: &dyn Environment) -> Result<LocalSettings, Problems> {
        let mut settings = local::read(self.config.clone().as_deref(), environment, |file| {
            if environment.set("TERCET_SHARDS").is_some() {
                file.file.remove("shards");
            }
            self.fill(file);
            if self.place.data_dir.is_none() && !self.ephemeral {
                self.place.data_dir = file.get("data-dir", path);
                self.ephemeral = file.get("ephemeral", yes_no) == Some(true);
                if self.ephemeral && self.place.data_dir.is_some() {
                    file.problem("`ephemeral` and `data-dir` are both set; keep one of them");
                }
            }
            if self.password.password.is_none() && self.password.password_file.is_none() {
                self.password.password = file.secret("password");
            }
            if self.archive.is_none() {
                self.archive = file
                    .get("archive", |text| Ok::<_, String>(text.to_owned()))
                    .filter(|url| !url.is_empty());
            }
            self.outbox =
                self.outbox.take().filter(|url| !url.is_empty()).or_else(|| file.file.get("outbox").cloned());
            if self.outbox.as_ref().is_some_and(|url| !is_outbox_of_application(url)) {
                file.problem("`outbox` must be the postgres:// URL of the application's database, or `no`");
            }
            self.unix.fill(file);
            if self.unix.unixsocket.is_none() && self.unix.unixsocketperm.is_some_and(|mode| mode != 0) {
                file.problem("`unixsocketperm` needs a socket: set `unixsocket` too");
            }
            self.tls.fill(file);
            if self.tls.tls_cert.is_some() != self.tls.tls_key.is_some() {
                file.problem("`tls-cert` and `tls-key` must be set together");
            }
            if self.password.password.as_deref() == Some("") {
                file.problem("--password is empty: leave it out. TERCET_RESET_DEFAULT_USER=yes takes a kept password away");
            }
            Supplied { sentinel_port: self.sentinel.is_some() }
        })?;
        // As a variable, the URL and its password stay out of the process list.
        self.outbox.iter().for_each(|url| settings.parts.set_value("outbox", url));
        Ok(settings)
    }
}

impl UnixArgs {
    /// Returns the flags for the frontend with this index. Its socket has the number that its name has.
    pub(crate) fn flags(&self, index: usize) -> Vec<String> {
        let Some(path) = &self.unixsocket else { return Vec::new() };
        let suffix = if index == 0 { String::new() } else { format!(".{}", index + 1) };
        let mode = self.unixsocketperm.unwrap_or(0);
        vec![format!("--unixsocket={}{suffix}", path.display()), format!("--unixsocketperm={mode:o}")]
    }
}

impl TlsArgs {
    pub(crate) fn is_on(&self) -> bool {
        self.tls == Some(true) || self.tls_auth_clients == Some(true) || self.tls_cert.is_some()
    }
}

/// Whether the text is a valid setting `outbox`, other than `yes`: the databases of `tercet up` are its own.
fn is_outbox_of_application(text: &str) -> bool {
    let mut config = Config::new(Vec::new());
    config.set("outbox", text).is_ok() && config.outbox != Some(OutboxPlace::OwnDatabase)
}

fn worker_count(text: &str) -> Result<u16, String> {
    if text == "1" { Ok(1) } else { number_in(3..=64, text).map_err(|expected| format!("1, or {expected}")) }
}

pub(crate) fn frontend_count(text: &str) -> Result<u16, String> {
    number_in(1..=16, text)
}

fn number_in(range: RangeInclusive<u16>, text: &str) -> Result<u16, String> {
    let number = text.parse().ok().filter(|number| range.contains(number));
    number.ok_or_else(|| format!("a number from {} to {}", range.start(), range.end()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::FromArgMatches;

    use super::*;

    fn read(
        flags: &[&str],
        variables: &[(&str, &str)],
        file: &str,
    ) -> Result<(UpArgs, LocalSettings), String> {
        let config = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&config, file).unwrap();
        let line = [&["up", "--config", config.path().to_str().unwrap()], flags].concat();
        let mut matches = UpArgs::augment_args(clap::Command::new("up")).try_get_matches_from(line).unwrap();
        let mut args = UpArgs::from_arg_matches_mut(&mut matches).unwrap();
        let settings = args.read_settings(&BTreeMap::from_iter(variables.iter().copied()));
        let settings = settings.and_then(|settings| settings.check_tls(&args.tls).map(|()| settings));
        settings.map(|settings| (args, settings)).map_err(|problems| problems.to_string())
    }

    #[test]
    fn flags_and_variables_beat_the_file() {
        let file = "workers = 5\nfrontends = 2\nresp = '127.0.0.1:1'\nrest = '127.0.0.1:2'\ndata-dir = '/d'\n\
                    password = 'filed'\nmaxmemory = '1GiB'\ncache-bytes = 0\nowner-cache-bytes = 1";
        let (args, settings) = read(&[], &[], file).unwrap();
        assert_eq!(
            (args.workers, args.frontend_count(), args.resp.unwrap().port(), args.rest.unwrap().port()),
            (Some(5), 2, 1, 2)
        );
        assert_eq!((args.place.data_dir, args.password.password), (Some("/d".into()), Some("filed".into())));
        assert_eq!(
            settings.parts.names(),
            ["TERCET_CACHE_BYTES", "TERCET_MAXMEMORY", "TERCET_OWNER_CACHE_BYTES"]
        );

        // A flag counts even if it repeats the default.
        let flags =
            ["--workers=3", "--frontends=1", "--resp=127.0.0.1:6379", "--ephemeral", "--password-file=p"];
        let variables = [("TERCET_MAXMEMORY", "7"), ("TERCET_OWNER_CACHE_BYTES", "8")];
        let (args, settings) = read(&flags, &variables, file).unwrap();
        assert_eq!(
            (args.workers, args.frontend_count(), args.resp.unwrap().port(), args.rest.unwrap().port()),
            (Some(3), 1, 6379, 2)
        );
        assert_eq!((args.place.data_dir, args.password.password), (None, None));
        let frontend = settings.frontend.values();
        assert_eq!((frontend.dataset_bytes_max, frontend.owner_cache_bytes), (7, 8));
        assert_eq!(settings.parts.get("TERCET_OWNER_CACHE_BYTES").unwrap(), "8");
    }

    #[test]
    fn each_frontend_gets_a_unix_socket_of_its_own() {
        let file = "unixsocket = '/file'\nunixsocketperm = 770";
        for (flags, path) in [(&[][..], "/file"), (&["--unixsocket=/flag"], "/flag")] {
            let (args, settings) = read(flags, &[], file).unwrap();
            assert_eq!(args.unix.flags(0), [&format!("--unixsocket={path}"), "--unixsocketperm=770"]);
            assert_eq!(args.unix.flags(1)[0], format!("--unixsocket={path}.2"));
            assert!(settings.parts.names().is_empty());
        }
        assert!(read(&["--unixsocketperm=700"], &[], "").unwrap_err().contains("set `unixsocket` too"));
    }

    #[test]
    fn the_sentinel_port_is_an_option_and_is_not_passed_on() {
        let open = "sentinel-open = 'yes'";
        let in_file = format!("{open}\nsentinel = '127.0.0.1:1'");
        for (flags, file, port) in [(&[][..], &*in_file, 1), (&["--sentinel=127.0.0.1:2"], open, 2)] {
            let (args, settings) = read(flags, &[], file).unwrap();
            assert_eq!(args.sentinel.unwrap().port(), port);
            assert_eq!(settings.parts.names(), ["TERCET_SENTINEL_OPEN"]);
        }
        assert!(read(&[], &[], open).unwrap_err().contains("`sentinel-open` needs a separate port"));
    }

    #[test]
    fn the_problems_of_all_parts_are_reported_together_and_once() {
        let file = "requirepass = 'x'\nworkers = 2\nthreads = 0\nwriters = 99\ntls-cert = 'c'";
        let text = read(&[], &[("TERCET_MAXMEMORY", "much")], file).unwrap_err();
        for part in [
            "6 problems",
            "no setting `requirepass`: did you mean `password`?",
            "from 3 to 64",
            "`threads`",
            "`writers` is \"99\" in the configuration file",
            "`maxmemory` is \"much\" in the environment",
            "`tls-key`",
        ] {
            assert!(text.contains(part), "{part} is not in: {text}");
        }
        assert!(!text.contains("--maxmemory"), "`tercet up` has no such flag: {text}");
    }

    #[test]
    fn a_protection_that_would_not_take_effect_is_refused() {
        assert!(read(&["--password="], &[], "").unwrap_err().contains("--password is empty"));
        for file in ["tls-mode = 'require'", "cluster-tls-mode = 'require'"] {
            assert!(read(&[], &[], file).unwrap_err().contains("--tls"), "{file}");
            read(&["--tls"], &[], file).unwrap();
        }
    }

    #[test]
    fn a_setting_that_would_be_ignored_is_refused() {
        let variables = [("TERCET_PASWORD", "x"), ("TERCET_WORKERS", "5"), ("TERCET_POSTGRES", "host=db")];
        let text = read(&[], &variables, "listen = '0.0.0.0:1'").unwrap_err();
        let first_words = Vec::from_iter(text.split("\n  - ").skip(1).filter_map(|it| it.split(' ').next()));
        assert_eq!(first_words, ["TERCET_PASWORD", "`listen`", "TERCET_POSTGRES", "TERCET_WORKERS"]);
    }

    #[test]
    fn a_tilde_in_the_file_is_the_home_directory() {
        let home = std::env::home_dir().unwrap();
        let file = "data-dir = '~/kv'\npostgres-bin = '~'\nunixsocket = '~/s'\nsnapshot-dir = '~/saves'";
        let (args, settings) = read(&[], &[], file).unwrap();
        assert_eq!((args.place.data_dir, args.postgres_bin), (Some(home.join("kv")), Some(home.clone())));
        assert_eq!(args.unix.flags(0)[0], format!("--unixsocket={}/s", home.display()));
        assert_eq!(settings.frontend.values().snapshot_dir, Some(home.join("saves")));
        for key in ["data-dir", "snapshot-dir", "password-file", "tls-cert"] {
            for path in ["$HOME/kv", "${HOME}/kv", "~shop/kv"] {
                let text = read(&[], &[], &format!("{key} = '{path}'")).unwrap_err();
                assert!(text.contains("needs no shell"), "{key}: {text}");
            }
        }
    }
}
