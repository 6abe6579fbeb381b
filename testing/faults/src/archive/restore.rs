//! Restores into another cluster: of many moments, from a damaged archive, and with an interruption.

use std::collections::BTreeSet;
use std::process::Stdio;

use anyhow::{Context, ensure};
use rand::RngExt;
use rand::seq::IndexedRandom;
use tercet_harness::up::Up;

use super::history::{connect, now};
use super::record::Record;
use super::state::{Replay, State, ask, flat};
use super::store::Output;
use super::{Row, Trial};

impl Trial<'_> {
    /// Empties `target` and restores `moment` into it, or the latest one if none is given. Returns the command's
    /// output.
    async fn restore(&self, target: &Up, moment: Option<u64>) -> anyhow::Result<Output> {
        empty(target).await?;
        let (resp, at) =
            (target.resp().to_string(), moment.map(|ms| format!("--at=@{}.{:03}", ms / 1_000, ms % 1_000)));
        let args = ["restore", &self.store.url, "--resp", &resp].into_iter().chain(at.as_deref());
        self.store.tercet(&Vec::from_iter(args)).await
    }

    async fn restored(&self, target: &Up, moment: Option<u64>) -> anyhow::Result<State> {
        let output = self.restore(target, moment).await?;
        ensure!(output.succeeded, "restoring {moment:?}: {}", output.text);
        State::of(target.resp()).await
    }

    pub(super) async fn check_moments(&self, record: &Record, target: &Up) -> anyhow::Result<()> {
        let status = self.store.reaches(record.ended).await?;
        let (writes, mib) = (record.steps.len(), status.bytes >> 20);
        self.say(&format!(
            "{writes} writes; {mib} MiB in {} objects; bases: {}",
            status.objects, status.bases
        ));
        let (first, last) = (status.spans[0].from_ms, status.spans[status.spans.len() - 1].to_ms);
        ensure!(status.gaps.is_empty() != (self.row == Row::Gap), "wrong gaps: {status:?}");
        ensure!((first > record.begun) == (self.row == Row::Retention), "wrong start: {status:?}");
        ensure!(last - first >= super::RETENTION_MS, "too little is kept: {status:?}");
        let verified = self.store.tercet(&["archive", "verify", &self.store.url]).await?;
        ensure!(verified.succeeded, "verify: {}", verified.text);
        for outside in
            status.gaps.iter().map(|gap| gap.from_ms.midpoint(gap.to_ms)).chain([first - 1, last + 1])
        {
            ensure!(
                !self.restore(target, Some(outside)).await?.succeeded,
                "{outside} is in no span, but was restored"
            );
        }

        let (mut moments, mut rng) = (BTreeSet::new(), self.seed.rng("moments"));
        let is_covered =
            |moment: &u64| status.spans.iter().any(|span| (span.from_ms..=span.to_ms).contains(moment));
        let flushes = record.steps.iter().filter(|step| step.lane.is_empty());
        while moments.len() < self.args.moments.into() {
            let moment = match record.events.choose(&mut rng).filter(|_| rng.random()) {
                Some(event) => rng.random_range(event - 200..event + 500),
                None => rng.random_range(record.begun..record.ended),
            };
            // Each shard is emptied at a moment of its own.
            let is_amid_flush = flushes.clone().any(|flush| (flush.sent..=flush.answered).contains(&moment));
            if is_covered(&moment) && !(self.is_sharded() && is_amid_flush) {
                moments.insert(moment);
            }
        }
        moments.extend(flushes.flat_map(|flush| [flush.sent - 1, flush.answered + 1]).filter(is_covered));
        moments.extend(status.spans.iter().flat_map(|span| [span.from_ms, span.to_ms]));
        let mut replay = Replay::new(&record.steps)?;
        for moment in moments {
            let found = self.restored(target, Some(moment)).await?;
            replay.check(&found, moment).await.with_context(|| format!("the restore of {moment}"))?;
            self.say(&format!("{moment} matches: {} keys, libraries and users", found.len()));
        }
        Ok(())
    }

    /// Stores keys before and after switching the archive on, so that both a base and the log hold
    /// some. There is no failover, so each object is needed.
    pub(super) async fn fill(&self, up: &mut Up) -> anyhow::Result<State> {
        for round in 0..3 {
            let pairs = Vec::from_iter((0..2_000).map(|n| format!("key:{round}:{n} {n:01000}"))).join(" ");
            ask(&mut connect(up.resp()).await?, &format!("MSET {pairs}; RPUSH list {pairs}; INCR rounds"))
                .await?;
            if round == 0 {
                up.cut_power().await?;
                up.env.extend(self.store.settings().map(|(name, value)| (name.to_owned(), value.to_owned())));
                up.start_again(1).await?;
            }
            self.store.reaches(now()).await?;
        }
        State::of(up.resp()).await
    }

    /// Damages objects of the archive in turn. Checks that `verify` names each, and that a restore is either right, or
    /// fails and writes nothing.
    pub(super) async fn check_damage(&self, expected: &State, target: &Up) -> anyhow::Result<()> {
        let (names, mut rng) = (self.store.list().await?, self.seed.rng("damage"));
        let blank = State::of(target.resp()).await?;
        let mut victims = BTreeSet::new();
        for kind in ["archive", "/head", "/bases/", "/parts/", "/log/"] {
            let all = Vec::from_iter(names.iter().filter(|name| name.contains(kind)));
            victims.extend(all.choose(&mut rng).into_iter().chain(all.last()).copied());
        }
        for name in victims {
            let sound = self.store.read(name).await?;
            let mut flipped = sound.clone();
            flipped[rng.random_range(0..sound.len())] ^= 1;
            let other =
                names.iter().rfind(|other| *other != name && other.contains("/log/")).context("no log")?;
            for (damage, bytes) in [
                ("has a flipped bit", Some(flipped)),
                ("is cut short", Some(sound[..sound.len() / 2].to_vec())),
                ("holds another object", Some(self.store.read(other).await?)),
                ("is missing", None),
            ] {
                self.store.write(name, bytes).await?;
                let verified = self.store.tercet(&["archive", "verify", &self.store.url]).await?;
                // The rest of a missing object's name is lost with it.
                let is_pattern =
                    |word: &str| word.strip_suffix('*').is_some_and(|start| name.starts_with(start));
                let is_named =
                    verified.text.contains(name) || verified.text.split_whitespace().any(is_pattern);
                ensure!(
                    !verified.succeeded && is_named,
                    "{name} {damage}, but verify says: {}",
                    verified.text
                );
                let restore = self.restore(target, None).await?;
                let found = State::of(target.resp()).await?;
                found
                    .check(if restore.succeeded { expected } else { &blank })
                    .context(format!("{name} {damage}"))?;
                self.say(&format!("{name} {damage}: {}", restore.text.lines().last().unwrap_or_default()));
            }
            self.store.write(name, Some(sound)).await?;
        }
        Ok(())
    }

    /// Kills a restore once it has loaded some keys, and runs it again.
    pub(super) async fn check_resuming(&self, expected: &State, target: &Up) -> anyhow::Result<()> {
        empty(target).await?;
        let args = ["restore", &self.store.url, "--resp", &target.resp().to_string()];
        let mut child = self.store.command(&args).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        let mut server = connect(target.resp()).await?;
        let sample = Vec::from_iter((0..100).map(|n| format!("key:0:{n}")));
        while redis::Cmd::exists(&sample).query_async::<u64>(&mut server).await? < 30 {
            ensure!(child.try_wait()?.is_none(), "the restore ended before it could be interrupted");
        }
        child.kill().await?;
        ensure!(State::of(target.resp()).await? != *expected, "the restore was interrupted too late");
        let output = self.store.tercet(&args).await?;
        ensure!(output.succeeded, "resuming: {}", output.text);
        State::of(target.resp()).await?.check(expected).context("the resumed restore")?;
        self.say("a killed restore resumes");
        Ok(())
    }

    /// Checks that `second`, another cluster with the same archive in its settings, serves clients, reports a problem,
    /// and leaves the archive alone.
    pub(super) async fn check_second_cluster(&self, expected: &State, second: &Up) -> anyhow::Result<()> {
        ask(&mut connect(second.resp()).await?, "SET intruder 1; INCR rounds").await?;
        self.say(&format!("a second cluster: {}", self.reported_problem(second).await?));
        self.store.reaches(now()).await?;
        self.restored(second, None).await?.check(expected).context("beside a second cluster")?;
        empty(second).await
    }
}

async fn empty(target: &Up) -> anyhow::Result<()> {
    let mut server = connect(target.resp()).await?;
    for user in flat(&ask(&mut server, "FLUSHALL; FUNCTION FLUSH; ACL USERS").await?[2]) {
        if user != "default" {
            ask(&mut server, &format!("ACL DELUSER {user}")).await?;
        }
    }
    Ok(())
}
