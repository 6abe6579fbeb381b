//! Keeps the protecting options of `tercet up` in its data directory, so that a start which leaves one out has it anyway.
//!
//! The cluster keeps its frontends' settings too. But only `tercet up` can supply the files that some of them need, and
//! give the same values to the workers.

use std::io::ErrorKind;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use serde::{Deserialize, Serialize};
use tercet_archive::Location;
use tercet_cli::datadir::DataDir;
use tercet_config::{KeptValues, NameField, OFF};

use super::welcome::quote;
use crate::earlier;
use crate::settings::local::LocalSettings;
use crate::settings::up::{UpArgs, frontend_count};

const FILE: &str = "settings.json";
const CERTIFICATE_USER: &str = "tls-auth-clients-user";
const MAY_BE_COPY: &str = "this data directory may be a copy, which must not write there";

/// The contents of the file. It holds no secret.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Stored {
    /// The place of the data directory at the last start, by which a copy of it is noticed. Release 0.7.0 has not
    /// recorded it.
    data_dir: Option<PathBuf>,
    /// The options of `tercet up` itself. One that was switched off stays as [`OFF`], since the frontends need to be told.
    options: KeptValues,
    /// The settings that `tercet up` passes on.
    settings: KeptValues,
}

/// The kept options of one start, with its own changes.
#[derive(Debug)]
pub(super) struct Kept {
    stored: Stored,
    pub(super) archive: Option<Location>,
    pub(super) password: Option<String>,
    /// A phrase for each option that this start has left out, and that an earlier one has supplied.
    supplied: Vec<String>,
}

impl Kept {
    /// Completes `args` and `settings` with the values that `dir` keeps. `password` is the one that this start was
    /// given. Nothing is written.
    pub(super) fn complete(
        dir: &DataDir,
        args: &mut UpArgs,
        settings: &mut LocalSettings,
        password: Option<String>,
    ) -> anyhow::Result<Self> {
        let mut kept = Self { stored: read(dir)?, archive: None, password, supplied: Vec::new() };
        if kept.password.is_none() && !settings.frontend.resets_default_user() {
            kept.password = dir.password();
            kept.supplied.extend(kept.password.as_ref().map(|_| "the password".to_owned()));
        }
        let may_be_copy = kept.stored.data_dir != dir.root().canonicalize().ok();
        kept.complete_archive(may_be_copy, args.archive.as_deref().filter(|text| !text.is_empty()))?;
        let Self { stored: Stored { options, settings: passed_on, .. }, supplied, .. } = &mut kept;
        if let Some(count) = args.frontends {
            options.insert("frontends".to_owned(), count.to_string());
        } else if let Some(count) = options.get("frontends").and_then(|text| frontend_count(text).ok()) {
            args.frontends = Some(count);
            supplied.extend((count > 1).then(|| format!("--frontends {count}")));
        }
        supplied.extend(args.tls.keep_in(options)?);
        settings.check_tls(&args.tls)?;
        settings.frontend.keep_in(passed_on);
        // Only the cluster knows whether CONFIG SET has made this limit one that evicts keys, and so must not be kept.
        passed_on.remove("maxmemory");
        // Without this setting, the holders of certificates would act as `default`, which may have more rights.
        if settings.frontend.certificate_user() != NameField::Off {
            passed_on.insert(CERTIFICATE_USER.to_owned(), settings.frontend.certificate_user().to_string());
        } else if args.tls.tls_auth_clients != Some(true) {
            passed_on.remove(CERTIFICATE_USER);
        }
        for (key, value) in passed_on.iter().filter(|(key, _)| !settings.frontend.states(key)) {
            ensure!(
                !(may_be_copy && key == "snapshot-dir"),
                "this cluster saves to {value}, but {MAY_BE_COPY}: start with `TERCET_SNAPSHOT_DIR={}`, or take that \
                 directory away with `TERCET_SNAPSHOT_DIR={OFF}`",
                quote(value)
            );
            settings.parts.set_value(key, value);
            supplied.push(format!("{key} = {}", quote(value)));
        }
        let is_off = |option: &str| options.get(option).is_some_and(|value| value == OFF);
        for (option, setting) in [
            ("archive", "archive"),
            ("tls", "tls-cert"),
            ("tls", "cluster-tls-cert"),
            ("tls-auth-clients", "tls-client-ca"),
        ] {
            if is_off(option) {
                settings.parts.set_value(setting, OFF);
            }
        }
        Ok(kept)
    }

