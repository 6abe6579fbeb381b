//! Checks a server's certificate by libpq's rules.
//!
//! The library behind rustls follows those of the web, and so refuses what the recipes in PostgreSQL's manual make:
//! certificates and revocation lists of version 1, a server's certificate that is marked as an authority, and a host
//! that only the common name states. Every other chain must pass its checks as well.
//!
//! Only one kind of chain passes here that psql refuses: a certificate of version 3 is trusted without a root if
//! `sslrootcert` has it or an intermediate above it, and there are no revocation lists.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, ServerName, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use tercet_tls::Verify;
use webpki::RawPublicKeyEntity;
use x509_parser::prelude::{
    CertificateRevocationList, FromDer, GeneralName, ParsedExtension, X509Certificate, X509Version,
};

/// The most certificates in a chain, and the most that a server may offer for one.
const CHAIN_MAX: usize = 10;

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
    LazyLock::new(|| tercet_tls::provider().signature_verification_algorithms);

static SYSTEM_ROOTS: LazyLock<RootCertStore> = LazyLock::new(|| {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    roots
});

/// The contents of the files by which servers are checked.
#[derive(Debug)]
pub(super) struct Authorities {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    /// If there are any, each authority in a chain must have one.
    pub(super) revocations: Vec<CertificateRevocationListDer<'static>>,
}

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) verify: Verify,
    /// `None` stands for the system's authorities, which keep to the rules of the web.
    pub(super) authorities: Option<Arc<Authorities>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match (self.verify, &self.authorities) {
            (Verify::Nothing, _) => {}
            (_, None) => {
                let parsed = ParsedCertificate::try_from(certificate)?;
                verify_server_cert_signed_by_trust_anchor(
                    &parsed,
                    &SYSTEM_ROOTS,
                    intermediates,
                    now,
                    ALGORITHMS.all,
                )?;
                verify_server_name(&parsed, name)?;
            }
            (verify, Some(authorities)) => {
                authorities.check(certificate, intermediates, now)?;
                if verify == Verify::Full && !is_for_host(&parse(certificate)?, &name.to_str()) {
                    return Err(CertificateError::NotValidForName.into());
                }
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let offered = ALGORITHMS.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
        let algorithms = offered.map_or(&[][..], |(_, algorithms)| algorithms);
        match has_signed(&parse(certificate)?, algorithms, message, signature.signature()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(certificate)?;
        verify_tls13_signature_with_raw_key(
            message,
            &certificate.public_key().raw.into(),
            signature,
            &ALGORITHMS,
        )
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        ALGORITHMS.supported_schemes()
    }
}

impl Authorities {
    /// Checks that a certificate is one of the trusted ones or comes from one, and that its chain is in force.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        offered: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let seconds = now.as_secs().cast_signed();
        let chain = self.chain(certificate, offered, seconds)?;
        let (server, top) = (&chain[0], &chain[chain.len() - 1]);
        let is_modern = server.version() == X509Version::V3;
        let is_for_the_web = is_modern && chain.len() > 1 && !server.is_ca();
        let may_lack_root = self.revocations.is_empty() && (is_for_the_web || is_modern && chain.len() == 1);
        (is_root(top) || may_lack_root).ok_or(CertificateError::UnknownIssuer)?;
        is_for_servers(server).ok_or(CertificateError::InvalidPurpose)?;
        chain.iter().try_for_each(|it| check_extensions(it, is_for_the_web))?;
        if is_for_the_web {
            // The library gets only this chain. Otherwise it would stop at a trusted intermediate, and miss the root's
            // constraints on names.
            let mut roots = RootCertStore::empty();
            roots.add(CertificateDer::from(top.as_raw()))?;
            let between =
                Vec::from_iter(chain[1..chain.len() - 1].iter().map(|it| CertificateDer::from(it.as_raw())));
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &between, now, ALGORITHMS.all)?;
            // It applies those constraints only to alternative names.
            let is_constrained = chain.iter().any(|it| !matches!(it.name_constraints(), Ok(None)));
            if is_constrained && has_domain_only_as_common_name(server) {
                return Err(CertificateError::NotValidForName.into());
            }
        }
        if !self.revocations.is_empty() {
            let links = chain.array_windows().map(|[issued, issuer]| (issued, issuer));
            links.chain([(top, top)]).try_for_each(|link| self.check_revocation(link, seconds))?;
        }
        Ok(())
    }

    /// Returns the chain from a server's certificate to the highest trusted one above it. Each is in force, and is
    /// signed by the next, which may issue certificates.
    fn chain<'a>(
        &'a self,
        certificate: &'a CertificateDer<'_>,
        offered: &'a [CertificateDer<'_>],
        now: i64,
    ) -> Result<Vec<X509Certificate<'a>>, Error> {
        let is_in_force = |it: &X509Certificate<'_>| {
            (it.validity().not_before.timestamp()..=it.validity().not_after.timestamp()).contains(&now)
        };
        let is_trusted = |it: &X509Certificate<'_>| self.certificates.iter().any(|der| **der == *it.as_raw());
        let trusted = self.certificates.iter().map(|der| parse(der));
        let known = trusted.chain(offered.iter().take(CHAIN_MAX).map(|der| parse(der)));
        let issuers = Vec::from_iter(known.flatten().filter(is_in_force));
        let mut chain = vec![parse(certificate)?];
        if !is_in_force(&chain[0]) {
            return Err(CertificateError::Expired.into());
        }
        while chain.len() < CHAIN_MAX {
            let (issued, authorities_below) = (&chain[chain.len() - 1], chain.len() - 1);
            if is_root(issued) {
                break;
            }
            let next = issuers.iter().find(|it| is_issued_by(issued, it) && may_issue(it, authorities_below));
            let Some(next) = next else { break };
            chain.push(next.clone());
        }
        let top = chain.iter().rposition(is_trusted).ok_or(CertificateError::UnknownIssuer)?;
        chain.truncate(top + 1);
        Ok(chain)
    }

    fn check_revocation(
        &self,
        (issued, issuer): (&X509Certificate<'_>, &X509Certificate<'_>),
        now: i64,
    ) -> Result<(), CertificateError> {
        let may_sign = issuer.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.crl_sign()));
        let lists = self.revocations.iter().filter_map(|der| CertificateRevocationList::from_der(der).ok());
        let lists = Vec::from_iter(lists.map(|(_, list)| list).filter(|list| {
            may_sign
                && list.issuer().as_raw() == issuer.subject().as_raw()
                && has_signed(issuer, ALGORITHMS.all, list.tbs_cert_list.as_ref(), &list.signature_value.data)
        }));
        let is_current = |list: &CertificateRevocationList<'_>| {
            list.last_update().timestamp() <= now
                && list.next_update().is_none_or(|end| now <= end.timestamp())
        };
        let mut revoked = lists.iter().flat_map(CertificateRevocationList::iter_revoked_certificates);
        if revoked.any(|it| it.raw_serial() == issued.raw_serial()) {
            Err(CertificateError::Revoked)
        } else if !lists.iter().any(is_complete) {
            Err(CertificateError::UnknownRevocationStatus)
        } else {
            lists
                .iter()
                .any(|it| is_complete(it) && is_current(it))
                .ok_or(CertificateError::ExpiredRevocationList)
        }
    }
}

