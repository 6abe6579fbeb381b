//! Finds what protects the data at a source and would not in the cluster: a password, rules, TLS. An import or a restore
//! refuses before it copies a key, unless it is allowed to go on.

use std::collections::HashMap;

use anyhow::{Context, bail, ensure};
use redis::{Value, cmd};
use tercet_users::User;

use crate::client::{Client, info_fields, retry};
use crate::users::{self, Listed, Rules};

/// The commands that operators take away with `rename-command`, and that every version of Redis has.
const OFTEN_DISABLED: [&str; 9] =
    ["bgsave", "config", "eval", "flushall", "flushdb", "keys", "monitor", "save", "script"];
const NAMES_SHOWN_MAX: usize = 10;
const GIVE_PASSWORD: &str =
    "give the cluster a password (`tercet up --password-file FILE`, or the setting `password`)";

/// Which of the source's users a command copies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Copying {
    #[default]
    NoUsers,
    /// All but `default` and the user who is loading.
    Users,
    UsersAndDefault,
}

/// Something that the source has, and the cluster will lack. The text says how to bring it back.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// A protection without which more people reach the data, or can do more with it.
    Protection(String),
    /// Anything else, which is worth a warning.
    Other(String),
}

impl Loss {
    pub(crate) fn into_text(self) -> String {
        let (Self::Protection(text) | Self::Other(text)) = self;
        text
    }
}

/// Fails if a protection is among the losses, unless that is allowed.
pub(crate) fn check(losses: &[Loss], allow_unprotected: bool) -> anyhow::Result<()> {
    let lines = String::from_iter(losses.iter().filter_map(|loss| match loss {
        Loss::Protection(text) => Some(format!("\n- {text}")),
        Loss::Other(_) => None,
    }));
    ensure!(
        lines.is_empty() || allow_unprotected,
        "the cluster would protect the data less than its source, which only --allow-unprotected accepts:{lines}"
    );
    Ok(())
}

/// Does [`check`], and then prints and returns a warning for each loss.
pub(crate) fn accept(losses: Vec<Loss>, allow_unprotected: bool) -> anyhow::Result<Vec<String>> {
    check(&losses, allow_unprotected)?;
    let warnings = Vec::from_iter(losses.into_iter().map(Loss::into_text));
    warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(warnings)
}

/// What is known about the protection of a source or of the cluster.
#[derive(Default)]
pub(crate) struct Side {
    needs_login: bool,
    /// `None` if the server does not list its users.
    pub(crate) users: Option<Vec<Listed>>,
    /// The user who is logged in, if the server tells.
    own: Option<Vec<u8>>,
    has_tls: bool,
    has_client_certificate: bool,
    /// Whether the server listens on no TCP port, so that the permissions of its socket guard it.
    has_only_socket: bool,
    /// Those of [`OFTEN_DISABLED`] that the server lacks.
    disabled: Vec<&'static str>,
}

impl Side {
    pub(crate) fn of(server: &mut Client) -> anyhow::Result<Self> {
        let address = server.address().to_owned();
        retry(&address, || Self::ask(server))
    }

    /// Asks a server, without retries. What it refuses to tell counts as absent.
    pub(crate) fn ask(server: &mut Client) -> anyhow::Result<Self> {
        let users = users::ask(server)?;
        let info = info_fields(&server.ask::<String>(cmd("INFO").arg("server"))?.unwrap_or_default());
        let settings = server.ask::<HashMap<String, String>>(cmd("CONFIG").arg("GET").arg("tls-port"))?;
        let has_tls_port = settings.unwrap_or_default().get("tls-port").is_some_and(|port| port != "0");
        let rows = server.ask::<Vec<Value>>(cmd("COMMAND").arg("INFO").arg(&OFTEN_DISABLED[..]))?;
        let rows = rows.filter(|rows| rows.len() == OFTEN_DISABLED.len()).unwrap_or_default();
        let (tls, is_socket) = (server.server().tls.clone(), server.server().is_socket);
        Ok(Self {
            needs_login: server.needs_login()?,
            users,
            own: server.ask(cmd("ACL").arg("WHOAMI"))?,
            has_tls: tls.is_some() || has_tls_port,
            has_client_certificate: tls.is_some_and(|tls| tls.files().identity.is_some()),
            has_only_socket: is_socket
                && !has_tls_port
                && info.get("tcp_port").is_some_and(|port| port == "0"),
            disabled: OFTEN_DISABLED
                .into_iter()
                .zip(rows)
                .filter(|it| it.1 == Value::Nil)
                .map(|it| it.0)
                .collect(),
        })
    }

