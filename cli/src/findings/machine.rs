//! Checks of ports, disks, memory, clocks and certificates.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use indicatif::HumanBytes;
use tercet_common::UnixMillis;
use tercet_settings::text;
use tercet_tls::Files;
use x509_parser::pem::Pem;

use super::{Level, Report};
use crate::settings::sizing::Plan;

/// The free disk space, in bytes, below which the doctor reports a problem. PostgreSQL's write-ahead log alone may grow
/// by this much.
const FREE_BYTES_MIN: u64 = 1 << 30;
const FREE_BYTES_LOW: u64 = 5 << 30;
const CLOCK_SKEW_MAX_MS: u64 = 1_000;
const PEM_BYTES_MAX: u64 = 4 << 20;
const RENEW_DAYS: i64 = 30;
const DAY_SECONDS: i64 = 86_400;

/// Reports whether a listener could be opened. `may_be_ours` says whether the process that is checked may be running.
pub(crate) fn port(report: &mut Report, setting: &str, address: SocketAddr, may_be_ours: bool) {
    let advice = format!("change the setting `{setting}`");
    match TcpListener::bind(address) {
        Ok(_) => report.ok("port", format!("{address} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let (level, advice) = match may_be_ours {
                true => (Level::Warning, format!("unless Tercet itself uses it, {advice}")),
                false => (Level::Problem, format!("stop the program that uses it, or {advice}")),
            };
            report.add(level, "port", format!("{address} is in use"), &advice);
        }
        Err(error) => report.problem("port", format!("cannot listen on {address}: {error}"), &advice),
    }
}

pub(crate) fn disk(report: &mut Report, subject: &str, free_bytes: u64) {
    let level = match free_bytes {
        ..FREE_BYTES_MIN => Level::Problem,
        FREE_BYTES_MIN..FREE_BYTES_LOW => Level::Warning,
        _ => Level::Ok,
    };
    let advice = "enlarge the disk: PostgreSQL stops when its disk is full";
    report.add(level, subject, format!("{} of disk are free", HumanBytes(free_bytes)), advice);
}

/// Reports whether the parts of a `role`, such as `frontend`, fit into its memory. Says nothing if that is unknown.
pub(crate) fn memory(report: &mut Report, role: &str, plan: Option<&Plan>) {
    let Some(plan) = plan else { return };
    let Some((finding, advice)) = plan.excess() else {
        return report.ok("memory", format!("{role}: its limits fit into its memory"));
    };
    // A small machine with the defaults runs well enough under a small load.
    let is_problem = plan.has_raised_settings() || plan.breaks_limit(crate::memory::is_confined());
    let level = if is_problem { Level::Problem } else { Level::Warning };
    report.add(level, "memory", format!("{role}: {finding}"), &advice);
}

pub(crate) fn clock(report: &mut Report, subject: &str, ahead_ms: i64) {
    if ahead_ms.unsigned_abs() <= CLOCK_SKEW_MAX_MS {
        return report.ok(subject, "its clock agrees with this machine's");
    }
    let finding = format!("its clock differs from this machine's by {:+.1} s", ahead_ms as f64 / 1e3);
    report.warning(subject, finding, "run NTP on every machine: keys and certificates expire by the clock");
}

pub(crate) fn certificates(report: &mut Report, files: &Files) {
    for path in files.identity.iter().map(|identity| &identity.cert).chain(&files.ca) {
        certificate_file(report, path);
    }
}

pub(crate) fn certificate_file(report: &mut Report, path: &Path) {
    let first =
        || anyhow::Ok(Pem::read(std::io::Cursor::new(text::read(File::open(path)?, PEM_BYTES_MAX)?))?.0);
    match first() {
        Ok(pem) => certificate(report, &path.display().to_string(), &pem.contents, UnixMillis::now()),
        Err(error) => {
            report.problem("certificate", format!("{}: {error}", path.display()), "give a PEM file")
        }
    }
}

fn certificate(report: &mut Report, name: &str, der: &[u8], now: UnixMillis) {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
        return report.warning("certificate", format!("{name} starts with no certificate"), "put it first");
    };
    let (validity, now) = (certificate.validity(), now.0 / 1000);
    if now < validity.not_before.timestamp() {
        return report.problem(
            "certificate",
            format!("{name} is not valid yet"),
            "check this machine's clock",
        );
    }
    let days = (validity.not_after.timestamp() - now).div_euclid(DAY_SECONDS);
    let (level, finding) = match days {
        ..0 => (Level::Problem, format!("{name} has expired")),
        0..RENEW_DAYS => (Level::Warning, format!("{name} expires in {days} days")),
        _ => (Level::Ok, format!("{name} is valid for {days} more days")),
    };
    report.add(
        level,
        "certificate",
        finding,
        "renew it, for example with `tercet certs`; no restart is needed",
    );
}

#[cfg(test)]
mod tests {
    use tercet_tls::authority::Authority;
    use tercet_tls::{Identity, Tls};

    use super::*;

    #[test]
    fn a_certificate_is_judged_by_the_time_it_has_left() {
        let dir = tempfile::tempdir().unwrap();
        let files = Authority::open(dir.path()).unwrap().issue_host("kv", &[], 100).unwrap();
        let text = std::fs::read(files.identity.unwrap().cert).unwrap();
        let (pem, _) = Pem::read(std::io::Cursor::new(text)).unwrap();
        let mut report = Report::default();
        for days in [-5, 0, 90, 101] {
            certificate(
                &mut report,
                "kv",
                &pem.contents,
                UnixMillis(UnixMillis::now().0 + days * DAY_SECONDS * 1000),
            );
        }
        assert_eq!(report.levels(), [Level::Problem, Level::Ok, Level::Warning, Level::Problem]);
    }

    #[test]
    fn pem_files_may_have_byte_order_marks() {
        let dir = tempfile::tempdir().unwrap();
        let files = Authority::open(dir.path()).unwrap().issue_host("kv", &[], 100).unwrap();
        let Identity { cert, key } = files.identity.unwrap();
        let marked = [&cert, &key].map(|path| [text::MARK, &std::fs::read(path).unwrap()].concat());
        std::fs::write(&cert, marked.concat()).unwrap();
        let tls = Tls::load(Files { identity: Some(Identity { key: cert.clone(), cert }), ca: None });
        let mut report = Report::default();
        certificates(&mut report, tls.unwrap().files());
        assert_eq!(report.levels(), [Level::Ok]);
    }

    #[test]
    fn an_unsupported_type_of_key_is_named() {
        if tercet_harness::tools::skip_without("openssl") {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let args =
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes -subj /CN=kv -keyout key -out cert";
        std::process::Command::new("openssl").args(args.split(' ')).current_dir(&dir).output().unwrap();
        let identity = Some(Identity { cert: dir.path().join("cert"), key: dir.path().join("key") });
        let error = Tls::load(Files { identity, ca: None }).unwrap_err().to_string();
        assert!(error.contains("ECDSA P-521 is not supported: use ECDSA P-256"), "{error}");
    }
}
