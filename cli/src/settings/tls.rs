//! Reads the TLS settings and loads their files, so that a bad file is reported with all other problems.

use tercet_config::{NameField, OFF};
use tercet_settings::parse::{choice, path, yes_no};
use tercet_settings::security::*;
use tercet_tls::{Files, Identity, Mode, Tls};

use super::Reader;

/// The settings that say how strictly TLS is used: with clients, and within the cluster.
pub(super) const MODES: [&str; 2] = [TLS_MODE.key, CLUSTER_TLS_MODE.key];

const CERTIFICATE_USER: &str = "tls-auth-clients-user";

/// Whether the user has stated that one of the [`MODES`] is `require`. Its default counts only with certificates.
pub(super) fn is_demanded(r: &Reader<'_>, mode: &str) -> bool {
    r.find(mode).is_some_and(|(_, text)| text == "require")
}

/// Whether the user has taken away the certificate or the authorities that this setting names.
pub(super) fn is_off(r: &Reader<'_>, key: &str) -> bool {
    r.find(key).is_some_and(|(_, text)| text == OFF)
}

/// Whether the user wants clients to be logged in by their certificates.
pub(super) fn logs_clients_in(r: &Reader<'_>) -> bool {
    r.find(CERTIFICATE_USER)
        .is_some_and(|(_, text)| text.parse().is_ok_and(|it: NameField| it != NameField::Off))
}

fn names_file(r: &Reader<'_>, key: &str) -> bool {
    r.is_set(key) && !is_off(r, key)
}

/// Notes a problem if the user asks a frontend for TLS with clients, but gives it no files for that.
pub(super) fn check_demands_for_clients(r: &mut Reader<'_>) {
    if is_demanded(r, TLS_MODE.key) && !names_file(r, TLS_CERT.key) {
        r.problem("`tls-mode` asks for TLS, which needs `tls-cert`");
    }
    if logs_clients_in(r) && (is_off(r, TLS_CERT.key) || !names_file(r, TLS_CLIENT_CA.key)) {
        r.problem(format!(
            "`{CERTIFICATE_USER}` trusts only verified certificates, so it needs `tls-client-ca`"
        ));
    }
    for (option, needed) in [("TERCET_TLS", TLS_CERT.key), ("TERCET_TLS_AUTH_CLIENTS", TLS_CLIENT_CA.key)] {
        if r.environment.set(option).is_some_and(|text| yes_no(&text) == Ok(true)) && !names_file(r, needed) {
            r.problem(format!("{option} is an option of `tercet up`: a frontend needs `{needed}` instead"));
        }
    }
}

/// Notes a problem if the user asks a part for TLS within the cluster, but gives it no files for that.
pub(super) fn check_demands_for_cluster(r: &mut Reader<'_>) {
    if is_demanded(r, CLUSTER_TLS_MODE.key) && !names_file(r, CLUSTER_TLS_CERT.key) {
        r.problem("`cluster-tls-mode` asks for TLS, which needs `cluster-tls-cert`");
    }
}

/// Loads the certificates for RESP and REST, if they are configured.
pub(super) fn for_clients(r: &mut Reader<'_>) -> Option<Tls> {
    let mode = r.get(TLS_MODE.key, choice).unwrap_or_default();
    let files = files(r, [TLS_CERT.key, TLS_KEY.key, TLS_CLIENT_CA.key])?;
    if files.ca.is_some() && mode != Mode::Require {
        r.problem("`tls-client-ca` needs `tls-mode` require: clients without TLS show no certificate");
    }
    load(r, files, mode)
}

/// Loads the certificates for mutual TLS between frontends and workers, if they are configured.
pub(super) fn for_cluster(r: &mut Reader<'_>) -> Option<Tls> {
    let mode = r.get(CLUSTER_TLS_MODE.key, choice).unwrap_or_default();
    let mut files = files(r, [CLUSTER_TLS_CERT.key, CLUSTER_TLS_KEY.key, CLUSTER_TLS_CA.key])?;
    files.ca = r.required(CLUSTER_TLS_CA.key, path);
    load(r, files, mode)
}

