//! `--default-user`: gives the cluster the source's user `default` before the first key, so that the data is never open.

use anyhow::Context;
use redis::cmd;
use tercet_users::DEFAULT_USER;

use crate::client::{Client, Refusal, unless_refused};
use crate::protection::Side;

pub(crate) const STAND_IN_PREFIX: &str = "tercet-loader-";

/// The user as whom a command goes on once `default` has changed under it. Only this process knows its password, and it
/// is deleted when this is dropped.
pub(crate) struct StandIn {
    name: String,
    client: Client,
}

impl Drop for StandIn {
    fn drop(&mut self) {
        if let Err(error) = self.client.call::<()>(cmd("ACL").arg("DELUSER").arg(&self.name)) {
            eprintln!("the temporary user {} may be left; delete it with ACL DELUSER: {error:#}", self.name);
        }
    }
}

/// Copies the users of `source`, and `default` as the last, since it may be off. If `cluster` is logged in as
/// `default`, it logs in as the returned stand-in from here on.
pub(crate) fn copy(source: &Side, cluster: &mut Client) -> anyhow::Result<Option<StandIn>> {
    let ours = Side::of(cluster)?;
    let rules = source.default_for(&ours)?;
    let own: Vec<u8> = cluster.call(cmd("ACL").arg("WHOAMI")).context("--default-user")?;
    let mut stand_in = None;
    if own == DEFAULT_USER {
        let name = format!("{STAND_IN_PREFIX}{:08x}", rand::random::<u32>());
        let password = format!("{:032x}", rand::random::<u128>());
        let rules = ("on", format!(">{password}"), "~*", "&*", "+@all");
        cluster.call::<()>(cmd("ACL").arg("SETUSER").arg(&name).arg(rules)).context("--default-user")?;
        *cluster = cluster.logged_in_as(&name, &password);
        stand_in = Some(StandIn { name, client: cluster.another() });
    }
    // The loader copies these users once more at its end, and names those that are refused.
    for user in source.users.iter().flatten().filter(|user| !user.is_default() && user.name != own) {
        if let Ok(rules) = &user.rules {
            unless_refused(cluster.call::<()>(&rules.command(&user.name)), Refusal::is_permanent)?;
        }
    }
    cluster.call::<()>(&rules.command(DEFAULT_USER)).context("copying the user `default`")?;
    eprintln!(
        "the user `default` is copied; from now on, give Tercet's commands a login with --user and TERCET_PASSWORD"
    );
    Ok(stand_in)
}
