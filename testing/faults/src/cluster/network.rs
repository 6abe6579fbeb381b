//! Proxies on every connection between the parts, so that one frontend can be cut off.
//!
//! A part tells all frontends the same address. So the proxy in front of it looks up which
//! process is calling.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use parking_lot::Mutex;
use tercet_harness::guest::{Guest, replaced, value};
use tercet_harness::ports::free_port;
use tokio::net::TcpStream;

use super::{Cluster, processes};
use crate::proxy::{Condition, Direction, Link, Proxies};

/// The switches of all proxied connections between the parts. Each switch acts on both directions.
pub(crate) struct Network {
    /// The switch of each connection between frontends, by the names of the calling and the called one.
    between_frontends: BTreeMap<[String; 2], Direction>,
    /// The switch of each frontend's connections to the workers, by the frontend's name.
    to_workers: BTreeMap<String, Direction>,
    _proxies: Proxies,
}

impl Network {
    pub(crate) fn cut(&self, frontend: &str, from_workers: bool, from_frontends: bool, how: Condition) {
        if from_workers {
            self.to_workers[frontend].set(how);
        }
        for (ends, switch) in &self.between_frontends {
            if from_frontends && ends.iter().any(|end| end == frontend) {
                switch.set(how);
            }
        }
    }

    pub(crate) fn heal(&self, reset: bool) {
        self.to_workers.values().chain(self.between_frontends.values()).for_each(|switch| switch.heal(reset));
    }
}

impl Cluster {
    /// Starts all frontends and workers again, with the addresses of proxies.
    pub(crate) async fn put_in_network(&mut self) -> anyhow::Result<()> {
        let (mut proxies, callers) = (Proxies::default(), Callers::default());
        let (mut between_frontends, mut to_workers, mut heartbeats) =
            (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let always = |switch: Direction| move |_: &TcpStream| [switch.clone(), switch.clone()];
        let mut stopped = BTreeMap::new();
        for part in [self.frontends.clone(), self.workers.clone()].concat() {
            stopped.insert(part.clone(), processes::arguments(self.pid(&part).await?).split_off(1));
            self.stop(&part).await?;
        }
        for frontend in self.frontends.clone() {
            let (args, switch) = (&stopped[&frontend], Direction::new());
            let listen: SocketAddr =
                value(args, "--listen").context("a frontend without --listen")?.parse()?;
            let by_caller =
                BTreeMap::from_iter(self.frontends.iter().map(|it| (it.clone(), Direction::new())));
            for (caller, switch) in &by_caller {
                between_frontends.insert([caller.clone(), frontend.clone()], switch.clone());
            }
            let advertise = proxies.open(listen, ways_by_caller(callers.clone(), by_caller)).await?;
            heartbeats.push(proxies.open(listen, always(switch.clone())).await?.to_string());
            self.start_guest(&frontend, replaced(args, &[("--advertise", advertise.to_string())]))?;
            let pid = self.pid(&frontend).await?;
            callers.lock().insert(pid, frontend.clone());
            to_workers.insert(frontend, switch);
        }
        for worker in self.workers.clone() {
            let (listen, ways) = (free_port()?, ways_by_caller(callers.clone(), to_workers.clone()));
            let flags = [
                ("--listen", listen.to_string()),
                ("--advertise", proxies.open(listen, ways).await?.to_string()),
                ("--frontends", heartbeats.join(",")),
            ];
            self.start_guest(&worker, replaced(&stopped[&worker], &flags))?;
        }
        self.network = Some(Network { between_frontends, to_workers, _proxies: proxies });
        Ok(())
    }

    pub(crate) fn network(&self) -> anyhow::Result<&Network> {
        self.network.as_ref().context("the frontends are not behind proxies")
    }

    /// Puts every worker behind a [`Link`] to the frontends.
    pub(crate) async fn put_behind_links(&mut self) -> anyhow::Result<()> {
        for worker in self.workers.clone() {
            let (args, listen) = (processes::arguments(self.pid(&worker).await?).split_off(1), free_port()?);
            let frontends = value(&args, "--frontends").context("a worker without --frontends")?;
            let frontends: Vec<_> = frontends.split(',').map(str::parse).collect::<Result<_, _>>()?;
            let link = Link::new(listen, &frontends).await.context("opening a proxy")?;
            let heartbeats: Vec<_> = link.heartbeats.iter().map(SocketAddr::to_string).collect();
            let flags = [
                ("--listen", listen.to_string()),
                ("--advertise", link.calls.to_string()),
                ("--frontends", heartbeats.join(",")),
            ];
            self.stop(&worker).await?;
            self.start_guest(&worker, replaced(&args, &flags))?;
            self.links.insert(worker, link);
        }
        Ok(())
    }

    async fn pid(&self, part: &str) -> anyhow::Result<i32> {
        self.pids(part).await?.pop().with_context(|| format!("{part} does not run"))
    }

    fn start_guest(&mut self, part: &str, args: Vec<String>) -> anyhow::Result<()> {
        let guest = Guest::new(&self.up.binary, args, self.logs().join(format!("{part}-behind-link.log")));
        self.guests.entry(part.to_owned()).or_insert(guest).start()
    }
}

/// The frontends' names, by process.
type Callers = Arc<Mutex<BTreeMap<i32, String>>>;

/// Gives a connection the switch of the frontend that has opened it. Other callers are never cut off.
fn ways_by_caller(
    callers: Callers,
    switches: BTreeMap<String, Direction>,
) -> impl Fn(&TcpStream) -> [Direction; 2] {
    move |call| {
        let switch = caller_of(call, &callers).map_or_else(Direction::new, |name| switches[&name].clone());
        [switch.clone(), switch]
    }
}

fn caller_of(call: &TcpStream, callers: &Callers) -> Option<String> {
    let pids: Vec<_> = callers.lock().keys().copied().collect();
    let pid = processes::caller(&pids, call.peer_addr().ok()?.port(), call.local_addr().ok()?.port())?;
    callers.lock().get(&pid).cloned()
}
