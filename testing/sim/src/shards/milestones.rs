//! Counts *milestones*, the notable events in the life of shards, so that a run shows what it has covered. Faults are
//! aimed at these moments too.

use std::collections::BTreeMap;

use tercet_common::Database;
use tercet_ring::RingConfig;
use tercet_ring::shards::Shard;
use tercet_ring::shards::plan::Stage;

use super::tenure::Phase;
use crate::world::World;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, clap::ValueEnum)]
pub enum Milestone {
    /// The cluster goes from one shard to several.
    Split,
    /// A cluster that has several shards is divided anew into several.
    Resplit,
    /// The cluster goes from several shards back to one.
    Merge,
    /// A merge after a resplit.
    FullCircle,
    /// A new shard finds the log that a shard of another size has closed.
    LogReused,
    /// A split happens while database 0 is stored under another number.
    SplitRenumbered,
    /// A shard moves after its tenure was released.
    PlannedMove,
    /// A shard moves although its tenure has not ended in an orderly way.
    Failover,
    /// A shard gets a new tenure after its log was closed for a resharding that did not happen.
    Reopened,
    LeaderChanged,
    SeveralAtOneFrontend,
    OrderGivenUp,
    Leaving,
    ClosingFullLog,
    ClosingAmidTransactions,
    ClosingUnrecovered,
    ClosingGivenUp,
    Closed,
    CrashAmidMove,
    CrashAmidResharding,
    PauseAmidMove,
    PauseAmidResharding,
    /// A report arrives whose sender has a newer configuration.
    StaleReport,
    /// A client's command goes to one of several shards.
    CommandAtShard,
    /// A client's command goes to a deposed tenure.
    CommandAtDeposed,
    /// A client's command goes to a log that is closing or closed.
    CommandAfterClose,
    ShardFlushed,
    /// Replicas have changed while there are several shards.
    RingChanged,
    MoveAmidRingChange,
    ReshardingAmidRingChange,
    /// A shard moves while a worker whose data is lost is still a member.
    MoveWithLostDisk,
    /// The cluster is resharded while a worker whose data is lost is still a member.
    ReshardingWithLostDisk,
}

/// The number of times that each milestone of shards was passed.
pub type Passed = BTreeMap<Milestone, u64>;

#[derive(Default)]
pub(crate) struct MilestoneLog {
    pub passed: Passed,
    /// The shard and final stage of each tenure that has ended in an orderly way, and not by a crash or by being
    /// deposed.
    ended: Vec<(Shard, Stage)>,
    /// The first shard that had not closed its log when a resharding took effect. That is a violation.
    unclosed: Option<Shard>,
}

impl World {
    pub(crate) fn pass_if(&mut self, condition: bool, milestone: Milestone) {
        use Milestone::{
            Closed, ClosingFullLog, Failover, Leaving, Merge, PlannedMove, Reopened, Resplit, Split,
        };
        if !condition {
            return;
        }
        self.trace.say(self.now, || format!("{milestone:?}"));
        *self.sharding.milestone_log.passed.entry(milestone).or_default() += 1;
        let delicate =
            [Split, Resplit, Merge, PlannedMove, Failover, Reopened, Leaving, ClosingFullLog, Closed];
        if delicate.contains(&milestone) && self.random.percent(self.plan.strikes_at_milestones) {
            let fault = *self.random.pick(&self.plan.faults);
            self.strike_aimed(fault);
        }
    }

    /// Counts the milestones that the step from configuration `old` to the newly decided `new` passes, and notes any
    /// shard that a resharding has ended before it had closed.
    pub(crate) fn note_successor(&mut self, old: &RingConfig, new: &RingConfig) {
        if !old.is_sharded() && !new.is_sharded() {
            return;
        }
        if old.shards == new.shards {
            let mut rows = old.partitions.iter().zip(&new.partitions);
            return self.pass_if(rows.any(|(old, new)| old.replicas != new.replicas), Milestone::RingChanged);
        }
        let (amid_change, with_loss) = if old.resharding == new.resharding {
            self.note_moves(old, new);
            (Milestone::MoveAmidRingChange, Milestone::MoveWithLostDisk)
        } else {
            self.note_resharding(old, new);
            (Milestone::ReshardingAmidRingChange, Milestone::ReshardingWithLostDisk)
        };
        self.pass_if(!new.is_stable(), amid_change);
        let mut lost = self.workers.iter().filter(|worker| worker.is_gone || worker.set_back.is_some());
        let has_lost = lost.any(|worker| worker.voter.is_member(new));
        self.pass_if(has_lost, with_loss);
        let shares = |one: &Shard| new.shards.iter().any(|other| other != one && other.active == one.active);
        self.pass_if(new.shards.iter().any(shares), Milestone::SeveralAtOneFrontend);
    }

