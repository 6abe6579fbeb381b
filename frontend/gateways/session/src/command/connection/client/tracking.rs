//! CLIENT TRACKING, CACHING, GETREDIR, TRACKINGINFO.

use std::sync::Arc;

use bytes::Bytes;
use tercet_commands::{Args, CommandError, Keys, Property, Reply, Syntax, Tips, quoted};
use tercet_messaging::inbox::Inbox;
use tercet_messaging::tracking::{Mode, Prefixes, Tracker};
use tercet_runner::Pending;

use super::super::ROW;
use crate::clients::Clients;
use crate::command::{Handler, SessionContext, Spec};
use crate::description::redirect_id;

/// The maximum total size, in bytes, of the prefixes that one client tracks.
const PREFIXES_BYTES_MAX: usize = 1024 * 1024;

pub(super) static TRACKING: Spec = Spec {
    name: "tracking",
    arity: -3,
    syntax: Syntax("<ON | OFF> [REDIRECT client-id] [BCAST | OPTIN | OPTOUT] [PREFIX prefix ...] [NOLOOP]"),
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::ChangesTracking, Property::OpenToDiscovery],
    summary: "Turns invalidation messages for a client-side cache on or off.",
    since: "6.0.0",
    notes: "May invalidate more than Redis would: see [client-side caching](messaging.md#client-side-caching).",
    run: Some(Handler::Session(tracking)),
    ..ROW
};

pub(super) static CACHING: Spec = Spec {
    name: "caching",
    arity: 3,
    syntax: Syntax("<YES | NO>"),
    keys: Keys::NONE,
    tips: Tips::None,
    properties: &[Property::ChangesTracking],
    summary: "Says whether the keys of the next command are tracked.",
    since: "6.0.0",
    run: Some(Handler::Session(caching)),
    ..ROW
};

pub(super) static GETREDIR: Spec = Spec {
    name: "getredir",
    arity: 2,
    syntax: Syntax::NONE,
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Returns the ID of the client that receives this connection's invalidations.",
    since: "6.0.0",
    run: Some(Handler::Session(get_redirect)),
    ..ROW
};

pub(super) static TRACKINGINFO: Spec = Spec {
    name: "trackinginfo",
    arity: 2,
    syntax: Syntax::NONE,
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "Returns the tracking options of the connection.",
    since: "6.2.0",
    run: Some(Handler::Session(info)),
    ..ROW
};

#[derive(Default)]
struct Options {
    redirect: Option<Arc<Inbox>>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
    prefixes: Vec<Bytes>,
}