    /// The side of a backup or an archive, of which only the users are known.
    pub(crate) fn of_users(users: Vec<Listed>) -> Self {
        let side = Self { users: Some(users), ..Self::default() };
        Self { needs_login: side.default_user().is_some_and(|user| !user.admits(None)), ..side }
    }

    /// Returns a note if this cluster lets anybody in, for a restore from an archive. Up to release 0.7, an archive
    /// cannot tell whether its cluster had the setting `password`.
    pub(crate) fn note_for_archive(&self) -> Option<String> {
        let note = "this cluster lets anybody in, and an archive of release 0.7 or before does not say whether its \
                    source did. If it had a password";
        (!self.needs_login).then(|| format!("{note}, {GIVE_PASSWORD}"))
    }

    pub(crate) fn listed(&self, name: &[u8]) -> Option<&Listed> {
        self.users.iter().flatten().find(|user| user.name == name)
    }

    fn listed_default(&self) -> Option<&Listed> {
        self.users.iter().flatten().find(|user| user.is_default())
    }

    fn default_user(&self) -> Option<&User> {
        self.listed_default()?.user()
    }

    pub(crate) fn is_own(&self, user: &Listed) -> bool {
        self.own.as_ref() == Some(&user.name)
    }

    /// Whether the user who is logged in is known to have all rights.
    pub(crate) fn allows_everything(&self) -> bool {
        self.own.as_ref().and_then(|own| self.listed(own)?.user()).is_some_and(User::is_unrestricted)
    }

    /// The rules of this source's `default`, for `--default-user`. Fails if they would open the cluster further.
    pub(crate) fn default_for(&self, cluster: &Self) -> anyhow::Result<&Rules> {
        let listed = self.listed_default().context("--default-user: the source does not list its users")?;
        let rules = match &listed.rules {
            Ok(rules) => rules,
            Err(reason) => bail!("--default-user: the source's `default` cannot be copied: {reason}"),
        };
        ensure!(
            !cluster.needs_login || !rules.user.admits(None),
            "--default-user would let anybody into the cluster, because the source's `default` has no password"
        );
        let may_do_all = |user: &User| user.is_enabled() && user.is_unrestricted();
        ensure!(
            !may_do_all(&rules.user) || cluster.default_user().is_none_or(may_do_all),
            "--default-user would lift the restrictions of the cluster's `default`"
        );
        Ok(rules)
    }

    /// Returns what this source has and the cluster will lack. `option` is how the command is told to copy `default`,
    /// if it can.
    pub(crate) fn losses(&self, cluster: &Self, copying: Copying, option: Option<&str>) -> Vec<Loss> {
        let mut losses = Vec::new();
        if copying != Copying::UsersAndDefault {
            let option = option.filter(|_| self.default_for(cluster).is_ok());
            let option = option.map_or_default(|option| format!("add {option}, or "));
            losses.extend(self.loss_of_default(cluster, &option));
        }
        // If the source needs a login too, that has been dealt with above.
        if self.has_only_socket && !self.needs_login && !cluster.needs_login {
            losses.push(Loss::Protection(format!(
                "only those who may open its socket reach the source, but the cluster's port lets anybody in: {GIVE_PASSWORD}"
            )));
        }
        if self.has_tls && !cluster.has_tls {
            losses.push(Loss::Protection(
                "the source has TLS, but the cluster is reached without: turn it on with `tercet up --tls`, or the \
                 settings `tls-cert` and `tls-key`"
                    .to_owned(),
            ));
        }
        if self.has_client_certificate && !cluster.has_client_certificate {
            losses.push(Loss::Protection(
                "the source is shown a client certificate, but the cluster needs none: require one with the setting \
                 `tls-client-ca`"
                    .to_owned(),
            ));
        }
        let adds_users =
            copying != Copying::NoUsers && self.users.iter().flatten().any(|user| !user.is_default());
        if !self.disabled.is_empty()
            && (adds_users || cluster.default_user().is_none_or(User::is_unrestricted))
        {
            // Hosted servers disable these commands for their own sake, so this is no reason to refuse.
            losses.push(Loss::Other(format!(
                "the source has renamed or disabled {}, which the cluster runs: forbid that to each user, as in \
                 `ACL SETUSER default -{}`",
                self.disabled.join(", ").to_uppercase(),
                self.disabled.join(" -")
            )));
        }
        losses.extend(self.losses_of_users(cluster, copying).into_iter().map(Loss::Other));
        losses
    }

