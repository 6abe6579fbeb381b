//! Reads PEM files, and turns them into rustls configurations for servers and clients.

use std::fmt::Display;
use std::fs::File;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde::{Deserialize, Serialize};
use tercet_settings::text;
use time::OffsetDateTime;

use crate::verify::{Verifier, Verify};

/// The maximum size of a PEM file, in bytes. A bundle of all public authorities has about 200 KiB.
const FILE_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// The key types that the `ring` crate can sign with, as error messages list them.
const KEY_TYPES: &str = "ECDSA P-256 or P-384, Ed25519, or RSA of 2048, 3072 or 4096 bits";

/// The PEM files of one side of a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Files {
    /// The identity that this side presents. A server needs one.
    pub identity: Option<Identity>,
    /// The authorities that the other side's certificate must come from. Without them, a server
    /// asks for no certificate and a client trusts the system's authorities.
    pub ca: Option<PathBuf>,
}

/// The paths of a certificate, followed by its intermediates, and of its private key. Both may be the same file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// The reason why a certificate or key file cannot be used. The message never quotes a key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", path.display())]
pub struct FileError {
    path: PathBuf,
    reason: String,
    is_transient: bool,
}

impl FileError {
    pub(crate) fn new(path: &Path, reason: impl Display) -> Self {
        Self { path: path.to_owned(), reason: reason.to_string(), is_transient: false }
    }

    /// Whether the error may pass with no change to the settings, because a file has yet to be mounted, written or
    /// renewed.
    pub fn is_transient(&self) -> bool {
        self.is_transient
    }

    fn transient_if(self, is_transient: bool) -> Self {
        Self { is_transient, ..self }
    }
}

/// The bytes of the certificate, key and authority files at one moment. A file that is not configured is empty.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Vec<u8>,
}

impl Contents {
    pub(crate) fn authorities(&self) -> Vec<CertificateDer<'static>> {
        CertificateDer::pem_slice_iter(&self.ca).flatten().collect()
    }
}

pub(crate) struct Loaded {
    pub(crate) contents: Contents,
    /// The configuration for accepting connections. `None` if this side has no certificate of its own.
    pub(crate) server: Option<Arc<ServerConfig>>,
    pub(crate) client: Arc<ClientConfig>,
    /// The file and the validity period of each certificate in this side's own chain, and of the trusted authority that
    /// expires last.
    pub(crate) validities: Vec<(PathBuf, Range<OffsetDateTime>)>,
}

impl Files {
    pub(crate) fn read(&self) -> Result<Contents, FileError> {
        let mut contents = Contents::default();
        if let Some(Identity { cert, key }) = &self.identity {
            (contents.cert, contents.key) = (read(cert)?, read(key)?);
        }
        if let Some(ca) = &self.ca {
            contents.ca = read(ca)?;
        }
        Ok(contents)
    }

    pub(crate) fn parse(&self, contents: Contents, verify: Verify) -> Result<Loaded, FileError> {
        const SUPPORTED: &str = "ring supports TLS 1.2 and 1.3";
        let provider = Arc::new(crate::provider());
        let mut clients = WebPkiClientVerifier::no_client_auth();
        let mut servers = Verifier::new(verify, &provider);
        let mut validities = Vec::new();
        if let Some(ca) = &self.ca {
            let trusted = certificates(ca, &contents.ca)?;
            validities.extend(
                trusted.iter().filter_map(validity).max_by_key(|it| it.end).map(|it| (ca.clone(), it)),
            );
            let mut roots = RootCertStore::empty();
            for certificate in &trusted {
                roots.add(certificate.clone()).map_err(|error| FileError::new(ca, error))?;
            }
            let roots = Arc::new(roots);
            clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .map_err(|error| FileError::new(ca, error))?;
            servers = servers.trusting(roots, trusted);
        }
        let client = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .expect(SUPPORTED)
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(servers));
        let Some(identity) = &self.identity else {
            let client = Arc::new(client.with_no_client_auth());
            return Ok(Loaded { contents, server: None, client, validities });
        };
        let own = identity.parse(&contents, &provider)?;
        validities.extend(own.cert.iter().filter_map(validity).map(|it| (identity.cert.clone(), it)));
        let own = Arc::new(SingleCertAndKey::from(own));
        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect(SUPPORTED)
            .with_client_cert_verifier(clients)
            .with_cert_resolver(own.clone());
        let client = Arc::new(client.with_client_cert_resolver(own));
        Ok(Loaded { contents, server: Some(Arc::new(server)), client, validities })
    }
}

impl Identity {
    fn parse(&self, contents: &Contents, provider: &CryptoProvider) -> Result<CertifiedKey, FileError> {
        let chain = certificates(&self.cert, &contents.cert)?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|_| {
            FileError::new(&self.key, "no unencrypted private key in PEM format")
                .transient_if(contents.key.is_empty())
        })?;
        let key_type = chain.first().and_then(key_type).unwrap_or("this type of key");
        CertifiedKey::from_der(chain, key, provider).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => {
                FileError::new(&self.key, format!("not the key of {}", self.cert.display()))
                    .transient_if(true)
            }
            rustls::Error::InvalidCertificate(error) => {
                FileError::new(&self.cert, format!("not a usable X.509 v3 certificate: {error}"))
            }
            rustls::Error::General(_) => {
                FileError::new(&self.key, format!("{key_type} is not supported: use {KEY_TYPES}"))
            }
            error => FileError::new(&self.key, error),
        })
    }
}

/// Names the type of a certificate's key, for errors.
fn key_type(certificate: &CertificateDer<'_>) -> Option<&'static str> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let algorithm = &parsed.public_key().algorithm;
    let curve = algorithm.parameters.as_ref().and_then(|parameters| parameters.as_oid().ok());
    Some(match &*curve.as_ref().unwrap_or(&algorithm.algorithm).to_id_string() {
        "1.3.132.0.35" => "ECDSA P-521",
        "1.3.132.0.10" => "ECDSA secp256k1",
        "1.3.101.113" => "Ed448",
        "1.2.840.113549.1.1.10" => "RSA-PSS",
        "1.2.840.113549.1.1.1" => "RSA of this size",
        _ => return None,
    })
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let bytes = File::open(path).and_then(|file| text::read(file, FILE_BYTES_MAX));
    let bytes = bytes
        .map_err(|error| FileError::new(path, &error).transient_if(error.kind() != ErrorKind::InvalidData))?;
    // In a bundle made with `cat`, a byte order mark would hide the certificate behind it.
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', "").into_bytes())
}

/// Parses the certificates in `pem`, and fails unless there is at least one. `path` only names the file in the error.
pub(crate) fn certificates(path: &Path, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, FileError> {
    match CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => {
            Err(FileError::new(path, "no certificate in PEM format").transient_if(pem.is_empty()))
        }
        Ok(found) => Ok(found),
        Err(_) => Err(FileError::new(path, "damaged or incomplete PEM")),
    }
}

pub(crate) fn expiry(certificate: &CertificateDer<'_>) -> Option<OffsetDateTime> {
    Some(validity(certificate)?.end)
}

fn validity(certificate: &CertificateDer<'_>) -> Option<Range<OffsetDateTime>> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(parsed.validity().not_before.to_datetime()..parsed.validity().not_after.to_datetime())
}
