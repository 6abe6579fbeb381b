//! Reads the address of a server, in the forms that Redis's tools and libraries use. They are listed in
//! `cli/transfer/FORMATS.md#addresses`.
//!
//! Errors never repeat the text, which may hold a password.

use std::path::PathBuf;

use anyhow::{Context, bail, ensure};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use tercet_cli::address;
use tercet_config::Config;
use tercet_tls::Verify;

const PLAIN_SCHEMES: [&str; 3] = ["redis", "valkey", "tcp"];
const TLS_SCHEMES: [&str; 3] = ["rediss", "valkeys", "tls"];
const SOCKET_SCHEMES: [&str; 6] =
    ["unix", "redis+unix", "valkey+unix", "redis+socket", "redis-socket", "socket"];

/// Parts of the names of parameters that choose keys or their lifetime. No command here could heed them.
const ABOUT_KEYS: [&str; 7] = ["prefix", "namespace", "match", "pattern", "filter", "ttl", "expir"];
/// Parts of the names of parameters that choose another server than the URL's.
const ABOUT_SERVERS: [&str; 7] = ["sentinel", "master", "service", "addr", "host", "path", "unix"];

/// All that an address says.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Stated {
    /// `host:port`, or the path of a Unix socket.
    pub(super) address: String,
    pub(super) is_socket: bool,
    pub(super) user: Option<Vec<u8>>,
    pub(super) password: Option<Vec<u8>>,
    /// A login without a colon, until [`Self::settle_login`] has made it the user or the password.
    word: Option<Vec<u8>>,
    pub(super) database: Option<u64>,
    /// Whether to use TLS. `redis://` leaves that open, because options may turn it on.
    pub(super) is_tls: Option<bool>,
    /// How much of the server's certificate is to be checked, if less than all.
    pub(super) verify: Option<Verify>,
    pub(super) ca: Option<PathBuf>,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    /// The names of the parameters that have no meaning here, such as the size of a library's pool.
    pub(super) unused: Vec<String>,
}

/// Whether a text is meant as a URL, and not as a file's name.
pub(crate) fn is_url(text: &str) -> bool {
    let is_socket_scheme =
        |scheme: &str| SOCKET_SCHEMES.iter().any(|known| known.eq_ignore_ascii_case(scheme));
    text.contains("://") || text.split_once(":/").is_some_and(|(scheme, _)| is_socket_scheme(scheme))
}

/// The host of an address. That of a Unix socket is this machine.
pub(crate) fn host(address: &str) -> &str {
    address.rsplit_once(':').map_or("127.0.0.1", |(host, _)| host).trim_matches(['[', ']'])
}

/// Makes an address of a host and a port. An IPv6 host gets brackets.
pub(crate) fn join(host: &str, port: impl std::fmt::Display) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Stores a part that may be stated in several places, which must agree.
pub(super) fn state<T: PartialEq>(slot: &mut Option<T>, value: T, what: &str) -> anyhow::Result<()> {
    ensure!(slot.as_ref().is_none_or(|stated| *stated == value), "{what} is stated twice, and differently");
    *slot = Some(value);
    Ok(())
}

