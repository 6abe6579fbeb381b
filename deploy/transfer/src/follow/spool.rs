//! Passes the frames of the source's spool on to the cluster. `tercet_followers` describes that stream.

use std::io::BufReader;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{bail, ensure};
use bytes::Bytes;
use redis::cmd;
use tercet_formats::replication;
use tercet_os::blocking::sleep;

use super::{ARGUMENT_BYTES_MAX, Event, Import, SILENCE_MAX, refusal_in};
use crate::client::{Client, Connection, Refusal};
use crate::link::Link;
use crate::shown;

/// How long the importer stays connected after a full cluster has refused a frame. The source shows the site's lag
/// meanwhile, and is spared from sending the same frames again at once.
const FULL_PAUSE: Duration = Duration::from_secs(2);

/// The reply to FOLLOW HELLO.
pub(super) struct Hello {
    /// The cluster's encoded description of itself. The importer passes it on, and only the source decodes it.
    description: Vec<u8>,
    /// Whether the cluster may follow a source. It may not if it has keys and has never been a site.
    pub(super) may_follow: bool,
}

/// Turns the refusal of a server that does not know the request into `None`.
fn if_known<T>(outcome: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    let is_unknown =
        |refusal: &Refusal| ["unknown ", "Unrecognized "].iter().any(|it| refusal.text.starts_with(it));
    match outcome {
        Err(error) if error.downcast_ref().is_some_and(is_unknown) => Ok(None),
        outcome => outcome.map(Some),
    }
}

impl Hello {
    /// Asks the cluster to describe itself with FOLLOW HELLO. Returns `None` if it runs release 0.5, which lacks that
    /// command.
    pub(super) fn of(cluster: &mut Client) -> anyhow::Result<Option<Self>> {
        let reply = if_known(cluster.attempt(|cluster| cluster.call(cmd("FOLLOW").arg("HELLO"))))?;
        Ok(reply.map(|(description, may_follow)| Self { description, may_follow }))
    }

    /// A connection on which PSYNC gives the spool. `None` if the source runs release 0.5, or is no Tercet.
    pub(super) fn dial(&self, source: &Client) -> anyhow::Result<Option<Connection>> {
        let mut connection = source.dial()?;
        let accepted =
            if_known(connection.call::<()>(cmd("REPLCONF").arg("tercet-site").arg(&self.description)))?;
        Ok(accepted.map(|()| connection))
    }
}

/// A connection on which the source has agreed to send its spool.
pub(super) struct Spool {
    link: BufReader<Link>,
    /// The number of frames that the cluster has stored, which the link acknowledges.
    stored: Arc<AtomicU64>,
}

impl Spool {
    /// Sends PSYNC on a connection from [`Hello::dial`], and waits for the reply for at most `timeout`.
    pub(super) fn open(connection: Connection, timeout: Duration) -> anyhow::Result<Self> {
        let stored = Arc::new(AtomicU64::new(0));
        let count = stored.clone();
        let mut link = Link::open(connection, None, move || Some(count.load(Ordering::Relaxed)))?;
        link.get_mut().silence_max = timeout;
        if let Some(line) = replication::refusal(&mut link)? {
            bail!(refusal_in(&line)?);
        }
        link.get_mut().silence_max = SILENCE_MAX;
        link.get_mut().begin_acknowledging();
        Ok(Self { link, stored })
    }
}

impl Import<'_> {
    /// Passes the frames of the source's spool on to the cluster, for as long as one connection lasts. If the
    /// import ends, returns the last line that it prints.
    pub(super) fn follow_spool(&mut self, Spool { mut link, stored }: Spool) -> anyhow::Result<String> {
        let (mut is_following, mut is_ending) = (false, false);
        loop {
            let (words, _) = replication::words(&mut link, 0)?;
            match (words.first().map_or(&[][..], |name| name), words.get(1)) {
                (b"PING", _) => {}
                (b"ERROR", Some(line)) => bail!(refusal_in(&String::from_utf8_lossy(line))?),
                (b"END", _) => return self.finish(),
                (name @ (b"BEGIN" | b"COPY" | b"RESET" | b"WRITES" | b"DEMOTED"), Some(frame)) => {
                    if name == b"DEMOTED" {
                        // The cluster may be promoted as soon as it has this frame.
                        self.copy_users()?;
                    }
                    if self.pass_frame(frame)? {
                        link.get_mut().send(cmd("REPLCONF").arg("PROMOTE").arg(1))?;
                    }
                    let is_first = stored.fetch_add(1, Ordering::Relaxed) == 0;
                    match name {
                        b"BEGIN" => self.copy_has_begun(),
                        b"COPY" if is_first => (self.report)(Event::CopyResumed),
                        b"WRITES" | b"DEMOTED" if !std::mem::replace(&mut is_following, true) => {
                            self.begin_following()?
                        }
                        _ => {}
                    }
                }
                (name, _) => bail!("the source has sent {}, which this release does not know", shown(name)),
            }
            if is_following {
                self.copy_users_if_due()?;
            }
            if self.options.stop.is_cancelled() {
                ensure!(self.has_copy, "the import was stopped before its snapshot was complete");
                if !std::mem::replace(&mut is_ending, true) {
                    link.get_mut().send(cmd("REPLCONF").arg("END").arg(1))?;
                }
            }
        }
    }

    /// Sends one frame to the cluster with FOLLOW TAKE. Returns whether the cluster asks to be chosen for a promotion.
    fn pass_frame(&mut self, frame: &Bytes) -> anyhow::Result<bool> {
        let pieces = Vec::from_iter(frame.chunks(ARGUMENT_BYTES_MAX));
        let wants_promotion =
            self.cluster.call(cmd("FOLLOW").arg("TAKE").arg(pieces)).inspect_err(|error| {
                if error.downcast_ref::<Refusal>().is_some_and(|refusal| refusal.code == "OOM") {
                    sleep(FULL_PAUSE);
                }
            })?;
        self.has_followed = true;
        Ok(wants_promotion)
    }
}
