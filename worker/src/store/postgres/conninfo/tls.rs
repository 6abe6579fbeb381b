//! The options for TLS, and the files in `~/.postgresql` that stand in for them.

use std::path::PathBuf;

use rustls::SupportedProtocolVersion;
use rustls::version::{TLS12, TLS13};
use tercet_tls::{Identity, Verify};

use super::options::{Options, described};

const MODES: &[&str] = &["disable", "allow", "prefer", "require", "verify-ca", "verify-full"];
/// The versions that libpq knows, from the oldest.
const VERSIONS: &[&str] = &["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];

/// How connections over TCP use TLS.
#[derive(Clone, Debug)]
pub(in super::super) struct TlsOptions {
    /// Whether a connection without TLS is out of the question.
    pub(in super::super) is_required: bool,
    /// Whether the handshake begins at once, without asking the server first.
    pub(in super::super) is_direct: bool,
    pub(in super::super) sends_name: bool,
    pub(in super::super) versions: Vec<&'static SupportedProtocolVersion>,
    pub(in super::super) verify: Verify,
    /// The file of the trusted authorities, or `None` for the system's.
    pub(in super::super) authorities: Option<PathBuf>,
    /// The file and the directory with the authorities' lists of revoked certificates.
    pub(in super::super) revocation_file: Option<PathBuf>,
    pub(in super::super) revocation_dir: Option<PathBuf>,
    pub(in super::super) identity: Option<Identity>,
    /// Whether the server must ask for the client's certificate.
    pub(in super::super) is_identity_required: bool,
}

impl TlsOptions {
    /// Returns `None` if TLS is not used.
    pub(super) fn of(options: &Options) -> Result<Option<Self>, String> {
        let mode = options.choice("sslmode", MODES)?.unwrap_or("prefer");
        let is_direct = options.choice("sslnegotiation", &["postgres", "direct"])? == Some("direct");
        let cert_mode = options.choice("sslcertmode", &["disable", "allow", "require"])?;
        let uses_system = options.get("sslrootcert") == Some("system");
        if mode == "disable" {
            return match is_direct || uses_system {
                true => Err(format!("{} is `disable`, but other options need TLS", described("sslmode"))),
                false => Ok(None),
            };
        }
        let given = |name| options.get(name).map(PathBuf::from);
        let found = |name: &str| options.in_home(&format!(".postgresql/{name}")).filter(|path| path.exists());
        let authorities = given("sslrootcert").or_else(|| found("root.crt")).filter(|_| !uses_system);
        let verify = match (mode, &authorities) {
            ("verify-full", _) => Verify::Full,
            (_, Some(_)) => Verify::Authority,
            // The system's authorities sign for anyone, so without the name they prove nothing.
            (_, None) if uses_system || mode == "verify-ca" => Verify::Full,
            (_, None) => Verify::Nothing,
        };
        let (revocation_file, revocation_dir) = match (given("sslcrl"), given("sslcrldir")) {
            (Some(_), _) | (_, Some(_))
                if authorities.is_none() && verify == Verify::Full && !uses_system =>
            {
                return Err(format!("revocation lists need {}", described("sslrootcert")));
            }
            _ if authorities.is_none() => (None, None),
            (None, None) => (found("root.crl"), None),
            stated => stated,
        };
        // Naming a file that does not exist is the usual way to keep libpq from its default certificate.
        let cert = given("sslcert").or_else(|| found("postgresql.crt"));
        let identity = match cert
            .filter(|path| cert_mode != Some("disable") && path.try_exists().unwrap_or(true))
        {
            Some(cert) => {
                let key = given("sslkey").or_else(|| found("postgresql.key"));
                Some(Identity { cert, key: key.ok_or("the client's certificate has no key: set `sslkey`")? })
            }
            None => None,
        };
        let names_file =
            options.get("sslrootcert").is_some() || identity.is_some() && given("sslcert").is_some();
        Ok(Some(Self {
            is_required: !matches!(mode, "allow" | "prefer") || names_file || is_direct,
            is_direct,
            sends_name: options.get("sslsni").is_none_or(|value| value.starts_with('1')),
            versions: versions(options)?,
            verify,
            authorities,
            revocation_file,
            revocation_dir,
            identity,
            is_identity_required: cert_mode == Some("require"),
        }))
    }
}

fn versions(options: &Options) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    let min = options.choice("ssl_min_protocol_version", VERSIONS)?;
    let max = options.choice("ssl_max_protocol_version", &VERSIONS[2..])?;
    match (min == Some("TLSv1.3"), max == Some("TLSv1.2")) {
        (false, false) => Ok(vec![&TLS13, &TLS12]),
        (true, false) => Ok(vec![&TLS13]),
        (false, true) => Ok(vec![&TLS12]),
        (true, true) => Err("`ssl_min_protocol_version` is above `ssl_max_protocol_version`".to_owned()),
    }
}
