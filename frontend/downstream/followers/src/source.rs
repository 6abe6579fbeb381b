//! A cluster as the source of followers.

use std::mem::DropGuard;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use futures_util::FutureExt;
use parking_lot::Mutex;
use tercet_commands::CommandError;
use tercet_coordinator::Coordinator;
use tercet_coordinator::replication::FollowerStatus;
use tokio::sync::{Notify, mpsc};

use crate::backlog::Position;
use crate::feed::{self, Follower, FollowerSender, Request};
use crate::site::Site;
use crate::spool::{self, SiteLink, SiteRequest};
use crate::stream::Stream;

/// The most followers that may read the backlog at once. Each takes a share of the frontend's network; further ones can
/// follow a follower.
const FOLLOWERS_MAX: usize = 16;
/// The most connections of second sites at once. One site may have several: those of other importers, and some that
/// have yet to time out.
const SITE_LINKS_MAX: usize = 64;
const NOT_SERVED: &str = "LOADING this frontend does not serve the keys yet";
const SHARDED: &str = "ERR a cluster of several shards cannot be followed, because its slots move between frontends; \
                       merge them with `tercet shards 1`, or use `tercet export`";

/// This cluster as a source of replication: accepts followers, and runs the stream that feeds them. A `Source` lasts
/// for one tenure.
pub struct Source {
    coordinator: Coordinator,
    backlog_bytes: usize,
    state: Arc<Mutex<State>>,
    has_stream: Notify,
}

#[derive(Default)]
struct State {
    /// Whether [`Source::serve`] runs. Otherwise there is no stream.
    is_served: bool,
    stream: Option<Arc<Stream>>,
    followers: Vec<Weak<Follower>>,
    /// The connections of second sites that read the spool, each with this cluster's own site.
    sites: Vec<(Weak<SiteLink>, Site)>,
    counts: Overview,
}

/// The figures about replication that INFO shows.
#[derive(Clone, Default)]
pub struct Overview {
    /// The end and the length of the oldest backlog, if there is one.
    pub backlog: Option<(Position, u64)>,
    /// The replication offset that clients are shown: the end of `backlog`, or the frontend's own count without one.
    pub offset: u64,
    /// The total length of all backlogs, in bytes.
    pub bytes: u64,
    pub snapshots: u64,
    pub continuations: u64,
    pub refused_continuations: u64,
}

impl Source {
    pub fn new(coordinator: Coordinator, backlog_bytes: usize) -> Self {
        Self { coordinator, backlog_bytes, state: Arc::default(), has_stream: Notify::new() }
    }

    /// Runs the streams for as long as it is polled, which must end with the tenure.
    pub async fn serve(&self) {
        self.state.lock().is_served = true;
        let _served = DropGuard::new((), |()| {
            self.state.lock().is_served = false;
            self.end_stream("this frontend is no longer the active one");
        });
        loop {
            self.has_stream.notified().await;
            let Some(stream) = self.state.lock().stream.clone() else { continue };
            // Nothing that a stream holds outlives it, and its bugs must not end the tenure.
            let reason = AssertUnwindSafe(Box::pin(stream.run())).catch_unwind().await;
            self.end_stream(reason.unwrap_or("its task has panicked"));
        }
    }

    fn end_stream(&self, reason: &'static str) {
        let mut state = self.state.lock();
        if let Some(stream) = state.stream.take() {
            stream.end(reason);
            tracing::info!(reason, "the replication stream has ended, so followers need a new snapshot");
        }
    }

