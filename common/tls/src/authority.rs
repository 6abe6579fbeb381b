//! A private certificate authority in a directory, for `tercet certs` and `tercet up --tls`.
//!
//! Hosts and clients have separate authorities, so that an application's certificate does not let
//! it talk to workers.

use std::io::Write;
use std::path::{Path, PathBuf};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rustls::pki_types::ServerName;
use time::{Duration, OffsetDateTime};

use crate::files::{self, FileError, Files, Identity};

/// The default validity of a host or client certificate, in days. It is the longest that Apple's systems accept from a
/// private authority, less the backdating.
pub const DAYS_DEFAULT: u16 = 824;
pub const AUTHORITY_DAYS: u16 = 3650;
/// How long before its creation a certificate becomes valid, so that machines whose clock is behind accept it.
const BACKDATING: Duration = Duration::hours(1);
const HOST_AUTHORITY: &str = "ca";
const CLIENT_AUTHORITY: &str = "client-ca";
/// The loopback names that every host certificate is also valid for, so that tools on the host itself can connect.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];

/// The two certificate authorities in a directory: one for frontends and workers, and one for client applications.
pub struct Authority {
    dir: PathBuf,
    hosts: Issuer<'static, KeyPair>,
    clients: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Opens the two authorities in `dir`, and creates any of their files that are missing. It never replaces an
    /// existing authority.
    pub fn open(dir: &Path) -> Result<Self, FileError> {
        std::fs::create_dir_all(dir).map_err(|error| FileError::new(dir, error))?;
        let (hosts, clients) = (issuer(dir, HOST_AUTHORITY)?, issuer(dir, CLIENT_AUTHORITY)?);
        Ok(Self { dir: dir.to_owned(), hosts, clients })
    }

    /// Returns the path of the authority's certificate that verifies frontends and workers.
    pub fn ca(&self) -> PathBuf {
        paths(&self.dir, HOST_AUTHORITY).cert
    }

    /// Returns the path of the authority's certificate that verifies client applications.
    pub fn client_ca(&self) -> PathBuf {
        paths(&self.dir, CLIENT_AUTHORITY).cert
    }

    /// Writes or replaces `NAME.crt` and `NAME.key` for a frontend or worker that is dialled as
    /// `name` or one of `aliases`. Returns the files with which it talks to other hosts.
    pub fn issue_host(&self, name: &str, aliases: &[String], days: u16) -> Result<Files, FileError> {
        let mut names = Vec::new();
        for host in [name].into_iter().chain(aliases.iter().map(String::as_str)).chain(LOOPBACK) {
            if ServerName::try_from(host.trim_prefix("*.")).is_err() {
                return Err(FileError::new(&self.dir, format!("{host:?} is not a host name or IP address")));
            }
            if !names.iter().any(|known| known == host) {
                names.push(host.to_owned());
            }
        }
        let mut params = CertificateParams::new(names).map_err(|error| FileError::new(&self.dir, error))?;
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        self.issue(&self.hosts, name, params, days)
    }

    /// Writes or replaces `NAME.crt` and `NAME.key` for an application. Returns the files with
    /// which it connects.
    pub fn issue_client(&self, name: &str, days: u16) -> Result<Files, FileError> {
        self.issue(&self.clients, name, CertificateParams::default(), days)
    }

    fn issue(
        &self,
        issuer: &Issuer<'_, KeyPair>,
        name: &str,
        params: CertificateParams,
        days: u16,
    ) -> Result<Files, FileError> {
        let is_reserved = [HOST_AUTHORITY, CLIENT_AUTHORITY, ""].iter().any(|r| r.eq_ignore_ascii_case(name));
        if is_reserved || name.contains('/') {
            return Err(FileError::new(&self.dir, format!("a certificate cannot be called {name:?}")));
        }
        let identity = paths(&self.dir, name);
        let failed = |error| FileError::new(&identity.cert, error);
        let mut params = named(params, name, days);
        params.key_usages.push(KeyUsagePurpose::DigitalSignature);
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.signed_by(&key, issuer).map_err(failed)?;
        write(&identity.key, &key.serialize_pem(), 0o600)?;
        write(&identity.cert, &certificate.pem(), 0o644)?;
        Ok(Files { identity: Some(identity), ca: Some(self.ca()) })
    }
}

fn paths(dir: &Path, name: &str) -> Identity {
    Identity { cert: dir.join(format!("{name}.crt")), key: dir.join(format!("{name}.key")) }
}

fn named(mut params: CertificateParams, name: &str, days: u16) -> CertificateParams {
    let now = OffsetDateTime::now_utc();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = (now - BACKDATING, now + Duration::days(days.into()));
    params
}

/// Opens or creates one authority. The key is written first and determines the rest, so the next
/// run completes an interrupted one.
fn issuer(dir: &Path, name: &str) -> Result<Issuer<'static, KeyPair>, FileError> {
    let paths = paths(dir, name);
    let failed = |error| FileError::new(&paths.key, error);
    if !paths.key.exists() && !paths.cert.exists() {
        write(&paths.key, &KeyPair::generate().map_err(failed)?.serialize_pem(), 0o600)?;
    }
    let key = KeyPair::from_pem(&String::from_utf8_lossy(&files::read(&paths.key)?)).map_err(failed)?;
    // Distinct names let an old and a new authority share one file during a rotation.
    let tag: String = key.public_key_raw().iter().rev().take(8).map(|byte| format!("{byte:02x}")).collect();
    let subject = format!("Tercet {name} {tag}");
    let mut params = named(CertificateParams::default(), &subject, AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    if !paths.cert.exists() {
        write(&paths.cert, &params.self_signed(&key).map_err(failed)?.pem(), 0o644)?;
    }
    let is_ours = files::certificates(&paths.cert, &files::read(&paths.cert)?)?.iter().any(|der| {
        x509_parser::parse_x509_certificate(der)
            .is_ok_and(|(_, found)| found.subject().to_string() == format!("CN={subject}"))
    });
    if !is_ours {
        return Err(FileError::new(&paths.cert, format!("not made by `tercet certs` with {name}.key")));
    }
    Ok(Issuer::new(params, key))
}

/// Replaces a file atomically and durably.
fn write(path: &Path, text: &str, mode: u32) -> Result<(), FileError> {
    tercet_os::file::replace(path, mode, |mut file| file.write_all(text.as_bytes()))
        .map_err(|error| FileError::new(path, error))
}