fn decode(text: &str) -> Option<Vec<u8>> {
    (!text.is_empty()).then(|| percent_decode_str(text).collect())
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a parameter's name, in lower case and without punctuation, seems meant to choose a database.
fn is_about_database(name: &str) -> bool {
    matches!(name, "select" | "index")
        || name.starts_with("db")
        || name.ends_with("db")
        || name.contains("database")
}

impl Stated {
    /// Takes a URL, `host:port`, or the path of a socket that begins with `/` or `./`.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        if !is_url(text) {
            let is_socket = ["/", "./", "../"].iter().any(|start| text.starts_with(start));
            let address = if is_socket { Some(text.to_owned()) } else { address::dial(text).ok() };
            let address =
                address.context("the address must be HOST:PORT, a socket's path, or a redis:// URL")?;
            return Ok(Self { address, is_socket, ..Self::default() });
        }
        let (scheme, rest) = text.trim().split_once(':').unwrap_or_default();
        let (scheme, rest) = (&*scheme.to_ascii_lowercase(), rest.trim_prefix("//"));
        ensure!(
            !scheme.contains("sentinel"),
            "Sentinel is not asked: name the primary itself, as redis://HOST:PORT"
        );
        let is_socket = SOCKET_SCHEMES.contains(&scheme);
        let is_tls = TLS_SCHEMES.contains(&scheme).then_some(true);
        ensure!(
            is_socket || is_tls.is_some() || PLAIN_SCHEMES.contains(&scheme),
            "the URL must start with redis://, rediss:// or unix://"
        );
        let mut stated = Self { is_socket, is_tls, ..Self::default() };
        let rest = stated.read_login(rest)?;
        // With a scheme that the parser does not know, it takes the host as it is written, and allows none.
        let url = Url::parse(&format!("redis://{rest}")).context("reading the URL")?;
        stated.read_place(&url)?;
        url.query_pairs().try_for_each(|(name, value)| stated.read_parameter(&name, &value))?;
        match url.fragment() {
            None | Some("") => {}
            Some("insecure") => stated.verify = Some(Verify::Nothing),
            Some(_) => bail!("the URL has a part behind #: in a password or a path, write # as %23"),
        }
        Ok(stated)
    }

    /// Reads the login at the start of `rest`, if there is one, and returns what follows it.
    fn read_login<'a>(&mut self, rest: &'a str) -> anyhow::Result<&'a str> {
        // A socket's path may contain an @ too, as the directories of systemd's instances do.
        let at = if rest.starts_with('/') { None } else { rest.find("@/").or_else(|| rest.rfind('@')) };
        let Some((login, rest)) = at.map(|at| (&rest[..at], &rest[at + 1..])) else { return Ok(rest) };
        // These end the host's part of a URL, so the start of the password could be meant as the host.
        ensure!(
            !login.contains(['#', '/', '?']),
            "the URL's user or password contains #, / or ?: write them as %23, %2F and %3F, and an @ behind the host as %40"
        );
        match login.split_once(':') {
            Some((user, password)) => (self.user, self.password) = (decode(user), decode(password)),
            None => self.word = decode(login),
        }
        Ok(rest)
    }

    /// Reads the host or the socket's path, and a database that follows it.
    fn read_place(&mut self, url: &Url) -> anyhow::Result<()> {
        let host = url.host_str().filter(|host| !host.is_empty());
        let (mut path, mut database) = (url.path(), "");
        if self.is_socket {
            ensure!(
                host.is_none_or(|host| host == "localhost") && path.len() > 1,
                "a socket's URL has an absolute path, as in unix:///run/redis/redis.sock"
            );
        } else if host.is_none() && !is_number(path.trim_matches('/')) {
            // Symfony writes a socket as redis:///PATH[/DATABASE].
            self.is_socket = true;
            (path, database) =
                path.rsplit_once('/').filter(|(_, last)| is_number(last)).unwrap_or((path, ""));
        } else {
            database = path.trim_matches('/');
        }
        self.address = match self.is_socket {
            true => percent_decode_str(path).decode_utf8().context("the socket's path is not UTF-8")?.into(),
            false => format!("{}:{}", host.unwrap_or("localhost"), url.port().unwrap_or(Config::RESP_PORT)),
        };
        let database = (!database.is_empty()).then(|| database.parse());
        self.database = database.transpose().context("the URL's path must be a database number")?;
        Ok(())
    }

    fn read_parameter(&mut self, name: &str, value: &str) -> anyhow::Result<()> {
        // Libraries spell one parameter as ssl_ca_certs, sslCaCerts or ssl[cafile].
        let plain = String::from_iter(name.chars().filter(char::is_ascii_alphanumeric)).to_ascii_lowercase();
        let name = name.escape_debug();
        let is_on = || match &*value.to_ascii_lowercase() {
            "" | "true" | "yes" | "on" | "1" => Ok(true),
            "false" | "no" | "off" | "0" => Ok(false),
            _ => bail!("the URL's parameter {name} must be true or false"),
        };
        match &*plain {
            "db" | "database" | "dbindex" | "virtualhost" => {
                let number =
                    value.parse().with_context(|| format!("the URL's parameter {name} must be a number"))?;
                state(&mut self.database, number, "the database")?;
            }
            "user" | "username" | "pass" | "password" | "auth" if value.is_empty() => {}
            "user" | "username" => state(&mut self.user, value.into(), "the user")?,
            "pass" | "password" | "auth" => state(&mut self.password, value.into(), "the password")?,
            "ssl" | "tls" => state(&mut self.is_tls, is_on()?, "the use of TLS")?,
            "sslcacerts" | "sslcafile" => state(&mut self.ca, value.into(), "the authority")?,
            "sslcertfile" | "ssllocalcert" => state(&mut self.cert, value.into(), "the certificate")?,
            "sslkeyfile" | "ssllocalpk" => state(&mut self.key, value.into(), "the private key")?,
            "skipverify" => self.check_only(is_on()?.then_some(Verify::Nothing)),
            "sslcheckhostname" | "sslverifypeername" => {
                self.check_only((!is_on()?).then_some(Verify::Authority))
            }
            "sslcertreqs" | "verifypeer" | "sslverifypeer" => {
                self.check_only(match value.to_ascii_lowercase().trim_start_matches("cert_") {
                    "none" | "false" | "0" => Some(Verify::Nothing),
                    "ca" => Some(Verify::Authority),
                    "required" | "optional" | "full" | "true" | "1" => None,
                    _ => bail!("the URL's parameter {name} must be required or none"),
                });
            }
            _ if matches!(&*plain, "key" | "keys") || ABOUT_KEYS.iter().any(|part| plain.contains(part)) => {
                bail!(
                    "the URL's parameter {name} cannot be heeded, since all keys are taken as they are: remove it"
                )
            }
            _ if matches!(&*plain, "port" | "socket")
                || ABOUT_SERVERS.iter().any(|part| plain.contains(part)) =>
            {
                bail!(
                    "the URL's parameter {name} cannot be heeded: name the server before the ?, and remove it"
                )
            }
            _ if !value.is_empty() && is_number(value) && is_about_database(&plain) => {
                bail!("the URL's parameter {name} cannot be heeded: name a database with ?db=NUMBER instead")
            }
            // A name without a value may be the end of a password that has an &.
            _ => self.unused.push(if value.is_empty() {
                "one without a value".into()
            } else {
                name.to_string()
            }),
        }
        Ok(())
    }

    /// Lowers the checks of the server's certificate to `verify`, unless they are lower already.
    fn check_only(&mut self, verify: Option<Verify>) {
        if self.verify != Some(Verify::Nothing) {
            self.verify = verify.or(self.verify);
        }
    }

    /// Decides what a login without a colon means, given the `user` and `password` from outside the URL. As in
    /// redis-cli it is the password, unless there is another one and no other user.
    pub(super) fn settle_login(
        &mut self,
        user: Option<&[u8]>,
        password: Option<&[u8]>,
    ) -> anyhow::Result<()> {
        let Some(word) = self.word.take() else { return Ok(()) };
        let (user, password) = (self.user.as_deref().or(user), self.password.as_deref().or(password));
        match password.is_some_and(|password| password != word) && user.is_none_or(|user| user == word) {
            true => state(&mut self.user, word, "the user"),
            false => state(&mut self.password, word, "the password"),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(text: &str) -> anyhow::Result<Stated> {
        let mut stated = Stated::parse(text)?;
        stated.settle_login(None, None).map(|()| stated)
    }

    /// Describes what a text states as `address user:password/database`.
    fn summary(text: &str) -> String {
        let stated = parse(text).unwrap_or_else(|error| panic!("{text}: {error:#}"));
        assert_eq!(stated.is_socket, stated.address.contains('/'), "{text}");
        let [user, password] =
            [stated.user, stated.password].map(|it| String::from_utf8(it.unwrap_or_default()));
        let database = stated.database.map_or_default(|number| format!("/{number}"));
        format!("{} {}:{}{database}", stated.address, user.unwrap(), password.unwrap())
    }

    #[test]
    fn the_login_and_the_database_are_read_wherever_libraries_put_them() {
        for (text, expected) in [
            ("redis://ada:p%40ss@[::1]:7000/3", "[::1]:7000 ada:p@ss/3"),
            ("redis://:secret@kv", "kv:6379 :secret"),
            ("redis://secret@kv/", "kv:6379 :secret"),
            ("redis://:a%23@b@kv", "kv:6379 :a#@b"),
            ("redis://ada:@kv", "kv:6379 ada:"),
            ("REDIS://kv?db=2&password=a%26b", "kv:6379 :a&b/2"),
            ("redis://ada@kv/2?password=secret&db=2", "kv:6379 ada:secret/2"),
            ("tcp://kv:1?database=4&username=ada&password=secret", "kv:1 ada:secret/4"),
            ("redis:///5", "localhost:6379 :/5"),
            ("redis://", "localhost:6379 :"),
            ("kv:7000", "kv:7000 :"),
        ] {
            assert_eq!(summary(text), expected, "{text}");
        }
    }

    #[test]
    fn a_socket_is_read_in_the_forms_of_all_libraries() {
        for (text, expected) in [
            ("/run/r.sock", "/run/r.sock :"),
            ("./r.sock", "./r.sock :"),
            ("unix:/run/r.sock", "/run/r.sock :"),
            ("unix:///run/redis@6379/r%20s?db=1", "/run/redis@6379/r s :/1"),
            ("unix://ada:secret@/run/redis@/r.sock?db=1", "/run/redis@/r.sock ada:secret/1"),
            ("unix://ada@/run/r.sock?password=secret", "/run/r.sock ada:secret"),
            ("unix://localhost/run/7", "/run/7 :"),
            ("redis+unix:///run/r.sock?user=ada&pass=p@ss", "/run/r.sock ada:p@ss"),
            ("redis+socket://:secret@/run/r.sock?virtual_host=3", "/run/r.sock :secret/3"),
            ("redis-socket://secret@/run/r.sock?database=3", "/run/r.sock :secret/3"),
            ("redis:///run/r.sock", "/run/r.sock :"),
            ("redis://secret@/run/r.sock/2", "/run/r.sock :secret/2"),
        ] {
            assert_eq!(summary(text), expected, "{text}");
        }
    }

    #[test]
    fn tls_is_stated_by_the_scheme_or_by_parameters() {
        for (text, is_tls, verify) in [
            ("redis://kv", None, None),
            ("redis://kv?ssl=true", Some(true), None),
            ("rediss://kv?ssl_cert_reqs=CERT_REQUIRED&skip_verify=false", Some(true), None),
            ("rediss://kv?ssl_check_hostname=False", Some(true), Some(Verify::Authority)),
            ("rediss://kv?ssl_cert_reqs=none&ssl_check_hostname=0", Some(true), Some(Verify::Nothing)),
            ("valkeys://kv/#insecure", Some(true), Some(Verify::Nothing)),
        ] {
            let stated = parse(text).unwrap();
            assert_eq!((stated.is_tls, stated.verify), (is_tls, verify), "{text}");
        }
        let stated = parse("tls://kv?ssl[cafile]=/a&ssl_certfile=/b&ssl_keyfile=/c").unwrap();
        assert_eq!([stated.ca, stated.cert, stated.key], ["/a", "/b", "/c"].map(|path| Some(path.into())));
    }

    #[test]
    fn parameters_that_only_tune_a_library_are_listed() {
        let stated = parse("redis://kv?protocol=3&socket_timeout=5&_=17&password=se&cret").unwrap();
        assert_eq!(stated.unused, ["protocol", "socket_timeout", "_", "one without a value"]);
    }

    #[test]
    fn what_cannot_be_heeded_is_refused_without_showing_the_password() {
        for (text, expected) in [
            ("redis://:secret@kv/1?db=2", "the database is stated twice"),
            ("redis://:secret@kv?db=1&database=2", "the database is stated twice"),
            ("redis://:secret@kv?password=secret2", "the password is stated twice"),
            ("redis://ada:secret@kv?user=bob", "the user is stated twice"),
            ("rediss://:secret@kv?ssl=false", "the use of TLS is stated twice"),
            ("redis://:secret@kv?ssl=maybe", "must be true or false"),
            ("redis://:secret@kv?db=", "must be a number"),
            ("redis://:secret@kv/x", "must be a database number"),
            ("redis://:secret@kv/0/cache", "must be a database number"),
            ("redis://:secret@kv?defaultDatabase=2", "?db=NUMBER"),
            ("redis://:secret@kv?db_number=2", "?db=NUMBER"),
            ("redis://:secret@kv?select=2", "?db=NUMBER"),
            ("redis://:secret@kv?keyPrefix=app:", "keyPrefix cannot be heeded"),
            ("redis://:secret@kv?match=a*", "match cannot be heeded"),
            ("redis://:secret@kv?ttl=60", "ttl cannot be heeded"),
            ("redis://:secret@kv?sentinelMasterId=main", "name the server"),
            ("redis://:secret@kv?addr=other:6379", "name the server"),
            ("redis-sentinel://:secret@kv#main", "name the primary"),
            ("redis://kv?password=a#secret", "%23"),
            ("redis://:secret#b@kv", "%23"),
            ("redis://ada:12/secret@kv", "%2F"),
            ("redis://ada:a?secret@kv", "%3F"),
            ("redis://:a@b#secret@kv", "%23"),
            ("unix://:secret@run/r.sock", "absolute path"),
            ("unix://", "absolute path"),
            ("http://:secret@kv", "must start with"),
            ("redis://:secret@kv:x", "reading the URL"),
            (":secret@kv", "HOST:PORT"),
        ] {
            let error = format!("{:#}", parse(text).expect_err(text));
            assert!(error.contains(expected) && !error.contains("secret"), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics_or_gives_an_empty_address(
            text in r"(redis|rediss|unix|):/{0,3}([:/@?#&=%\[\]é ]|db|ssl|kv|7|%2F){0,12}"
        ) {
            prop_assert!(parse(&text).ok().is_none_or(|stated| !stated.address.is_empty()));
        }
    }
}
