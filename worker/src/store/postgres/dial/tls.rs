//! Reads the files for TLS, and encrypts a connection.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, SignatureScheme};
use tercet_settings::text;
use tercet_tls::Identity;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::tls::{ChannelBinding, MakeTlsConnect, TlsConnect, TlsStream};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::super::conninfo::TlsOptions;
use super::trust::{self, Authorities, Verifier};
use super::wire::Transport;

/// The maximum size of a file, in bytes. A bundle of all public authorities has about 200 KiB.
const FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The message with which a client asks for TLS: its length, and a code in the place of the protocol's version.
const TLS_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];

pub(super) struct Tls {
    pub(super) options: TlsOptions,
    /// The contents of the files when they were last usable.
    files: Mutex<Files>,
}

#[derive(Clone)]
struct Files {
    authorities: Option<Arc<Authorities>>,
    identity: Option<Arc<CertifiedKey>>,
}

impl Tls {
    pub(super) fn load(options: TlsOptions) -> Result<Self, String> {
        Ok(Self { files: Mutex::new(Files::read(&options)?), options })
    }

    /// Reads the files again, as libpq does for each connection. They may be in the middle of a renewal, so an error
    /// leaves the previous ones in use.
    pub(super) fn reload(&self) {
        match Files::read(&self.options) {
            Ok(files) => *self.files.lock() = files,
            Err(error) => tracing::warn!(error, "cannot reload certificates; the previous ones stay in use"),
        }
    }

    /// Asks the server for TLS, unless the handshake is to begin at once. Returns whether it agrees.
    pub(super) async fn request(&self, stream: &mut TcpStream) -> io::Result<bool> {
        if self.options.is_direct {
            return Ok(true);
        }
        stream.write_all(&TLS_REQUEST).await?;
        // Exactly one byte is read, so that nothing unencrypted can pass for a part of the session.
        match stream.read_u8().await? {
            b'S' => Ok(true),
            b'N' => Ok(false),
            _ => Err(io::Error::other("the answer to the request for TLS is not PostgreSQL's")),
        }
    }

    /// Runs the handshake with a server whose certificate is to name `host`.
    pub(super) async fn handshake(
        &self,
        stream: TcpStream,
        host: &str,
    ) -> io::Result<(Transport, ChannelBinding)> {
        let Files { authorities, identity } = self.files.lock().clone();
        let presenter = Arc::new(Presenter { identity, has_presented: AtomicBool::new(false) });
        let mut config = ClientConfig::builder_with_provider(Arc::new(tercet_tls::provider()))
            .with_protocol_versions(&self.options.versions)
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier { verify: self.options.verify, authorities }))
            .with_client_cert_resolver(presenter.clone());
        config.enable_sni = self.options.sends_name;
        // The server demands this with `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        let Ok(connector) =
            MakeTlsConnect::<TcpStream>::make_tls_connect(&mut MakeRustlsConnect::new(config), host);
        let stream = connector.connect(stream).await?;
        if self.options.is_identity_required && !presenter.has_presented.load(Ordering::Relaxed) {
            let reason = "`sslcertmode` is `require`, but no certificate was asked for and sent";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, reason));
        }
        let binding = stream.channel_binding();
        Ok((Box::new(stream), binding))
    }
}

/// Gives the client's certificate to a server that asks for it.
#[derive(Debug)]
struct Presenter {
    identity: Option<Arc<CertifiedKey>>,
    has_presented: AtomicBool,
}

impl ResolvesClientCert for Presenter {
    fn resolve(&self, _: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let identity = self.identity.clone().filter(|it| it.key.choose_scheme(schemes).is_some())?;
        self.has_presented.store(true, Ordering::Relaxed);
        Some(identity)
    }

    fn has_certs(&self) -> bool {
        self.identity.is_some()
    }
}

impl Files {
    fn read(options: &TlsOptions) -> Result<Self, String> {
        let authorities =
            options.authorities.as_deref().map(|path| authorities(path, options)).transpose()?;
        let identity = options.identity.as_ref().map(identity).transpose()?;
        Ok(Self { authorities: authorities.map(Arc::new), identity: identity.map(Arc::new) })
    }
}

fn authorities(path: &Path, options: &TlsOptions) -> Result<Authorities, String> {
    let mut lists = Vec::from_iter(options.revocation_file.clone());
    if let Some(dir) = &options.revocation_dir {
        lists.extend(revocation_lists_in(dir)?);
    }
    let mut revocations = Vec::new();
    for list in lists {
        revocations.extend(pem_objects(&list, "revocation list")?);
    }
    Ok(Authorities { certificates: pem_objects(path, "certificate")?, revocations })
}

/// Returns the files that `openssl rehash` has named as revocation lists, such as `5ed36f99.r0`.
fn revocation_lists_in(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let is_list = |path: &PathBuf| {
        let number = path.extension().and_then(|extension| extension.to_str()?.strip_prefix('r'));
        number.is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let entries = dir.read_dir().map_err(|error| about(dir, error))?;
    let lists = Vec::from_iter(entries.flatten().map(|entry| entry.path()).filter(is_list));
    if lists.is_empty() {
        Err(about(dir, "no revocation list; run `openssl rehash` on it"))
    } else {
        Ok(lists)
    }
}

fn identity(Identity { cert, key }: &Identity) -> Result<CertifiedKey, String> {
    let chain: Vec<CertificateDer<'static>> = pem_objects(cert, "certificate")?;
    let bytes = read(key)?;
    let private = PrivateKeyDer::from_pem_slice(&without_marks(&bytes)).ok();
    let private = private.or_else(|| PrivateKeyDer::try_from(bytes).ok());
    let private = private.ok_or_else(|| about(key, "no unencrypted private key"))?;
    let signer = tercet_tls::provider().key_provider.load_private_key(private);
    let signer = signer.map_err(|_| about(key, "the key is encrypted, or of an unsupported type"))?;
    // The library's own comparison cannot read a certificate of version 1.
    let own = trust::parse(&chain[0]).map_err(|error| about(cert, error))?;
    if signer.public_key().is_some_and(|public| *public != *own.public_key().raw) {
        return Err(about(key, format!("not the key of {}", cert.display())));
    }
    Ok(CertifiedKey::new(chain, signer))
}

/// Returns the objects of one kind in a PEM file, and fails unless there is one.
fn pem_objects<T: PemObject>(path: &Path, kind: &str) -> Result<Vec<T>, String> {
    match T::pem_slice_iter(&without_marks(&read(path)?)).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(about(path, format!("no {kind} in PEM format"))),
        Ok(found) => Ok(found),
        Err(_) => Err(about(path, "damaged or incomplete PEM")),
    }
}

/// Removes byte order marks. In a bundle made with `cat`, one would hide the certificate behind it.
fn without_marks(pem: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(pem).replace('\u{feff}', "").into_bytes()
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    File::open(path).and_then(|file| text::read(file, FILE_BYTES_MAX)).map_err(|error| about(path, error))
}

fn about(path: &Path, reason: impl Display) -> String {
    format!("{}: {reason}", path.display())
}