pub(super) fn parse<'a>(
    certificate: &'a CertificateDer<'_>,
) -> Result<X509Certificate<'a>, CertificateError> {
    X509Certificate::from_der(certificate)
        .map(|(_, parsed)| parsed)
        .map_err(|_| CertificateError::BadEncoding)
}

fn has_signed(
    signer: &X509Certificate<'_>,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let key = SubjectPublicKeyInfoDer::from(signer.public_key().raw);
    RawPublicKeyEntity::try_from(&key)
        .is_ok_and(|key| algorithms.iter().any(|it| key.verify_signature(*it, message, signature).is_ok()))
}

/// Whether a revocation list covers all certificates of its authority. A partial list, or one with only the latest
/// changes, says so in an extension.
fn is_complete(list: &CertificateRevocationList<'_>) -> bool {
    let of_entries = list.iter_revoked_certificates().flat_map(|entry| entry.extensions());
    list.extensions().iter().chain(of_entries).all(|it| {
        !it.critical && !matches!(it.parsed_extension(), ParsedExtension::IssuingDistributionPoint(_))
    })
}

/// Whether a certificate names itself as its issuer. As in OpenSSL, that signature is not checked: it proves nothing,
/// and many roots have one by SHA-1.
fn is_root(certificate: &X509Certificate<'_>) -> bool {
    names_issuer(certificate, certificate)
}

fn is_issued_by(issued: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    names_issuer(issued, issuer)
        && issued.signature_algorithm == issued.tbs_certificate.signature
        && has_signed(issuer, ALGORITHMS.all, issued.tbs_certificate.as_ref(), &issued.signature_value.data)
}

