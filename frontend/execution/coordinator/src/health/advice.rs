//! How bad each condition is, and what to do first. `deploy/prometheus/RUNBOOK.md` has the long form,
//! and `testing/whole-program-sim/tests/remedies.md` names the test of each remedy.

use tercet_monitoring::symptom::Name;

use super::Severity::{self, Critical, Problem, Warning};

pub(super) fn of(name: Name) -> (Severity, &'static str) {
    match name {
        Name::NotServing => (
            Critical,
            "bring missing workers back, and restart no frontend meanwhile; if their data is lost, run `tercet recover`",
        ),
        Name::QuorumLost => (
            Critical,
            "bring back any of the workers that other conditions name; if their data is lost, run `tercet recover`",
        ),
        Name::WriteQuorumLost => (Critical, "repair the databases that other conditions name"),
        Name::ShardStalled => (Critical, "look at the workers' disks, and for a script that does not end"),
        Name::CommandsFailing => {
            (Critical, "look for another condition; BUSY alone means overload or a long script")
        }
        Name::MaxmemoryReached => {
            (Critical, "delete keys, or use CONFIG SET to raise `maxmemory` or to choose an `allkeys` policy")
        }
        Name::GrowthRefused => (Critical, "enlarge the disks, or delete a tenth of the data"),
        Name::TooManyClients => (
            Critical,
            "find the client that leaks connections with CLIENT LIST and stop it, or raise the limit",
        ),
        Name::FrontendCutOff => (Critical, "check this machine's network, its MTU and its certificates"),
        Name::FrontendDown => (
            Warning,
            "start it, or take it out of the workers' setting `frontends` and restart them one by one",
        ),
        Name::SharedAddress => (Problem, "give each its own `resp-advertise`, and restart them one by one"),
        Name::SettingsDiffer => (Warning, "give all frontends the same value, and restart those that change"),
        Name::MemberDown => (Problem, "read its log, and run `tercet doctor worker` with its settings"),
        Name::WorkerGone => (Warning, "start it; if it is gone for good, say so with `tercet drain`"),
        Name::WorkerUnreachable => (
            Problem,
            "if it is stopped, start it; otherwise check its setting `advertise`, and the network on the way there",
        ),
        Name::WorkerNotVoting => (
            Warning,
            "keep all other workers running; if it lasts, check that its `advertise` can be reached",
        ),
        Name::WorkerRefused => {
            (Problem, "stop that process, unless it has the data that you want: the runbook has each cause")
        }
        Name::DatabaseFailing => (Problem, "read its PostgreSQL's log, and stop no other worker"),
        Name::TableLocked => (Problem, "wait for that session or end it, and stop no other worker"),
        Name::DurabilityOff => {
            (Critical, "turn the setting on, reload PostgreSQL, and run `sync` on its machine")
        }
        Name::WritesLost => {
            (Problem, "repeat the lost work; to lose none, fail over only to a synchronous standby")
        }
        Name::SlowCommits => (Warning, "check the load on its disk"),
        Name::DiskFilling => {
            (Warning, "enlarge the disk; deleting data or adding a worker only stops it from filling further")
        }
        Name::DiskNearlyFull => {
            (Problem, "enlarge the disk, or delete data: PostgreSQL stops when it is full")
        }
        Name::CopyingPaused => (
            Problem,
            "bring missing workers back, enlarge the disks, or add a worker; stop no worker meanwhile",
        ),
        Name::LossWouldNotFit => (Warning, "enlarge the disks, add a worker, or delete data"),
        Name::SharedServer => {
            (Warning, "add a worker with a server of its own, and `tercet drain` one that shares")
        }
        Name::VacuumBlocked => {
            (Warning, "end that transaction or drop that slot, since the tables grow meanwhile")
        }
        Name::UnderReplicated => {
            (Warning, "bring missing workers back, a lost one with an empty database, and stop no other one")
        }
        Name::DamagedKeys => {
            (Critical, "save the stored bytes as the runbook says, then DEL or SET each key")
        }
        Name::DamageBlocksKeys => (Critical, "bring missing workers back with their data"),
        Name::DamageUnrepaired => (
            Problem,
            "bring missing workers back; if none is missing, SET or DEL the damaged keys and run `tercet scrub`",
        ),
        Name::DamageFound => (Warning, "check its disk and memory, and run `tercet scrub`"),
        Name::SearchImpaired => (
            Critical,
            "drop an index, delete the damaged key, or raise `search-memory-bytes` if the frontends have the memory",
        ),
        Name::NotTheOriginal => (
            Problem,
            "give a copy its own location or `off`; `replace-original` locks the original out, so use it only if that \
             is gone for good",
        ),
        Name::ArchiveBehind => {
            (Problem, "run `tercet doctor frontend` with its settings; clients are not affected")
        }
        Name::ArchiveWithoutBase => (Warning, "wait for the base: new writes cannot be restored without it"),
        Name::FollowerBehind => {
            (Problem, "read the log of the follower or of `tercet import`, and the source's log")
        }
        Name::FollowerGone => {
            (Problem, "start its `tercet import --follow`, or give the site up with FOLLOW FORGET")
        }
        Name::FollowerIncomplete => {
            (Problem, "use a follower that can load them; the frontend's log names the keys")
        }
        Name::OutboxBehind => {
            (Problem, "remove the cause; the commands wait in the outbox, and none is lost")
        }
        Name::OutboxFailures => (
            Problem,
            "read the replies in `tercet_outbox.failed`, then call `tercet_outbox.resend()` or delete the rows",
        ),
        Name::Demoted => (Warning, "let it follow the other site, or undo it with `tercet promote --force`"),
        Name::ClockSkew => (Problem, "run NTP on every machine"),
        Name::SlowDns => {
            (Warning, "repair this machine's name servers; remembered addresses serve meanwhile")
        }
        Name::CertificateExpiring => {
            (Warning, "renew it, for example with `tercet certs`; no restart is needed")
        }
        Name::CertificateExpired => {
            (Critical, "renew it before any restart or failover, since new connections fail")
        }
        Name::BackgroundWorkFailing => (Warning, "remove the cause; the work is tried again by itself"),
        Name::WritesSlowed => (Warning, "write less, or give the workers more processors or faster disks"),
        Name::MixedVersions => (Warning, "finish the upgrade"),
    }
}
