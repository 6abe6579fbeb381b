//! The simulated clients, with one module for each kind of work and its checks. They reach the cluster through its
//! sockets, and only their checks look at its disks.

pub(crate) mod archive;
pub(crate) mod caches;
pub(crate) mod cold;
pub(crate) mod connection;
mod crowds;
pub(crate) mod data;
pub(crate) mod databases;
pub(crate) mod feed;
pub(crate) mod follower;
mod functions;
pub(crate) mod health;
pub(crate) mod http;
mod indexes;
pub(crate) mod large;
pub(crate) mod lifetimes;
mod messages;
pub(crate) mod outbox;
pub(crate) mod probes;
pub(crate) mod progress;
pub(crate) mod quitters;
pub(crate) mod recovery;
mod renewals;
mod users;

use std::sync::Arc;

use self::data::Role;
use self::messages::Subscribers;
use crate::history::{DOCUMENTS, FIRST_QUEUE};
use crate::os::random::within;
use crate::run::Run;

/// Starts the clients that the scenario has, and returns the record of their subscriptions for the final check. The
/// clients begin no new work once the faults have ended.
pub(crate) fn start(run: &Arc<Run>) -> Arc<Subscribers> {
    let clients = &run.scenario.clients;
    if clients.crowd {
        tokio::spawn(crowds::work(run.clone()));
    }
    if clients.read_large_values {
        tokio::spawn(large::work(run.clone()));
    }
    for _ in usize::from(clients.crowd)..clients.of_strings {
        tokio::spawn(data::work(run.clone(), 0..FIRST_QUEUE, Role::Anything));
    }
    for _ in 0..clients.of_queues {
        tokio::spawn(data::work(run.clone(), FIRST_QUEUE + 1..DOCUMENTS.start, Role::Anything));
    }
    for _ in 0..clients.of_documents {
        tokio::spawn(data::work(run.clone(), DOCUMENTS, Role::Anything));
    }
    if clients.of_documents > 0 {
        tokio::spawn(indexes::administer(run.clone()));
    }
    if clients.hand_jobs_over {
        for role in [Role::Consumer, Role::Producer] {
            tokio::spawn(data::work(run.clone(), FIRST_QUEUE..FIRST_QUEUE + 1, role));
        }
    }
    for frontend in (0..run.scenario.frontends).filter(|_| quitters::can_check(&run.scenario)) {
        tokio::spawn(quitters::work(run.clone(), frontend));
    }
    if clients.flush {
        tokio::spawn(databases::keep_flushing(run.clone()));
    }
    if clients.swap {
        tokio::spawn(databases::keep_swapping(run.clone()));
    }
    if clients.watch_lifetimes {
        tokio::spawn(lifetimes::work(run.clone()));
        if renewals::can_check(&run.scenario) {
            tokio::spawn(renewals::work(run.clone()));
        }
    }
    if run.scenario.has_cache {
        caches::start(run);
    }
    if run.scenario.has_follower {
        tokio::spawn(follower::work(run.clone()));
    }
    if run.scenario.has_outbox {
        tokio::spawn(outbox::work(run.clone()));
    }
    if clients.change_users {
        users::start(run);
    }
    if clients.change_functions {
        functions::start(run);
    }
    tokio::spawn(health::watch(run.clone(), within(0..run.scenario.frontends)));
    messages::start(run)
}
