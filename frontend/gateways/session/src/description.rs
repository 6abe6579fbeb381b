//! Describes a client in one line, for CLIENT LIST and ACL LOG.

use std::fmt::Write;
use std::sync::atomic::Ordering;

use tercet_messaging::channels::Kind;
use tercet_messaging::tracking::{Mode, Tracker};

use crate::clients::{Buffers, Client};
use crate::gateway::Gateway;

/// The client that receives a client's invalidations: -1 without tracking, 0 for the client itself.
pub(crate) fn redirect_id(tracker: Option<&Tracker>) -> i64 {
    tracker.map_or(-1, |tracker| tracker.redirect.as_ref().map_or(0, |target| target.id.cast_signed()))
}

/// Appends a client's line of CLIENT LIST to `out`, in Redis's format and with its newline.
pub(crate) fn describe(client: &Client, gateway: &Gateway, out: &mut String) {
    let labels = client.labels.lock().clone();
    let (age, idle) = (client.age().as_secs(), client.idle().as_secs());
    let queued = client.queued.load(Ordering::Relaxed);
    let tracker = gateway.hub().tracking().tracker(client.id);
    let tracker = tracker.as_deref();
    let flags = [
        ('O', gateway.hub().monitors().contains(client.id)),
        ('S', client.is_follower.load(Ordering::Relaxed)),
        ('P', client.is_subscribed()),
        ('x', queued >= 0),
        ('b', client.is_blocked() || client.is_paused()),
        ('t', tracker.is_some()),
        ('R', tracker.is_some_and(Tracker::is_redirect_broken)),
        ('B', tracker.is_some_and(|tracker| tracker.mode == Mode::Broadcast)),
        ('A', client.is_killed()),
        ('U', client.peer.unix_socket().is_some()),
        ('e', client.no_evict.load(Ordering::Relaxed)),
        ('T', client.no_touch.load(Ordering::Relaxed)),
    ];
    let mut flags: String = flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)).collect();
    if flags.is_empty() {
        flags.push('N');
    }
    let command = client.last_command().map_or("NULL", |id| gateway.table.entries()[id].name);
    let [channels, patterns, shards] = Kind::ALL.map(|kind| client.inbox.subscriptions.count(kind));
    let Buffers { input, input_free, arguments, multi, output, output_capacity, output_peak, .. } =
        *client.buffers.lock();
    let (pushes, unsent) = (client.inbox.len(), output + client.inbox.bytes());
    let events = if unsent > 0 { "rw" } else { "r" };
    let (memory, redirect) = (client.memory(), redirect_id(tracker));
    let user = String::from_utf8_lossy(&labels.user);
    // Writing to a string does not fail.
    let _ = writeln!(
        out,
        "id={} addr={} laddr={} fd={} name={} age={age} idle={idle} flags={flags} db={} sub={channels} \
         psub={patterns} ssub={shards} multi={queued} qbuf={input} qbuf-free={input_free} \
         argv-mem={arguments} multi-mem={multi} rbs={output_capacity} rbp={output_peak} obl={output} \
         oll={pushes} omem={unsent} tot-mem={memory} events={events} cmd={command} user={user} \
         redir={redirect} resp={} lib-name={} lib-ver={}",
        client.id,
        client.peer.address(),
        client.peer.local,
        client.peer.fd,
        labels.name,
        client.database.load(Ordering::Relaxed),
        client.resp.load(Ordering::Relaxed),
        labels.lib_name,
        labels.lib_ver,
    );
}

/// Returns a client's line without its newline, as ACL LOG shows it.
pub(crate) fn client_info(gateway: &Gateway, client: &Client) -> String {
    let mut line = String::new();
    describe(client, gateway, &mut line);
    line.trim_end().to_owned()
}