/// Whether `issuer` has the name, and any key identifier and serial number, that a certificate states for its issuer.
fn names_issuer(issued: &X509Certificate<'_>, issuer: &X509Certificate<'_>) -> bool {
    let own_key = issuer.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0),
        _ => None,
    });
    issued.issuer().as_raw() == issuer.subject().as_raw()
        && issued.extensions().iter().all(|it| match it.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(stated) => {
                stated.key_identifier.as_ref().zip(own_key).is_none_or(|(stated, own)| stated.0 == own)
                    && stated.authority_cert_serial.is_none_or(|serial| serial == issuer.raw_serial())
            }
            _ => true,
        })
}

/// Whether a certificate is that of an authority which may have this many others below it.
fn may_issue(issuer: &X509Certificate<'_>, authorities_below: usize) -> bool {
    let (Ok(constraints), Ok(usage)) = (issuer.basic_constraints(), issuer.key_usage()) else { return false };
    let is_authority = match constraints {
        Some(it) => {
            it.value.ca && it.value.path_len_constraint.is_none_or(|max| authorities_below <= max as usize)
        }
        // A root ends the chain, and counts only if it is trusted. One of version 1 cannot say that it is an authority.
        None => is_root(issuer) && (issuer.version() == X509Version::V1 || usage.is_some()),
    };
    is_authority && usage.is_none_or(|usage| usage.value.key_cert_sign())
}

/// Whether the key of a server's own certificate may be used in a handshake.
fn is_for_servers(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().all(|it| match it.parsed_extension() {
        ParsedExtension::KeyUsage(usage) => {
            usage.digital_signature() || usage.key_encipherment() || usage.key_agreement()
        }
        ParsedExtension::NSCertType(kind) => kind.ssl_server(),
        _ => true,
    })
}

/// Refuses a certificate of a chain if it is not meant for servers, or has a restriction that nobody would check.
fn check_extensions(certificate: &X509Certificate<'_>, is_for_the_web: bool) -> Result<(), CertificateError> {
    certificate.extensions().iter().try_for_each(|extension| {
        let is_handled = match extension.parsed_extension() {
            ParsedExtension::ExtendedKeyUsage(usage) => {
                return usage.server_auth.ok_or(CertificateError::InvalidPurpose);
            }
            // libpq demands no policy either.
            ParsedExtension::BasicConstraints(_)
            | ParsedExtension::CertificatePolicies(_)
            | ParsedExtension::InhibitAnyPolicy(_)
            | ParsedExtension::KeyUsage(_)
            | ParsedExtension::PolicyConstraints(_)
            | ParsedExtension::SubjectAlternativeName(_) => true,
            ParsedExtension::NameConstraints(_) => is_for_the_web,
            ParsedExtension::ParseError { .. } => is_for_the_web && !extension.critical,
            _ => !extension.critical,
        };
        is_handled.ok_or(CertificateError::UnhandledCriticalExtension)
    })
}

fn has_domain_only_as_common_name(certificate: &X509Certificate<'_>) -> bool {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let mut names = extension.iter().flat_map(|it| &it.value.general_names);
    !names.any(|name| matches!(name, GeneralName::DNSName(_)))
        && certificate.subject().iter_common_name().any(|name| name.as_slice().contains(&b'.'))
}

/// Whether a certificate names a host. Its common name counts only if it has no alternative name of the host's kind.
fn is_for_host(certificate: &X509Certificate<'_>, host: &str) -> bool {
    let address = host.parse::<IpAddr>().ok();
    let Ok(extension) = certificate.subject_alternative_name() else { return false };
    let mut has_kind = false;
    for name in extension.iter().flat_map(|it| &it.value.general_names) {
        let (is_address, is_match) = match (name, address) {
            (GeneralName::DNSName(pattern), _) => (false, matches_name(pattern, host)),
            (GeneralName::IPAddress(bytes), Some(IpAddr::V4(host))) => (true, *bytes == host.octets()),
            (GeneralName::IPAddress(bytes), Some(IpAddr::V6(host))) => (true, *bytes == host.octets()),
            (GeneralName::Invalid(..), _) => return false,
            _ => continue,
        };
        if is_match {
            return true;
        }
        has_kind |= is_address == address.is_some();
    }
    let common_name = certificate.subject().iter_common_name().next().and_then(|name| name.as_str().ok());
    !has_kind && common_name.is_some_and(|pattern| matches_name(pattern, host))
}

/// Whether a host has a name, in which `*.` at the start stands for one label.
fn matches_name(pattern: &str, host: &str) -> bool {
    match (pattern.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, parent))) => !domain.is_empty() && domain.eq_ignore_ascii_case(parent),
        _ => pattern.eq_ignore_ascii_case(host),
    }
}