    fn complete_archive(&mut self, may_be_copy: bool, given: Option<&str>) -> anyhow::Result<()> {
        let text = given.or(self.stored.options.get("archive").map(String::as_str));
        let Some(text) = text else { return Ok(()) };
        self.archive = (text != OFF).then(|| text.parse()).transpose()?;
        let text = self.archive.as_ref().map_or(OFF.to_owned(), Location::to_string);
        if let Some(archive) = self.archive.as_ref().filter(|_| given.is_none()) {
            let option = format!("--archive {}", quote(&text));
            let doubt = match archive {
                _ if may_be_copy => MAY_BE_COPY,
                Location::S3 { .. } => "its credentials are not kept",
                Location::Directory(path) if !path.is_dir() => "that directory is missing",
                Location::Directory(_) => "",
            };
            ensure!(
                doubt.is_empty(),
                "this cluster has the archive {text}, but {doubt}: start with `{option}`, or take the archive away \
                 with `--archive {OFF}`"
            );
            self.supplied.push(option);
        }
        self.stored.options.insert("archive".to_owned(), text);
        Ok(())
    }

    /// Stores the options and the password for the next start. The caller must hold the directory's lock.
    pub(super) fn save(&mut self, dir: &DataDir) -> anyhow::Result<()> {
        self.stored.data_dir = dir.root().canonicalize().ok();
        dir.write(FILE, &serde_json::to_vec_pretty(&self.stored)?, 0o600)?;
        earlier::remove_protections(dir);
        dir.set_password(self.password.as_deref())
    }

    /// Names the options that an earlier start has supplied, if there are any.
    pub(super) fn note(&self) -> Option<String> {
        (!self.supplied.is_empty())
            .then(|| format!("kept from an earlier start: {}", self.supplied.join(", ")))
    }
}