    fn loss_of_default(&self, cluster: &Self, option: &str) -> Option<Loss> {
        let (theirs, ours) = (self.default_user(), cluster.default_user());
        let is_off = |user: Option<&User>| user.is_some_and(|user| !user.is_enabled());
        if self.needs_login && !cluster.needs_login {
            let state = if is_off(theirs) { "is off" } else { "needs a login" };
            return Some(Loss::Protection(format!(
                "the source's user `default` {state}, but the cluster's lets anybody in: {option}{GIVE_PASSWORD}"
            )));
        }
        // Rules that cannot be copied are restrictions too.
        let is_narrower = theirs.is_none_or(|theirs| {
            !theirs.is_unrestricted() && ours.is_none_or(|ours| !ours.has_rules_of(theirs))
        });
        // If the cluster's `default` has restrictions of its own, an operator has chosen them.
        let loss = if ours.is_some_and(User::is_unrestricted) { Loss::Protection } else { Loss::Other };
        (self.listed_default().is_some() && is_narrower && !is_off(theirs) && !is_off(ours)).then(|| {
            loss(format!(
                "the source's user `default` has restrictions that are not copied: {option}set them with \
                 `ACL SETUSER default`"
            ))
        })
    }

    fn losses_of_users(&self, cluster: &Self, copying: Copying) -> Vec<String> {
        let others = self.users.iter().flatten().filter(|user| !user.is_default());
        let differs =
            |user: &&Listed| cluster.listed(&user.name).is_none_or(|ours| ours.user() != user.user());
        if copying == Copying::NoUsers {
            let names =
                Vec::from_iter(others.filter(differs).map(|user| user.name.escape_ascii().to_string()));
            let more = if names.len() > NAMES_SHOWN_MAX { " and more" } else { "" };
            let shown = names[..names.len().min(NAMES_SHOWN_MAX)].join(", ");
            let loss = format!("the source's users are not copied ({shown}{more}): import with --users");
            return Vec::from_iter((!names.is_empty()).then_some(loss));
        }
        if self.users.is_none() {
            return vec![
                "the source does not list its users, so none is copied: create them with ACL SETUSER".into(),
            ];
        }
        let loss = |user: &Listed| match &user.rules {
            _ if cluster.is_own(user) => differs(&user).then(|| {
                format!(
                    "{} keeps its own password and rules, because it is loading: name another with --user",
                    user.label()
                )
            }),
            Ok(Rules { left_out, .. }) if !left_out.is_empty() => Some(format!(
                "{} is copied without the rules {}, because Tercet does not know these names",
                user.label(),
                left_out.join(" ")
            )),
            _ => None,
        };
        others.filter_map(loss).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::users::Dialect;

    const OPEN: &str = "user default on nopass ~* &* +@all";
    const CLOSED: &str = "user default on >secret ~* &* +@all";
    const READER: &str = "user default on >secret ~* +@read";

    fn side(lines: &str) -> Side {
        Side::of_users(Dialect::default().read(lines.split(';').map(str::as_bytes)))
    }

    /// Checks that there is one warning for each of the `expected` texts, and no other.
    fn assert_losses(source: &Side, cluster: &Side, copying: Copying, expected: &[&str]) {
        let losses = source.losses(cluster, copying, Some("--default-user"));
        let losses = Vec::from_iter(losses.into_iter().map(Loss::into_text));
        let are_expected = losses.iter().zip(expected).all(|(loss, text)| loss.contains(text));
        assert!(are_expected && losses.len() == expected.len(), "{expected:?}: {losses:#?}");
    }

    #[test]
    fn what_the_default_user_loses_is_named_with_the_way_back() {
        for (source, cluster, expected) in [
            (
                "user default off",
                OPEN,
                &["is off, but the cluster's lets anybody in: add --default-user"][..],
            ),
            (CLOSED, OPEN, &["needs a login"]),
            (READER, CLOSED, &["restrictions that are not copied: add"]),
            ("user default on nopass ~* &* +@all -keys", CLOSED, &["not copied: set them"]),
            ("user default on nopass db=0 ~* &* +@all", OPEN, &["not copied: add"]),
            ("user default on nopass ~* &* +@all -vadd", OPEN, &[]),
            (READER, READER, &[]),
            (READER, "user default off", &[]),
            (CLOSED, CLOSED, &[]),
            (OPEN, CLOSED, &[]),
        ] {
            assert_losses(&side(source), &side(cluster), Copying::Users, expected);
        }
        assert_losses(&side(READER), &side(OPEN), Copying::UsersAndDefault, &[]);
    }

    #[test]
    fn only_a_loss_that_gives_somebody_more_access_stops_a_copy() {
        for (source, cluster, is_refused) in [
            (side(CLOSED), side(OPEN), true),
            (side("user default off"), side(OPEN), true),
            (side(READER), side(CLOSED), true),
            (Side { has_only_socket: true, ..side(OPEN) }, side(OPEN), true),
            (Side { has_tls: true, ..side(CLOSED) }, side(CLOSED), true),
            (Side { has_client_certificate: true, ..side(OPEN) }, side(OPEN), true),
            (side(READER), side("user default on >secret ~* +get"), false),
            (Side { disabled: vec!["config"], ..side(CLOSED) }, side(CLOSED), false),
            (side(&format!("{OPEN}; user app on")), side(OPEN), false),
        ] {
            let losses = source.losses(&cluster, Copying::NoUsers, None);
            assert_eq!((losses.len(), check(&losses, false).is_err()), (1, is_refused), "{losses:?}");
            assert_eq!(accept(losses, true).unwrap().len(), 1);
        }
    }

    #[test]
    fn a_restore_from_an_archive_into_an_open_cluster_names_the_option_for_a_password() {
        assert!(side(OPEN).note_for_archive().is_some_and(|note| note.contains("--password-file")));
        assert_eq!(side(CLOSED).note_for_archive(), None);
    }

    #[test]
    fn the_default_user_is_never_copied_to_open_a_cluster() {
        for (source, cluster, is_copied) in [
            (CLOSED, OPEN, true),
            (READER, CLOSED, true),
            (OPEN, CLOSED, false),
            (CLOSED, READER, false),
            (CLOSED, "user default off ~* &* +@all", false),
            ("user app on", OPEN, false),
        ] {
            assert_eq!(side(source).default_for(&side(cluster)).is_ok(), is_copied, "{source} to {cluster}");
        }
    }

    #[test]
    fn protections_beside_users_are_named_unless_the_cluster_has_them_too() {
        let with_tls = |lines| Side { has_tls: true, has_client_certificate: true, ..side(lines) };
        assert_losses(&with_tls(OPEN), &side(OPEN), Copying::Users, &["tercet up --tls", "tls-client-ca"]);
        assert_losses(&with_tls(OPEN), &with_tls(OPEN), Copying::Users, &[]);
        let source = Side { has_only_socket: true, disabled: vec!["flushall", "keys"], ..side(OPEN) };
        assert_losses(&source, &side(OPEN), Copying::Users, &["socket", "default -flushall -keys"]);
        assert_losses(&source, &side(READER), Copying::Users, &[]);
    }

    #[test]
    fn users_that_do_not_arrive_as_they_are_are_named() {
        let source = side("user admin on +get; user app on +@all -new; user same on");
        let cluster = Side { own: Some("admin".into()), ..side("user admin on +@all; user same on") };
        assert_losses(&source, &cluster, Copying::NoUsers, &["(admin, app): import with --users"]);
        assert_losses(&source, &cluster, Copying::Users, &["user admin keeps", "without the rules -new"]);
        assert_losses(&Side::default(), &cluster, Copying::Users, &["does not list its users"]);
    }
}