    /// Answers a PSYNC. The connection has to send the bytes as they are, and to close when they end.
    pub fn attach(&self, request: Request) -> Result<(Arc<Follower>, mpsc::Receiver<Vec<u8>>), CommandError> {
        let mut state = self.state.lock();
        state.followers.retain(|follower| follower.strong_count() > 0);
        self.check_unsharded()?;
        if !state.is_served {
            return Err(CommandError::text(NOT_SERVED));
        } else if state.followers.len() >= FOLLOWERS_MAX {
            return Err(CommandError::text(format!("ERR {FOLLOWERS_MAX} followers are connected already")));
        }
        let stream = Arc::clone(state.stream.get_or_insert_with(|| {
            self.has_stream.notify_one();
            Stream::new(self.coordinator.clone(), self.backlog_bytes)
        }));
        let continued = stream.channel(request.features).zip(request.from.clone());
        let continued = continued.filter(|(channel, from)| channel.backlog.borrow().has(from));
        state.counts.continuations += u64::from(continued.is_some());
        state.counts.snapshots += u64::from(continued.is_none());
        state.counts.refused_continuations += u64::from(continued.is_none() && request.from.is_some());
        let (follower, (out, bytes)) = (Follower::new(request), mpsc::channel(1));
        state.followers.push(Arc::downgrade(&follower));
        tokio::spawn(feed::run(stream, follower.clone(), continued, out));
        Ok((follower, bytes))
    }

    /// Fails if the cluster has several shards, and so can feed no follower.
    pub fn check_unsharded(&self) -> Result<(), CommandError> {
        if self.coordinator.shards().is_some() { Err(CommandError::text(SHARDED)) } else { Ok(()) }
    }

    /// Like [`Self::attach`], for a second site that reads the spool. `own` is this cluster's site.
    pub fn attach_site(
        &self,
        own: &Site,
        request: SiteRequest,
    ) -> Result<(Arc<SiteLink>, mpsc::Receiver<Vec<u8>>), CommandError> {
        self.check_unsharded()?;
        let spool = own.spool().ok_or_else(|| CommandError::text(NOT_SERVED))?;
        let mut state = self.state.lock();
        state.sites.retain(|(link, _)| link.strong_count() > 0);
        if state.sites.len() >= SITE_LINKS_MAX {
            return Err(CommandError::text(format!(
                "TRYAGAIN {SITE_LINKS_MAX} importers are connected already"
            )));
        }
        let link = SiteLink::new(&request, spool);
        let (shared, admitted, (out, bytes)) =
            (self.state.clone(), (Arc::downgrade(&link), own.clone()), mpsc::channel(1));
        // A cluster that is refused is no follower, and must not hold a demotion up.
        let admit = move |needs_copy: bool| {
            let mut state = shared.lock();
            state.sites.push(admitted);
            state.counts.snapshots += u64::from(needs_copy);
            state.counts.continuations += u64::from(!needs_copy);
        };
        tokio::spawn(spool::run(own.clone(), link.clone(), request, FollowerSender(out), admit));
        Ok((link, bytes))
    }

    /// The connected followers. A second site is listed once, with the connection that has come furthest.
    pub fn followers(&self) -> Vec<FollowerStatus> {
        let (followers, links) = {
            let state = self.state.lock();
            (state.followers.clone(), state.sites.clone())
        };
        let mut sites = Vec::from_iter(
            links.iter().filter_map(|(link, own)| Some(link.upgrade()?.status(own.known_demotion()))),
        );
        sites.sort_by_key(|site| (site.identity.clone(), !site.has_all, site.is_loading, site.lag_ms));
        sites.dedup_by(|later, first| later.identity == first.identity);
        followers.iter().filter_map(Weak::upgrade).map(|follower| follower.status()).chain(sites).collect()
    }

    pub fn overview(&self) -> Overview {
        let state = self.state.lock();
        let channels = state.stream.as_deref().map_or_default(Stream::channels);
        let bytes = channels.iter().map(|channel| channel.backlog.borrow().len()).sum();
        let backlog = channels
            .first()
            .map(|channel| channel.backlog.borrow())
            .map(|backlog| (backlog.end(), backlog.len()));
        let counted = self.coordinator.hub().replication_offset();
        let offset = backlog.as_ref().map_or(counted.get(), |(end, _)| end.offset);
        counted.raise_to(offset);
        Overview { backlog, offset, bytes, ..state.counts.clone() }
    }
}