fn read(dir: &DataDir) -> anyhow::Result<Stored> {
    let path = dir.root().join(FILE);
    let stored = match std::fs::read(&path) {
        Ok(bytes) => serde_json::from_slice(&bytes).map_err(anyhow::Error::from),
        Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => {
            let (options, settings) = earlier::read_protections(dir);
            Ok(Stored { data_dir: None, options, settings })
        }
        Err(error) => Err(error.into()),
    };
    stored.with_context(|| format!("reading the kept settings in {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use clap::{Args, FromArgMatches};

    use super::*;
    use crate::settings::Environment;

    /// Simulates a start with these flags and variables. Returns its note or its refusal, and the parts' variables.
    fn start(dir: &DataDir, line: &str) -> (String, String) {
        let (variables, flags): (Vec<_>, Vec<_>) =
            line.split_whitespace().partition(|word| word.starts_with("TERCET_"));
        let command = UpArgs::augment_args(clap::Command::new("up"));
        let mut matches = command.try_get_matches_from([&["up"], &flags[..]].concat()).unwrap();
        let mut args = UpArgs::from_arg_matches_mut(&mut matches).unwrap();
        let variables = BTreeMap::from_iter(variables.iter().filter_map(|word| word.split_once('=')));
        let mut settings = args.read_settings(&variables).unwrap();
        let (password, _lock) = (args.password.read().unwrap(), dir.take(0o700).unwrap());
        let told = match Kept::complete(dir, &mut args, &mut settings, password) {
            Ok(mut kept) => kept.save(dir).map(|()| kept.note().unwrap_or_default()).unwrap(),
            Err(refusal) => refusal.to_string(),
        };
        let passed = settings
            .parts
            .names()
            .into_iter()
            .map(|name| format!("{}={}", &name["TERCET_".len()..], settings.parts.get(&name).unwrap()));
        (told.replace("kept from an earlier start: ", ""), Vec::from_iter(passed).join(" "))
    }

    fn directory() -> (tempfile::TempDir, DataDir) {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::at(&temp.path().join("data")).unwrap();
        (temp, dir)
    }

    #[test]
    fn each_option_is_kept_until_an_explicit_value_takes_it_away() {
        let (temp, dir) = directory();
        let archive = format!("--archive {}", temp.path().display());
        let all =
            format!("--password hunter2 {archive} --frontends 2 --tls-auth-clients TERCET_DATABASES=32");
        assert_eq!(start(&dir, &all).0, "");
        assert!(!std::fs::read_to_string(dir.root().join(FILE)).unwrap().contains("hunter2"));
        for _ in 0..2 {
            let note =
                format!("the password, {archive}, --frontends 2, --tls, --tls-auth-clients, databases = 32");
            assert_eq!(start(&dir, ""), (note, "DATABASES=32".to_owned()));
        }
        let line = "--archive off --frontends 1 --tls-auth-clients off TERCET_DATABASES=16";
        assert_eq!(start(&dir, line).0, "the password, --tls");
        assert_eq!(start(&dir, ""), ("the password, --tls".into(), "ARCHIVE=off TLS_CLIENT_CA=off".into()));
        start(&dir, "--tls-auth-clients");
        assert_eq!(start(&dir, "--tls off TERCET_RESET_DEFAULT_USER=yes").0, "");
        let all_off = "ARCHIVE=off CLUSTER_TLS_CERT=off TLS_CERT=off TLS_CLIENT_CA=off";
        assert_eq!(start(&dir, ""), (String::new(), all_off.to_owned()));
    }

    #[test]
    fn no_setting_of_eviction_is_supplied_again() {
        let (_temp, dir) = directory();
        for line in ["TERCET_MAXMEMORY=7", "TERCET_MAXMEMORY=7 TERCET_MAXMEMORY_POLICY=allkeys-lru"] {
            start(&dir, line);
            assert_eq!(start(&dir, ""), Default::default());
        }
    }

    #[test]
    fn logins_by_certificate_outlast_a_restart_with_or_without_their_setting() {
        let (_temp, dir) = directory();
        let (by_name, note) = ("TERCET_TLS_AUTH_CLIENTS_USER=CN", "--tls, --tls-auth-clients");
        assert!(start(&dir, by_name).0.contains("start with --tls-auth-clients"));
        for away in ["TERCET_TLS_AUTH_CLIENTS_USER=off", "--tls-auth-clients off", "--tls off"] {
            start(&dir, &format!("--tls-auth-clients {by_name}"));
            assert_eq!(start(&dir, &format!("{by_name} TERCET_TLS_MODE=require")).0, note);
            let refusal = start(&dir, &format!("--tls-auth-clients off {by_name}")).0;
            assert!(refusal.contains("start with --tls-auth-clients"), "{refusal}");
            let kept = (format!("{note}, tls-auth-clients-user = CN"), "TLS_AUTH_CLIENTS_USER=CN".to_owned());
            assert_eq!(start(&dir, ""), kept);
            assert!(!start(&dir, away).1.contains("=CN"), "{away}");
            assert_eq!(start(&dir, "--tls-auth-clients").1, "", "{away}");
        }
    }

    #[test]
    fn an_archive_that_may_be_wrong_or_out_of_reach_must_be_named() {
        let (_temp, dir) = directory();
        for archive in ["s3://bucket/kv", "/nonexistent/archive"] {
            start(&dir, &format!("--archive {archive}"));
            let refusal = start(&dir, "").0;
            assert!(
                refusal.contains(&format!("`--archive {archive}`")) && refusal.ends_with("`--archive off`")
            );
        }
    }

    #[test]
    fn a_directory_that_may_be_a_copy_writes_outside_itself_only_when_told() {
        for (key, option) in [("archive", "--archive "), ("snapshot-dir", "TERCET_SNAPSHOT_DIR=")] {
            let ((temp, moved), (_temp, of_0_7)) = (directory(), directory());
            let line = format!("{option}{}", temp.path().display());
            let original = DataDir::at(&temp.path().join("original")).unwrap();
            start(&original, &line);
            std::fs::rename(original.root(), moved.root()).unwrap();
            drop(of_0_7.take(0o700).unwrap());
            let record = serde_json::json!({ key: { "value": line } }).to_string();
            of_0_7.write("protections.json", record.as_bytes(), 0o600).unwrap();
            for dir in [moved, of_0_7] {
                let refusal = start(&dir, "").0;
                assert!(refusal.contains(MAY_BE_COPY) && refusal.contains(&line), "{refusal}");
                assert_eq!(start(&dir, &line).0, "");
                assert!(!start(&dir, "").0.contains(MAY_BE_COPY));
            }
        }
    }

    #[test]
    fn the_protections_of_release_0_7_are_kept() {
        let (_temp, dir) = directory();
        drop(dir.take(0o700).unwrap());
        dir.set_password(Some("hunter2")).unwrap();
        let record = r#"{"archive":{"value":"--archive /gone","lost_at":5},"frontends":{"value":"--frontends 2"},
            "password":{"value":"--password-file /p"},"databases":{"value":"TERCET_DATABASES=7"},
            "tls-cert":{"value":"--tls-cert '/a b' --tls-key '/it'\\''s'"},"tls-client-ca":{"value":"--tls-auth-clients"}}"#;
        dir.write("protections.json", record.as_bytes(), 0o600).unwrap();
        for _ in 0..2 {
            let (note, passed) = start(&dir, "");
            let options = r"the password, --frontends 2, --tls, --tls-auth-clients, --tls-cert '/a b', --tls-key '/it'\''s',";
            assert!(note.starts_with(options), "{note}");
            assert_eq!(passed, "DATABASES=7");
        }
    }
}
