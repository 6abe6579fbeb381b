//! Directed stories of shards that move or change their number. Each stages the one situation for which a rule of
//! `docs/protocol/shards.md` exists, by waiting for events and not by chance. The README lists the mutants that they notice.
//!
//! A story counts with one key, whose shard is not the leader's if there are several. Its increments are judged like those of
//! any client.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::ValueEnum;
use futures_util::future::join_all;
use serde_json::json;
use tercet_common::{Database, Key, PartitionId};
use tokio::time::{Instant, sleep, timeout};

use crate::clients::connection::{Connection, Reply};
use crate::clients::data::key_name;
use crate::clients::recovery::{RECOVERY_TIME, retry};
use crate::clients::{archive, health, http};
use crate::disk::stored_ring;
use crate::faults::order_at;
use crate::model::{Command, KeyCommand, VALUE_SPACING};
use crate::os::{clock, network};
use crate::run::{Run, Violation};
use crate::trace::note;
use crate::world::Action;

/// The group of the counter. Its slot is in the last quarter.
const GROUP: usize = 3;
/// The pause between two looks at the disks, which is shorter than any step of a resharding.
const POLL: Duration = Duration::from_millis(1);
const STATUS_POLL: Duration = Duration::from_millis(50);
/// The time between a commit on a slow disk and its answer, which is well above [`POLL`].
const SLOW_DISK_MILLIS: u64 = 20;
/// A time that is too short for a silent frontend to count as failed.
const SHORT_SILENCE: Duration = Duration::from_millis(400);
/// A time in which a silent frontend loses its shard.
const LONG_SILENCE: Duration = Duration::from_secs(3);
/// A time in which a resharding is given up.
const GIVE_UP_TIME: Duration = Duration::from_secs(7);

type Outcome = Result<(), String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ShardStory {
    /// The counter's frontend is cut off from the others, and loses its shard while its clients stay.
    UnawareOwner,
    /// The counter's frontend crashes with a write in its log, just as a resharding is ordered.
    FailedOwner,
    /// The counter's frontend cannot apply a write of its log when a resharding is ordered.
    UnappliedLog,
    /// The counter's frontend has applied its log, and cannot trim it. A later resharding uses that log again.
    UntrimmedLog,
    /// The leader hears nothing after a frontend's report that its logs are closed.
    StaleReport,
    /// A slow client completes its upload of a transaction after the only shard has closed its log.
    LateUpload,
    /// A resharding is given up after the leader has closed its log, so it gets its shard again. The archive must go on.
    GivenUp,
}

impl ShardStory {
    pub(crate) fn frontends(self) -> usize {
        match self {
            Self::UnawareOwner => 3,
            Self::LateUpload => 1,
            _ => 2,
        }
    }

    pub(crate) fn shards(self) -> u16 {
        match self {
            Self::UnawareOwner => 3,
            Self::StaleReport => 6,
            Self::LateUpload => 1,
            _ => 2,
        }
    }

    pub(crate) async fn perform(self, run: Arc<Run>) {
        let outcome = async {
            let stage = Stage::set(run.clone()).await?;
            match self {
                Self::UnawareOwner => stage.strand_owner().await?,
                Self::FailedOwner => stage.crash_owner().await?,
                Self::UnappliedLog => stage.leave_log_unapplied().await?,
                Self::UntrimmedLog => stage.leave_log_untrimmed().await?,
                Self::StaleReport => stage.delay_reports().await?,
                Self::LateUpload => stage.upload_late().await?,
                Self::GivenUp => stage.give_resharding_up().await?,
            }
            stage.count().await?;
            stage.check_epochs();
            Ok::<_, String>(())
        };
        if let Err(why) = outcome.await {
            run.report(Violation::NoRecovery, format!("{self:?}: {why}"));
        }
    }
}

struct Stage {
    run: Arc<Run>,
    /// The frontend of the first shard when the story begins.
    leader: usize,
    /// The frontend of the counter's shard when the story begins.
    owner: usize,
}

impl Stage {
    async fn set(run: Arc<Run>) -> Result<Self, String> {
        let owners = await_shards(&run, run.scenario.shards.into()).await?;
        let (leader, owner) = (owners[0], owners[owners.len() - 1]);
        assert!(leader != owner || owners.len() == 1, "the shards are spread in turn");
        Ok(Self { run, leader, owner })
    }

    async fn strand_owner(&self) -> Outcome {
        self.count().await?;
        let mut stranded =
            Connection::open(&self.run, self.owner).await.ok_or("the owner takes no client")?;
        let others = Vec::from_iter((0..self.run.scenario.frontends).filter(|it| *it != self.owner));
        let wires =
            Vec::from_iter(others.iter().flat_map(|other| [(self.owner, *other), (*other, self.owner)]));
        self.cut(&wires);
        let end = Instant::now() + LONG_SILENCE;
        let at_owner = async {
            while Instant::now() < end && !stranded.is_closed() {
                self.increment(&mut stranded).await;
                sleep(Duration::from_millis(20)).await;
            }
        };
        let at_others = others.iter().map(async |other| {
            let Some(mut connection) = Connection::open(&self.run, *other).await else { return };
            while Instant::now() < end && !connection.is_closed() {
                self.increment(&mut connection).await;
                sleep(Duration::from_millis(20)).await;
            }
        });
        tokio::join!(at_owner, join_all(at_others));
        self.mend(&wires);
        Ok(())
    }