impl Options {
    fn parse(args: &mut Args, clients: &Clients) -> Result<Self, CommandError> {
        let mut options = Self::default();
        while let Ok(word) = args.next_bytes() {
            match &word.to_ascii_lowercase()[..] {
                b"bcast" => options.broadcast = true,
                b"optin" => options.opt_in = true,
                b"optout" => options.opt_out = true,
                b"noloop" => options.no_loop = true,
                b"prefix" if !args.is_empty() => options.prefixes.push(args.next_bytes()?),
                b"redirect" if !args.is_empty() => {
                    if options.redirect.is_some() {
                        return refuse("A client can only redirect to a single other client");
                    }
                    let Some(target) = clients.get(args.next_i64()?.cast_unsigned()) else {
                        return refuse("The client ID you want redirect to does not exist");
                    };
                    options.redirect = Some(target.inbox.clone());
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }

    fn mode(&self, old: Option<Mode>) -> Result<Mode, CommandError> {
        let cannot_switch = |what| {
            refuse(&format!(
                "You can't switch {what} before disabling tracking for this client, and then re-enabling \
                 it with a different mode."
            ))
        };
        if !self.broadcast && !self.prefixes.is_empty() {
            return refuse("PREFIX option requires BCAST mode to be enabled");
        }
        if old.is_some_and(|old| (old == Mode::Broadcast) != self.broadcast) {
            return cannot_switch("BCAST mode on/off");
        }
        match (self.opt_in, self.opt_out, old) {
            (false, false, _) => Ok(if self.broadcast { Mode::Broadcast } else { Mode::Default }),
            _ if self.broadcast => refuse("OPTIN and OPTOUT are not compatible with BCAST"),
            (true, true, _) => refuse("You can't use both OPTIN and OPTOUT"),
            (true, _, Some(Mode::OptOut)) | (_, true, Some(Mode::OptIn)) => {
                cannot_switch("OPTIN/OPTOUT mode")
            }
            (true, false, _) => Ok(Mode::OptIn),
            (false, true, _) => Ok(Mode::OptOut),
        }
    }

    /// Returns the prefixes that the client tracks already, given in `all`, together with those of these
    /// options.
    fn prefixes(&self, mut all: Prefixes) -> Result<Prefixes, CommandError> {
        let mut new = &self.prefixes[..];
        let everything = [Bytes::new()];
        if self.broadcast && new.is_empty() {
            (all, new) = (Prefixes::default(), &everything);
        }
        if all.iter().chain(new).map(Bytes::len).sum::<usize>() > PREFIXES_BYTES_MAX {
            return refuse(&format!("the prefixes of a client may have at most {PREFIXES_BYTES_MAX} bytes"));
        }
        for (at, prefix) in new.iter().enumerate() {
            let Err(other) = all.insert(prefix) else { continue };
            let (first, which, second) = match new[..at].contains(&other) {
                true => (quoted(&other), "another provided", quoted(prefix)),
                false => (quoted(prefix), "an existing", quoted(&other)),
            };
            return refuse(&format!(
                "Prefix '{first}' overlaps with {which} prefix '{second}'. Prefixes for a single client \
                 must not overlap."
            ));
        }
        Ok(all)
    }
}

fn refuse<T>(reason: &str) -> Result<T, CommandError> {
    Err(CommandError::text(format!("ERR {reason}")))
}

fn own_tracker(context: &SessionContext<'_>) -> Option<Arc<Tracker>> {
    context.coordinator.hub().tracking().tracker(context.session.client.id)
}

fn tracking(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    // rueidis turns tracking on at its sentinels too, and gives up after an error. A client without a login reads
    // no key, and must not learn the names of those that change.
    if !context.session.authenticated {
        return Ok(Pending::Ready(Reply::OK));
    }
    let switch = args.next_bytes()?;
    let options = Options::parse(&mut args, &context.gateway.clients)?;
    let (tracking, inbox) = (context.coordinator.hub().tracking(), context.session.client.inbox.clone());
    if switch.eq_ignore_ascii_case(b"on") {
        let mode = options.mode(context.session.tracking)?;
        let prefixes = options.prefixes(own_tracker(context).map_or_default(|old| old.prefixes.clone()))?;
        tracking.start(Tracker {
            inbox,
            redirect: options.redirect,
            mode,
            no_loop: options.no_loop,
            prefixes,
        });
        context.session.tracking = Some(mode);
    } else if switch.eq_ignore_ascii_case(b"off") {
        tracking.stop(inbox.id);
        (context.session.tracking, context.session.caching) = (None, false);
    } else {
        return Err(CommandError::SYNTAX);
    }
    Ok(Pending::Ready(Reply::OK))
}

fn caching(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let Some(mode) = context.session.tracking else {
        return refuse(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT \
             mode enabled",
        );
    };
    match (&args.next_bytes()?.to_ascii_lowercase()[..], mode) {
        (b"yes", Mode::OptIn) | (b"no", Mode::OptOut) => {
            context.session.caching = true;
            Ok(Pending::Ready(Reply::OK))
        }
        (b"yes", _) => refuse("CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."),
        (b"no", _) => refuse("CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        _ => Err(CommandError::SYNTAX),
    }
}

fn get_redirect(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    Ok(Pending::Ready(Reply::Integer(redirect_id(own_tracker(context).as_deref()))))
}

fn info(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let tracker = own_tracker(context);
    let (tracker, mode, caching) = (tracker.as_deref(), context.session.tracking, context.session.caching);
    let flags = [
        ("off", mode.is_none()),
        ("on", mode.is_some()),
        ("bcast", mode == Some(Mode::Broadcast)),
        ("optin", mode == Some(Mode::OptIn)),
        ("caching-yes", mode == Some(Mode::OptIn) && caching),
        ("optout", mode == Some(Mode::OptOut)),
        ("caching-no", mode == Some(Mode::OptOut) && caching),
        ("noloop", tracker.is_some_and(|tracker| tracker.no_loop)),
        ("broken_redirect", tracker.is_some_and(Tracker::is_redirect_broken)),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| Reply::bulk(flag));
    let prefixes = tracker.iter().flat_map(|tracker| tracker.prefixes.iter()).cloned().map(Reply::Bulk);
    Ok(Pending::Ready(Reply::Map(vec![
        (Reply::bulk("flags"), Reply::Set(flags.collect())),
        (Reply::bulk("redirect"), Reply::Integer(redirect_id(tracker))),
        (Reply::bulk("prefixes"), Reply::array(prefixes)),
    ])))
}
