//! Tells the user when a start of the local cluster lacks a protection that an earlier one had.
//!
//! The frontends notice that too, but only once they serve. The data directory has a record of its own, so that the
//! banner and `tercet doctor up` can name the options of `tercet up`.

use tercet_cli::datadir::DataDir;
use tercet_common::UnixMillis;
use tercet_config::Config;
use tercet_coordinator::health::protections::{Loss, Protections};

use super::args::UpArgs;
use super::welcome::quote;
use crate::settings::variable;

const FILE: &str = "protections.json";

/// Returns the record as it will be after a start with these options. Each value in it is the text that the user must
/// add to get the protection. Call this before the password file of the last run is replaced.
pub(super) fn after_start(
    dir: &DataDir,
    args: &UpArgs,
    frontend: &Config,
    has_password: bool,
) -> Protections {
    let now = UnixMillis::now();
    let earlier = match std::fs::read(dir.root().join(FILE)) {
        Ok(stored) => Protections::decode(&stored),
        Err(_) if crate::earlier::had_password(dir) => {
            Protections::default().after_start(&[("password", Some(password_option(None)))], now)
        }
        Err(_) => Protections::default(),
    };
    earlier.after_start(&present(args, frontend, has_password), now)
}

pub(super) fn save(dir: &DataDir, record: &Protections) -> anyhow::Result<()> {
    dir.write(FILE, &record.encode(), 0o600)
}

/// Returns a sentence for each lost protection. A password that is stored in the cluster makes up for a lost one.
pub(super) fn warnings(record: &Protections, has_stored_password: bool) -> Vec<String> {
    let losses =
        record.losses(UnixMillis::now()).filter(|loss| loss.setting != "password" || !has_stored_password);
    let warning = |loss: Loss<'_>| {
        let option = loss.value.unwrap_or(loss.setting);
        format!("{}, unlike in an earlier run. To bring that back, start with {option}", loss.consequence())
    };
    losses.map(warning).collect()
}

fn present(args: &UpArgs, frontend: &Config, has_password: bool) -> Vec<(&'static str, Option<String>)> {
    let mut all = args.tls.protections();
    all.extend(has_password.then(|| ("password", password_option(args.password.password_file.as_deref()))));
    let archive = args.archive.as_deref().and_then(|text| text.parse::<tercet_archive::Location>().ok());
    all.extend(archive.map(|place| ("archive", format!("--archive {}", quote(&place.to_string())))));
    all.extend((args.frontends > 1).then(|| ("frontends", format!("--frontends {}", args.frontends))));
    for (setting, value) in frontend.protections() {
        // The options above decide on the settings without a value.
        all.extend(value.map(|value| (setting, format!("{}={}", variable(setting), quote(&value)))));
    }
    all.into_iter().map(|(setting, option)| (setting, Some(option))).collect()
}

fn password_option(file: Option<&std::path::Path>) -> String {
    match file.and_then(|file| std::path::absolute(file).ok()) {
        Some(file) => format!("--password-file {}", quote(&file.display().to_string())),
        None => "TERCET_PASSWORD or --password-file".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, FromArgMatches};

    use super::*;

    /// Simulates a start with these flags and this `maxmemory`, and returns the options that its warnings name.
    fn start(dir: &DataDir, flags: &str, dataset_bytes_max: usize) -> Vec<String> {
        let line = ["up"].into_iter().chain(flags.split_whitespace());
        let mut matches = UpArgs::augment_args(clap::Command::new("up")).try_get_matches_from(line).unwrap();
        let args = UpArgs::from_arg_matches_mut(&mut matches).unwrap();
        let config = Config { dataset_bytes_max, ..Config::new(Vec::new()) };
        let record = after_start(dir, &args, &config, flags.contains("--password"));
        save(dir, &record).unwrap();
        warnings(&record, false)
            .iter()
            .map(|text| text.split_once("start with ").unwrap().1.to_owned())
            .collect()
    }

    #[test]
    fn each_lost_protection_is_named_with_its_option_and_no_secret_is_stored() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::at(temp.path()).unwrap();
        let all = "--password hunter2 --archive /a --tls-auth-clients --frontends 2";
        assert_eq!(start(&dir, all, 7), [""; 0]);
        assert!(!std::fs::read_to_string(temp.path().join(FILE)).unwrap().contains("hunter2"));
        let expected = [
            "--archive /a",
            "--frontends 2",
            "TERCET_MAXMEMORY=7",
            "TERCET_PASSWORD or --password-file",
            "--tls",
            "--tls-auth-clients",
        ];
        assert_eq!(start(&dir, "", 0), expected);
        assert_eq!(start(&dir, "", 0), expected, "a second start is warned too");
        assert_eq!(
            start(&dir, "--password-file /p --archive /b --tls --frontends 3", 9),
            ["--tls-auth-clients"]
        );
        assert_eq!(start(&dir, "--archive /b --tls-auth-clients --frontends 3", 9), ["--password-file /p"]);
    }

    #[test]
    fn the_password_of_a_release_without_a_record_is_missed_unless_one_is_stored() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::at(temp.path()).unwrap();
        let _lock = dir.take(0o700).unwrap();
        dir.set_password(Some("hunter2")).unwrap();
        assert_eq!(start(&dir, "", 0), ["TERCET_PASSWORD or --password-file"]);
        let record = Protections::decode(&std::fs::read(temp.path().join(FILE)).unwrap());
        assert_eq!(warnings(&record, true), [""; 0]);
    }
}