    async fn crash_owner(&self) -> Outcome {
        self.count().await?;
        self.run.act(self.owner, Action::Pause);
        self.order_shards(3).await;
        sleep(SHORT_SILENCE).await;
        self.run.act(self.owner, Action::Kill);
        sleep(LONG_SILENCE).await;
        self.run.act(self.owner, Action::Start);
        self.reshard(3).await
    }

    async fn leave_log_unapplied(&self) -> Outcome {
        self.count().await?;
        self.reshard_without_owners_requests().await
    }

    async fn leave_log_untrimmed(&self) -> Outcome {
        self.count().await?;
        // The checkpoint's puts arrive everywhere, but slow disks answer only when nothing more can follow them.
        let delay_disks =
            |millis| self.run.disks.iter().for_each(|it| it.extra_millis.store(millis, Ordering::Relaxed));
        delay_disks(SLOW_DISK_MILLIS);
        self.order_shards(3).await;
        let key = Key::new(Database::ZERO, key_name(GROUP, 0)).expect("a valid key");
        self.await_state("the checkpoint", || self.run.disks.iter().any(|disk| disk.holds(&key))).await?;
        delay_disks(0);
        self.reshard_without_owners_requests().await?;
        self.count().await?;
        self.reshard(2).await
    }

    /// Changes to three shards while the owner's requests do not reach the workers.
    async fn reshard_without_owners_requests(&self) -> Outcome {
        let wires = Vec::from_iter(self.run.scenario.worker_machines().map(|worker| (self.owner, worker)));
        self.cut(&wires);
        self.order_shards(3).await;
        sleep(LONG_SILENCE).await;
        self.mend(&wires);
        self.reshard(3).await
    }

    async fn delay_reports(&self) -> Outcome {
        self.count().await?;
        let before = stored_ring(&self.run.disks);
        self.reshard_until_vote(2).await?;
        let wires = [(self.owner, self.leader)];
        self.cut(&wires);
        sleep(SHORT_SILENCE).await;
        self.mend(&wires);
        await_shards(&self.run, 2).await?;
        let after = stored_ring(&self.run.disks);
        if after.epoch.0 != before.epoch.0 + 1 {
            let text =
                format!("one resharding led from configuration {} to {}", before.epoch.0, after.epoch.0);
            self.run.report(Violation::Shards, text);
        }
        Ok(())
    }

    /// Only with one shard can a client hold up a request that is already under way. The tenure waits some seconds for it,
    /// and then closes its log all the same.
    async fn upload_late(&self) -> Outcome {
        self.count().await?;
        // The first vote is stored well before the majority's, so the transaction comes between the two.
        self.run.disks[1..]
            .iter()
            .for_each(|disk| disk.extra_millis.store(SLOW_DISK_MILLIS, Ordering::Relaxed));
        let puts = [0, 1]
            .map(|key| json!({"op": "put", "key": key_name(GROUP, key), "value": VALUE_SPACING.to_string()}));
        let body = json!({"atomic": true, "operations": puts}).to_string();
        let steps = [0, 1].map(|key| KeyCommand::Set(key, VALUE_SPACING)).into();
        let entry = self.run.histories.call(GROUP, Command::Steps { database: 0, steps, connection: None });
        let mut voted = Ok(());
        let delay = async {
            sleep(SHORT_SILENCE).await;
            voted = self.reshard_until_vote(2).await;
        };
        match http::upload(self.owner, "POST", "/v1/batch", &body, delay).await {
            Some((200, _)) => self.run.histories.answer(entry, vec![Vec::new(); 2]),
            Some((503, _)) => self.run.histories.refuse(entry),
            other => return Err(format!("the upload gave {other:?}")),
        }
        voted?;
        await_shards(&self.run, 2).await.map(drop)
    }

    async fn give_resharding_up(&self) -> Outcome {
        self.count_into_archive().await?;
        self.count().await?;
        // The leader closes its log while the disks still work. The owner, with a write in its log, is too late for that.
        self.run.act(self.owner, Action::Pause);
        self.order_shards(3).await;
        sleep(SHORT_SILENCE).await;
        let workers = self.run.scenario.worker_machines();
        workers.clone().for_each(|worker| self.run.act(worker, Action::StallDisk));
        self.run.act(self.owner, Action::Resume);
        sleep(GIVE_UP_TIME).await;
        workers.for_each(|worker| self.run.act(worker, Action::ResumeDisk));
        if let Ok(cause) = timeout(LONG_SILENCE, self.refusal_of_archive()).await {
            self.run.report(Violation::Shards, format!("the cluster is refused by its own archive: {cause}"));
        }
        await_shards(&self.run, 2).await?;
        self.count_into_archive().await?;
        self.reshard(1).await
    }

