//! The facts that `tercet doctor` needs to know about a local cluster.

use std::path::PathBuf;

use nix::sys::statvfs::statvfs;
use tercet_cli::datadir::{DataDir, WORKERS_DEFAULT};
use tercet_common::WorkerId;
use tercet_worker::Config;

use super::access::{Access, Login};
use super::account::Account;
use super::kept::Kept;
use super::ports::{Listeners, Ports};
use super::postgres::server::Server;
use super::postgres::{find, upgrade};
use crate::findings::{Report, machine};
use crate::settings::ProcessEnvironment;
use crate::settings::up::UpArgs;

/// Checks whether `tercet up` could start, without creating anything. Completes `args` from their file.
pub(crate) fn check(report: &mut Report, args: &mut UpArgs) -> anyhow::Result<()> {
    check_settings(report, args);
    match Ports::default().for_frontends(Listeners::of(args), args.frontend_count()) {
        Ok(all) => all
            .into_iter()
            .flat_map(Listeners::by_flag)
            .for_each(|(_, address)| report.ok("port", format!("{address} is free"))),
        Err(error) => report.problem("port", error, ""),
    }
    let dir = data_dir(args)?;
    let existing = dir.root().ancestors().find(|path| path.exists()).unwrap_or(dir.root());
    let usable = || {
        anyhow::ensure!(dir.running().is_none(), "a cluster runs there already");
        dir.check_that_it_is_ours()?;
        nix::unistd::access(existing, nix::unistd::AccessFlags::W_OK)?;
        // `tercet up` sets the mode of the data directory itself.
        let passage = existing.parent().filter(|_| existing == dir.root()).unwrap_or(existing);
        Account::choose(&dir.databases())?.check_passage(passage)?;
        let manifest = dir.manifest()?;
        dir.agree_on_workers(manifest.as_ref(), args.workers)?;
        Ok(manifest)
    };
    let manifest = usable();
    match &manifest {
        Ok(_) => report.ok("data", format!("{} can be used", dir.root().display())),
        Err(error) => {
            report.problem("data", format!("{}: {error:#}", dir.root().display()), "use another --data-dir")
        }
    }
    let disk = statvfs(existing)?;
    let free = u128::from(disk.blocks_available()) * u128::from(disk.fragment_size());
    machine::disk(report, "data", free.try_into().unwrap_or(u64::MAX));
    let major = manifest.ok().flatten().map(|manifest| manifest.postgres_major);
    match find::find(args.postgres_bin.as_deref(), &dir.programs(), major) {
        Ok(found) => {
            report.ok("PostgreSQL", format!("{} in {}", found.version, found.bin.display()));
            if let Some(offer) = major.and_then(|major| upgrade::offer(&dir, major)) {
                report.warning("PostgreSQL", offer, "");
            }
        }
        Err(error) if args.postgres_bin.is_some() => {
            report.problem("PostgreSQL", error, "check --postgres-bin")
        }
        Err(error @ find::NotFound::Broken { .. }) => report.problem("PostgreSQL", error, ""),
        Err(error) => report.warning("PostgreSQL", error, "install it, or let `tercet up` download it"),
    }
    Ok(())
}

fn data_dir(args: &UpArgs) -> anyhow::Result<DataDir> {
    match args.ephemeral {
        true => DataDir::at(&std::env::temp_dir().join(format!("tercet-{}", std::process::id()))),
        false => DataDir::locate(args.place.data_dir.as_deref()),
    }
}

/// Reports on the settings, including those that the data directory keeps.
fn check_settings(report: &mut Report, args: &mut UpArgs) {
    let mut read = || {
        let mut settings = args.read_settings(&ProcessEnvironment)?;
        let (dir, password) = (data_dir(args)?, args.password.read()?);
        let kept = Kept::complete(&dir, args, &mut settings, password)?;
        args.tls.check()?;
        anyhow::Ok((settings, kept))
    };
    let (settings, kept) = match read() {
        Ok(read) => read,
        Err(error) => return report.settings(Some(error)),
    };
    report.settings(None);
    if let Some(note) = kept.note() {
        report.ok("settings", note);
    }
    let plans = settings.plans(args.frontend_count().into(), args.workers.unwrap_or(WORKERS_DEFAULT).into());
    for (role, plan) in ["frontend", "worker"].into_iter().zip(plans) {
        machine::memory(report, role, plan.as_ref());
    }
    if kept.password.is_none() {
        let (Listeners { resp, rest, .. }, protected_mode) =
            (Listeners::of(args), settings.frontend.is_in_protected_mode());
        for refusal in (Access { resp, rest, login: Login::None, protected_mode }).refusals() {
            report.warning("access", refusal, "ignore this if a password is stored in the cluster");
        }
    }
}

/// Returns a configuration for each worker of the running local cluster, with which its database can be reached. The
/// list is empty if no cluster runs.
pub(crate) fn workers(dir: &DataDir) -> Vec<Config> {
    let (Some(running), Ok(Some(manifest))) = (dir.running(), dir.manifest()) else { return Vec::new() };
    let config = |id: &String| {
        let config =
            Config::new(WorkerId::new(id).ok()?, Server::new(dir, &running.run_dir, id).connection());
        Some(Config { cluster_id: manifest.cluster_id.clone(), ..config })
    };
    manifest.workers.iter().filter_map(config).collect()
}

/// The certificates of a running local cluster.
pub(crate) fn certificates(dir: &DataDir) -> Vec<PathBuf> {
    let Some(files) = dir.running().and_then(|running| running.tls) else { return Vec::new() };
    let issued = dir.tls().read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let issued = issued.filter(|path| path.extension().is_some_and(|extension| extension == "crt"));
    Vec::from_iter(issued.chain(files.ca).collect::<std::collections::BTreeSet<_>>())
}