/// Reads the three settings that name a certificate, its key and an authority. Returns `None` if none names a file, or
/// the certificate is `off`. Otherwise a missing certificate or key is reported as a problem.
fn files(r: &mut Reader<'_>, [cert, key, ca]: [&str; 3]) -> Option<Files> {
    if is_off(r, cert) || ![cert, key, ca].iter().any(|setting| names_file(r, setting)) {
        return None;
    }
    let (cert, key) = (r.required(cert, path), r.required(key, path));
    let ca = if names_file(r, ca) { r.get(ca, path) } else { None };
    Some(Files { identity: Some(Identity { cert: cert?, key: key? }), ca })
}

fn load(r: &mut Reader<'_>, files: Files, mode: Mode) -> Option<Tls> {
    match Tls::load(files) {
        Ok(tls) => return Some(tls.with_mode(mode)),
        Err(error) if error.is_transient() => r.transient_problem(format!("TLS file {error}")),
        Err(error) => r.problem(format!("TLS file {error}")),
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use tercet_tls::authority::Authority;

    use super::super::{frontend, tests::flags};

    /// A directory, and the paths of a certificate, its key and its authority in it.
    pub(crate) fn certificates() -> (tempfile::TempDir, [String; 3]) {
        let dir = tempfile::tempdir().unwrap();
        Authority::open(dir.path()).unwrap().issue_host("a", &[], 1).unwrap();
        let paths = ["a.crt", "a.key", "ca.crt"].map(|name| dir.path().join(name).display().to_string());
        (dir, paths)
    }

    #[test]
    fn only_off_takes_a_kept_certificate_away() {
        let (_dir, paths) = certificates();
        let [cert, key, ca] = paths.each_ref().map(String::as_str);
        let read = |settings: &[(&str, &str)]| {
            let flags = flags(&[settings, &[("workers", "a,b,c")]].concat());
            frontend::read(flags, &BTreeMap::new()).unwrap().config
        };
        let own = [("tls-cert", cert), ("tls-key", key)];
        let kept = read(&[own[0], own[1], ("tls-client-ca", ca)]).kept_values();
        assert_eq!([&[][..], &own].map(|it| read(it).completed(&kept).unwrap_err().0.len()), [2, 1]);
        let open = read(&[own[0], own[1], ("tls-client-ca", "off")]).completed(&kept).unwrap();
        assert_eq!(open.tls.unwrap().files().ca, None);
        assert!(read(&[("tls-cert", "off"), own[1]]).completed(&kept).unwrap().tls.is_none());
    }

    #[test]
    fn incomplete_settings_never_fall_back_to_plain_connections() {
        let (_dir, paths) = certificates();
        let [cert, key, ca] = paths.each_ref().map(String::as_str);
        for (settings, problem) in [
            (&[("tls-cert", cert)][..], "`tls-key` is missing"),
            (&[("tls-client-ca", ca)], "`tls-cert` is missing"),
            (&[("tls-mode", "require")], "needs `tls-cert`"),
            (
                &[("tls-cert", cert), ("tls-key", key), ("tls-auth-clients-user", "cn")],
                "needs `tls-client-ca`",
            ),
            (
                &[("tls-cert", "off"), ("tls-client-ca", ca), ("tls-auth-clients-user", "URI")],
                "needs `tls-client-ca`",
            ),
            (&[("tls-auth-clients-user", "yes")], "off, CN or URI"),
            (&[("cluster-tls-mode", "require")], "needs `cluster-tls-cert`"),
            (&[("cluster-tls-cert", cert), ("cluster-tls-key", key)], "`cluster-tls-ca` is missing"),
            (&[("tls-cert", key), ("tls-key", key)], "a.key: no certificate"),
            (&[("tls-cert", cert), ("tls-key", cert)], "a.crt: no unencrypted private key"),
            (&[("tls-cert", ca), ("tls-key", key)], "a.key: not the key of"),
            (&[("tls-cert", cert), ("tls-key", key), ("tls-client-ca", ca), ("tls-mode", "allow")], "needs"),
        ] {
            let text = frontend::read(flags(settings), &BTreeMap::new()).unwrap_err().to_string();
            assert!(text.contains(problem), "{text}");
        }
        for option in ["TERCET_TLS", "TERCET_TLS_AUTH_CLIENTS"] {
            let read =
                |value| frontend::read(flags(&[("workers", "a,b,c")]), &BTreeMap::from([(option, value)]));
            assert!(read("yes").unwrap_err().to_string().contains(option) && read("no").is_ok());
        }
    }
}
