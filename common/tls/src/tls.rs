//! Holds one side's certificates, and reloads them when their files change, so that they can be renewed without a
//! restart.

use std::fmt::Display;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, ServerConfig};
use tercet_monitoring::symptom::{Name, Symptom};
use time::OffsetDateTime;

use crate::files::{FileError, Files, Loaded};
use crate::verify::Verify;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two warnings about failed handshakes. Anyone who reaches a port can cause one, so the
/// others are logged at debug level.
const FAILURE_WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// How long before its expiry a certificate is reported as expiring. For a short-lived certificate it is a fifth of its
/// life instead, since tools renew it with a third left.
const EXPIRY_NOTICE: time::Duration = time::Duration::days(14);

/// Whether connections without TLS are still accepted and made. A running cluster moves to TLS by going through the
/// variants in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::EnumString, strum::VariantNames)]
#[strum(serialize_all = "lowercase")]
pub enum Mode {
    /// Accepts connections with and without TLS, and makes its own without.
    Allow,
    /// Accepts connections with and without TLS, and makes its own with TLS.
    Prefer,
    /// Accepts and makes only connections with TLS.
    #[default]
    Require,
}

/// The certificates of one side. Cheap to clone.
///
/// A thread rereads the files every second until the last clone is dropped. New connections use the
/// latest usable set; open connections are not affected.
#[derive(Clone, derive_more::Debug)]
pub struct Tls {
    #[debug("{:?}", shared.files)]
    shared: Arc<Shared>,
    pub(crate) mode: Mode,
}

struct Shared {
    files: Files,
    verify: Verify,
    loaded: Mutex<Loaded>,
    failure_warnings: Mutex<Throttle>,
}

impl Tls {
    /// Reads the files. The result requires TLS and verifies servers fully.
    pub fn load(files: Files) -> Result<Self, FileError> {
        Self::load_verifying(files, Verify::Full)
    }

    pub fn load_verifying(files: Files, verify: Verify) -> Result<Self, FileError> {
        let loaded = Mutex::new(files.parse(files.read()?, verify)?);
        let shared = Arc::new(Shared { files, verify, loaded, failure_warnings: Mutex::default() });
        let weak = Arc::downgrade(&shared);
        // A thread, because a slow file system must not stall the runtime.
        std::thread::spawn(move || watch(&weak));
        Ok(Self { shared, mode: Mode::Require })
    }

    pub fn with_mode(self, mode: Mode) -> Self {
        Self { mode, ..self }
    }

    pub fn is_required(&self) -> bool {
        self.mode == Mode::Require
    }

    pub fn files(&self) -> &Files {
        &self.shared.files
    }

    /// Returns the certificates of the authorities that are trusted at present, without those of the system.
    pub fn authorities(&self) -> Vec<CertificateDer<'static>> {
        self.shared.loaded.lock().contents.authorities()
    }

    /// Rereads the files at once. After an error the previous certificates stay in use.
    pub fn reload(&self) -> Result<(), FileError> {
        self.shared.reload()
    }

    /// Returns the current rustls client configuration, for libraries that make their own connections. Call it for each
    /// connection, so that reloaded certificates are used.
    pub fn client_config(&self) -> ClientConfig {
        ClientConfig::clone(&self.shared.loaded.lock().client)
    }

    /// Returns a symptom for each certificate in use that has expired, or will soon. Open connections keep working, and
    /// would hide that.
    pub fn symptoms(&self) -> Vec<Symptom> {
        let (now, mut symptoms) = (OffsetDateTime::now_utc(), Vec::new());
        for (file, valid) in &self.shared.loaded.lock().validities {
            let (name, verb) = match valid.end - now {
                left if left.is_negative() => (Name::CertificateExpired, "expired"),
                left if left < EXPIRY_NOTICE.min((valid.end - valid.start) / 5) => {
                    (Name::CertificateExpiring, "expires")
                }
                _ => continue,
            };
            let cause = format!("the certificate in {} {verb} on {}", file.display(), valid.end.date());
            symptoms.push(Symptom::new(name, cause));
        }
        symptoms
    }

    pub(crate) fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.shared.loaded.lock().server.clone()
    }

    pub(crate) fn log_failure(&self, peer: impl Display, error: impl Display) {
        if self.shared.failure_warnings.lock().allows(FAILURE_WARNING_INTERVAL) {
            tracing::warn!(%peer, %error, "TLS handshake failed");
        } else {
            tracing::debug!(%peer, %error, "TLS handshake failed");
        }
    }
}

impl Shared {
    /// Rereads the files, and replaces the certificates if the contents have changed. It compares contents because
    /// modification times miss swapped symlinks and preserved times.
    fn reload(&self) -> Result<(), FileError> {
        let contents = self.files.read()?;
        if contents != self.loaded.lock().contents {
            let loaded = self.files.parse(contents, self.verify)?;
            *self.loaded.lock() = loaded;
            tracing::info!(file = self.name(), "certificates reloaded");
        }
        Ok(())
    }

    fn name(&self) -> Option<String> {
        let own = self.files.identity.as_ref().map(|identity| &identity.cert);
        own.or(self.files.ca.as_ref()).map(|path| path.display().to_string())
    }
}

fn watch(shared: &Weak<Shared>) {
    let mut last_error = None;
    loop {
        std::thread::sleep(RELOAD_INTERVAL);
        let Some(shared) = shared.upgrade() else { return };
        let error = shared.reload().err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%error, "cannot reload certificates; the previous ones stay in use");
        }
        last_error = error;
    }
}

/// A rate limiter that lets one event through per interval. It holds the time of the last one.
#[derive(Default)]
struct Throttle(Option<Instant>);

impl Throttle {
    fn allows(&mut self, interval: Duration) -> bool {
        let is_due = self.0.is_none_or(|last| last.elapsed() >= interval);
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}