    fn note_moves(&mut self, old: &RingConfig, new: &RingConfig) {
        for shard in old.shards.iter().filter(|shard| !new.shards.contains(shard)) {
            let milestone = match self.sharding.milestone_log.ended.iter().find(|(ended, _)| ended == shard) {
                Some((_, Stage::Closed)) => Milestone::Reopened,
                Some(_) => Milestone::PlannedMove,
                None => Milestone::Failover,
            };
            self.pass_if(true, milestone);
        }
        self.pass_if(old.leader() != new.leader(), Milestone::LeaderChanged);
    }

    fn note_resharding(&mut self, old: &RingConfig, new: &RingConfig) {
        let MilestoneLog { passed, ended, unclosed } = &mut self.sharding.milestone_log;
        let is_open = |shard: &Shard| !ended.contains(&(shard.clone(), Stage::Closed));
        *unclosed = unclosed.take().or(old.shards.iter().find(|shard| is_open(shard)).cloned());
        let reuses = |new: &Shard| {
            let mut earlier = ended.iter().filter(|(old, _)| old.since.0 > 0).map(|(old, _)| old.partitions);
            earlier.any(|old| old.first == new.partitions.first && old != new.partitions)
        };
        let (is_reused, was_resplit) =
            (new.shards.iter().any(reuses), passed.contains_key(&Milestone::Resplit));
        let is_renumbered = new.resharding.is_some_and(|last| last.database != Database::ZERO);
        self.pass_if(!old.is_sharded(), Milestone::Split);
        self.pass_if(!old.is_sharded() && is_renumbered, Milestone::SplitRenumbered);
        self.pass_if(old.is_sharded() && new.is_sharded(), Milestone::Resplit);
        self.pass_if(!new.is_sharded(), Milestone::Merge);
        self.pass_if(!new.is_sharded() && was_resplit, Milestone::FullCircle);
        self.pass_if(new.is_sharded() && is_reused, Milestone::LogReused);
    }

    /// Reports a violation if the number of shards changed before some shard had closed its log. Call it after the
    /// other checks, so that harm to clients is reported first.
    pub(crate) fn check_reshardings(&mut self) {
        if let Some(shard) = self.sharding.milestone_log.unclosed.take() {
            self.violate(format!("the number of shards changed before {shard:?} had closed"));
        }
    }

    pub(super) fn note_phase(&mut self, nth: usize, next: Phase) {
        self.pass_if(matches!(next, Phase::Draining(_)), Milestone::Leaving);
        let Phase::Ended(stage) = next else { return };
        let held = self.held(nth);
        let (shard, was_closing) = (held.shard.clone(), matches!(held.phase, Phase::Closing(_)));
        self.sharding.milestone_log.ended.push((shard, stage));
        self.pass_if(
            was_closing,
            if stage == Stage::Closed { Milestone::Closed } else { Milestone::ClosingGivenUp },
        );
    }

    pub(super) fn note_command(&mut self, nth: usize) {
        let (Some(held), Some(ring)) = (&self.frontends[nth].held, self.ledger.newest()) else { return };
        let is_deposed = held.phase == Phase::Serving && !ring.shards.contains(&held.shard);
        let is_closing = matches!(held.phase, Phase::Closing(_) | Phase::Ended(Stage::Closed));
        self.pass_if(held.shard.since.0 > 0, Milestone::CommandAtShard);
        self.pass_if(is_deposed, Milestone::CommandAtDeposed);
        self.pass_if(is_closing, Milestone::CommandAfterClose);
    }

    pub(super) fn note_trouble(&mut self, amid_move: Milestone, amid_resharding: Milestone) {
        let hosts = || self.frontends.iter().filter_map(|frontend| frontend.host.as_ref());
        let is_resharding = hosts().any(|host| host.reconciler.ordered_count().is_some());
        let is_moving = hosts()
            .flat_map(|host| host.held.values())
            .any(|(shard, stage)| shard.since.0 > 0 && *stage != Stage::Serving);
        self.pass_if(is_resharding || is_moving, if is_resharding { amid_resharding } else { amid_move });
    }
}