    fn cut(&self, wires: &[(usize, usize)]) {
        note!("FAULT the wires {wires:?} are cut");
        wires.iter().for_each(|&(from, to)| self.run.act(from, Action::CutWireTo(to)));
    }

    fn mend(&self, wires: &[(usize, usize)]) {
        note!("the wires {wires:?} are mended");
        wires.iter().for_each(|&(from, to)| self.run.act(from, Action::MendWireTo(to)));
    }

    async fn await_state(&self, what: &str, holds: impl Fn() -> bool) -> Outcome {
        let held = async {
            while !holds() {
                sleep(POLL).await;
            }
        };
        timeout(RECOVERY_TIME, held).await.map_err(|_| format!("waited in vain for {what}"))
    }

    /// Orders a number of shards at the leader, and does not wait for the outcome.
    async fn order_shards(&self, count: usize) {
        let leader = self.leader;
        tokio::spawn(async move { order_at(leader, "POST", &format!("/admin/shards?count={count}")).await });
        sleep(POLL).await;
    }

    /// Orders a number of shards, and waits until a worker has stored its vote for that. The leader has then heard that
    /// every log is closed.
    async fn reshard_until_vote(&self, count: usize) -> Outcome {
        let before = stored_ring(&self.run.disks).epoch.0;
        self.order_shards(count).await;
        let has_voted = || self.run.disks.iter().any(|disk| disk.records().voted_number() > before);
        self.await_state("the vote on the resharding", has_voted).await
    }

    /// Orders a number of shards until the cluster has it.
    async fn reshard(&self, count: usize) -> Outcome {
        retry(Instant::now() + RECOVERY_TIME, || async {
            if stored_ring(&self.run.disks).shards.len() == count {
                return Ok(());
            }
            let answer = http::request(self.leader, "POST", &format!("/admin/shards?count={count}")).await;
            Err(format!("the order for {count} shards gave {answer:?}"))
        })
        .await
    }

    /// Increments the counter once at this connection's frontend, and records that.
    async fn increment(&self, connection: &mut Connection) -> Reply {
        let command = Command::Steps { database: 0, steps: vec![KeyCommand::Incr(0)], connection: None };
        let entry = self.run.histories.call(GROUP, command);
        let reply = connection.call(&format!("INCR {}", key_name(GROUP, 0))).await;
        match (&reply, reply.numbers()) {
            (_, Some(numbers)) => self.run.histories.answer(entry, vec![numbers]),
            (Reply::Refused(_), _) => self.run.histories.refuse(entry),
            (Reply::Uncertain, _) => {}
            _ => connection.reject(&reply),
        }
        reply
    }

    /// Increments the counter wherever its shard is, until that is acknowledged.
    async fn count(&self) -> Outcome {
        retry(Instant::now() + RECOVERY_TIME, || async {
            for frontend in 0..self.run.scenario.frontends {
                if let Some(mut connection) = Connection::open(&self.run, frontend).await
                    && self.increment(&mut connection).await.numbers().is_some()
                {
                    return Ok(());
                }
            }
            Err(format!("no frontend increments the counter at {:.4?}", clock::now()))
        })
        .await
    }

    /// Increments the counter, and waits until the archive has that.
    async fn count_into_archive(&self) -> Outcome {
        self.count().await?;
        let counted_at = clock::now();
        retry(Instant::now() + RECOVERY_TIME, || archive::has_caught_up(&self.run, counted_at)).await
    }

    /// Waits until the status says that the archive belongs to another store, and returns that condition.
    async fn refusal_of_archive(&self) -> String {
        loop {
            let conditions = health::status(self.leader).await.map_or_default(|status| status.conditions);
            if let Some(condition) = conditions.iter().find(|it| it.name == "NotTheOriginal") {
                return format!("{condition:?}");
            }
            sleep(STATUS_POLL).await;
        }
    }

    /// Checks that the workers would refuse the earlier tenures of every partition.
    fn check_epochs(&self) {
        let ring = stored_ring(&self.run.disks);
        for shard in &ring.shards {
            let is_behind = |id: &PartitionId| ring.assignment(*id).epoch < shard.since;
            if let Some(id) = shard.partitions.iter().find(is_behind) {
                self.run.report(Violation::Shards, format!("{id:?} has an epoch from before {shard:?}"));
            }
        }
    }
}

/// Waits until every frontend knows that `count` shards are served and evenly spread. Returns the frontend of each.
pub(crate) async fn await_shards(run: &Run, count: usize) -> Result<Vec<usize>, String> {
    retry(Instant::now() + RECOVERY_TIME, || async {
        let mut owners = Vec::new();
        for frontend in 0..run.scenario.frontends {
            let layout = health::status(frontend).await.ok_or("there is no status")?.frontends;
            let shards = layout.shards().filter(|_| layout.is_even(count, run.scenario.frontends));
            let shards = shards.ok_or_else(|| format!("{count} shards are not spread evenly: {layout:?}"))?;
            owners = shards.iter().map(|(_, owner)| network::machine(owner.address.ip())).collect();
        }
        Ok(owners)
    })
    .await
}
