//! Stores the source's stream, as `tercet import --follow` brings it.
//!
//! Each command of the importer names the cursor that it continues from, and stores the next one in the same
//! transaction as its steps. So no step is skipped or applied twice, whichever process fails, and however many
//! importers run.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use prost::Message;
use tercet_commands::{CommandError, Server};
use tercet_common::{Content, Database, Key};
use tercet_coordinator::databases::role::Role;
use tercet_coordinator::transaction::Intent;
use tercet_coordinator::{Accuracy, Change, CommitError, Loading, Need, OpError, Transaction};
use tercet_core::transactions::names;
use tercet_proto::frontends::site_frame::Kind;
use tercet_proto::frontends::{FollowerProgress, SiteFrame};
use tercet_runner::Failure;
use tokio::time::sleep;

use super::room::{FrameAction, Shortage};
use super::{Site, new_cursor, refusal};
use crate::apply::{self, Outcome, Rules, leading_keys};
use crate::lineage::keeps_data;
use crate::wire::{self, KeyStep, Received, followed_by_writes};

const TOO_FEW_SPARES: &str =
    "there are too few spare databases for a snapshot; lower the setting `databases` to at most 3000";

/// The part of the source's stream to which a frame's steps belong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Snapshot,
    /// The end of a snapshot, which replaces the cluster's data with the staged snapshot.
    SnapshotEnd,
    Writes,
}

/// Says which of the frontend's cached documents, the function libraries and the definitions of search indexes, may
/// have been replaced by the applied steps.
#[derive(Default)]
pub struct Applied {
    pub functions: bool,
    pub indexes: bool,
}

/// Makes an `OUTOFSTEP` error, which tells the importer to ask for the cursor and to connect to the source again.
fn out_of_step(text: &str) -> Failure {
    CommandError::text(format!("OUTOFSTEP {text}")).into()
}

fn elsewhere() -> Failure {
    out_of_step("this cluster is at another place of the stream; another importer may be running")
}

/// Makes the error of a site whose disks are full, which tells the importer to try again later.
fn full(advice: impl std::fmt::Display) -> Failure {
    let text = format!("OOM this second site's disks are full up to 'disk-reserve-bytes'{advice}");
    CommandError::text(text).into()
}

/// Returns the progress that a second site stores together with `frame`, given its progress `before` that frame.
fn progress_after(frame: &SiteFrame, before: FollowerProgress) -> FollowerProgress {
    FollowerProgress {
        cursor: frame.to.clone(),
        moment: frame.moment.or(before.moment.map(followed_by_writes)),
        place: frame.place.clone(),
        mark: frame.mark,
        upstream: frame.upstream.clone(),
        held_bytes: before.held_bytes,
        ..FollowerProgress::default()
    }
}

impl Site {
    /// Stores an encoded [`SiteFrame`], all or none. It may be repeated after any error. Returns whether the importer
    /// is to ask the source to choose this site for a promotion.
    pub async fn take(&self, frame: &[u8], applied: &mut Applied) -> Result<bool, Failure> {
        self.check_unsharded()?;
        let mut frame = SiteFrame::decode(frame).map_err(|_| refusal(wire::DAMAGED))?;
        let is_name = |name: &String| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
        if frame.upstream.is_empty() || !frame.upstream.iter().chain([&frame.to]).all(is_name) {
            return Err(refusal(wire::DAMAGED));
        }
        match Kind::try_from(frame.kind).map_err(|_| refusal(wire::DAMAGED))? {
            Kind::Begin | Kind::Switch => self.turn_to_source(&frame).await?,
            Kind::Copy => {
                // The copy's moment is not that of the data that clients see.
                let horizon_ms = frame.moment.take().map(|moment| moment.horizon_ms);
                self.store(Part::Snapshot, &frame, applied).await?;
                horizon_ms.inspect(|ms| self.shared.copy_horizon_ms.store(*ms, Ordering::SeqCst));
            }
            Kind::Finish => self.store(Part::SnapshotEnd, &frame, applied).await?,
            Kind::Writes => self.store(Part::Writes, &frame, applied).await?,
            Kind::Reset => self.forget_place(&frame.from).await?,
        }
        Ok(self.shared.wants_promotion.swap(false, Ordering::SeqCst))
    }

    /// Begins a copy of the frame's source, or follows it at once. The source has admitted this cluster as it was at
    /// the frame's first cursor.
    async fn turn_to_source(&self, frame: &SiteFrame) -> Result<(), Failure> {
        // Asked first, so that an importer which has lost a race holds no client up.
        let seen = self.progress().await?;
        if seen.as_ref().is_some_and(|seen| seen.cursor == frame.to) {
            return Ok(());
        }
        self.check_admitted(seen.as_ref(), frame).await?;
        let source = frame.upstream[0].clone();
        self.leave_own_sites(&source, frame.is_foreign).await;
        let mut transaction = self.lock_exclusively().await?;
        let before = self.progress_in(&transaction);
        self.check_admitted(before.as_ref(), frame).await?;
        self.shared.copy_horizon_ms.store(0, Ordering::SeqCst);
        let staging = match frame.kind() {
            Kind::Begin => transaction.find_staging().await?.ok_or_else(|| refusal(TOO_FEW_SPARES))?,
            _ => Vec::new(),
        };
        transaction.set_role(Role::Follower { source, staging }).await?;
        Ok(self.commit(transaction, Vec::new(), progress_after(frame, before.unwrap_or_default())).await?)
    }

    /// Stops keeping changes for the cluster that is to be the source. If that `is_foreign`, and so may lack writes of
    /// this cluster, the other sites are kept from giving those up too.
    async fn leave_own_sites(&self, source: &str, is_foreign: bool) {
        let Some(spool) = self.spool() else { return };
        spool.forget(source).await;
        if is_foreign {
            spool.forget_history().await;
        }
    }

    async fn check_admitted(
        &self,
        progress: Option<&FollowerProgress>,
        frame: &SiteFrame,
    ) -> Result<(), Failure> {
        if progress.map_or("", |progress| &progress.cursor) != frame.from {
            return Err(elsewhere());
        }
        // Following would discard the data of a cluster that takes writes, and those do not change the cursor.
        match self.coordinator.role() {
            Role::Primary if progress.is_some() => Err(refusal(keeps_data("this cluster was promoted"))),
            Role::Primary if !self.is_empty().await? => {
                Err(refusal(keeps_data("this cluster has keys of its own")))
            }
            _ => Ok(()),
        }
    }

    /// Stores a frame that has steps.
    async fn store(&self, part: Part, frame: &SiteFrame, applied: &mut Applied) -> Result<(), Failure> {
        let steps = wire::decode(&frame.steps, self.coordinator.databases()).map_err(refusal)?;
        for step in &steps {
            let databases = match step {
                Received::Key(key, _) => [Some(key.database()), None],
                Received::Swap(one, other) => [Some(*one), Some(*other)],
                Received::Flush(_) => [None; 2],
            };
            if let Some(cache) = databases.into_iter().flatten().find(|it| self.coordinator.is_cache(*it)) {
                let text =
                    format!("database {cache} is durable at the source, but here it is in `cache-databases`");
                return Err(refusal(text));
            }
            match step {
                Received::Key(key, _) if key.database().is_hidden() => {
                    applied.functions |= *key == names::functions();
                    applied.indexes |= *key == names::indexes();
                }
                _ if part == Part::SnapshotEnd => return Err(refusal("these steps cannot end a snapshot")),
                Received::Flush(_) | Received::Swap(..) => applied.indexes |= part == Part::Writes,
                Received::Key(..) => {}
            }
        }
        let cause = match Box::pin(self.store_steps(part, frame, steps)).await {
            Ok(FrameAction::Store(pause)) => {
                if !pause.is_zero() {
                    sleep(pause).await;
                }
                return Ok(());
            }
            Ok(FrameAction::AwaitEmptying) => return Err(OpError::Loading(Loading::Flushing).into()),
            Ok(FrameAction::AwaitDeletions { goal_bytes }) => {
                return Err(full(format_args!(
                    "; add space, or delete keys at the source until its used_memory_dataset is below {goal_bytes}"
                )));
            }
            Ok(FrameAction::NoRoom { goal_bytes }) => {
                return Err(full(format_args!(
                    ", and what it lacks does not fit beside its data; add space, or make sure that the source's \
                     used_memory_dataset is below {goal_bytes} and send FOLLOW DISCARD to the site, which then has no \
                     keys until its new copy is complete"
                )));
            }
            Ok(FrameAction::Copy) => "the disks have room for the source's data but not for its stream",
            Err(Failure::Op(OpError::Damaged)) => "a key is damaged or does not fit the stream",
            Err(Failure::Op(error @ (OpError::ValueTooLarge { .. } | OpError::TooManyElements { .. }))) => {
                return Err(refusal(format_args!(
                    "{error}; give this cluster's frontends the source's `value-bytes-max`, `collection-bytes-max` and \
                     `collection-len-max`, and start the import again"
                )));
            }
            Err(failure) => return Err(failure),
        };
        self.forget_place(&frame.from).await?;
        Err(out_of_step(&format!("{cause}, so a new snapshot is needed")))
    }

    /// Deletes the data of a second site, so that its next copy needs no room beside that. The site keeps its mark, and
    /// so still follows no source that lacks its writes.
    pub async fn discard(&self) -> Result<(), Failure> {
        let mut transaction = self.lock_exclusively().await?;
        let Role::Follower { source, .. } = self.coordinator.role() else {
            return Err(refusal("only a second site can discard its data"));
        };
        let before = self.progress_in(&transaction).unwrap_or_default();
        let empty = transaction.find_staging().await?.ok_or_else(|| refusal(TOO_FEW_SPARES))?;
        transaction.set_role(Role::Follower { source: source.clone(), staging: empty }).await?;
        // The site counts as loading a copy from here on, so that its own followers do not take its empty databases.
        let staging = transaction.find_staging().await?.ok_or_else(|| refusal(TOO_FEW_SPARES))?;
        self.shared.known.lock().moment = None;
        self.shared.copy_horizon_ms.store(0, Ordering::SeqCst);
        self.adopt_copy(&mut transaction).await?;
        transaction.set_role(Role::Follower { source, staging }).await?;
        let progress =
            FollowerProgress { cursor: new_cursor(), moment: None, place: None, held_bytes: 0, ..before };
        Ok(self.commit(transaction, Vec::new(), progress).await?)
    }

    /// Puts the staged databases in the place of the clients'. The spool does not show their keys, so the cluster's own
    /// second sites need a new copy.
    async fn adopt_copy(&self, transaction: &mut Transaction) -> Result<(), OpError> {
        if let Some(spool) = self.spool() {
            spool.drop_sites("this cluster's data is replaced by a copy of its own source").await;
        }
        transaction.adopt_staging().await
    }

    /// Describes the shortage of disk space, if there is one. It ignores `maxmemory`, which a follower leaves to its
    /// source as a Redis replica does.
    async fn shortage(&self) -> Result<Option<Shortage>, OpError> {
        let disks = self.coordinator.hub().disks().state();
        if !disks.is_short {
            return Ok(None);
        }
        let counts = self.coordinator.as_stored().count(Accuracy::Any).await?;
        let (layout, disk) = (self.coordinator.engine().numbering.layout(), disks.tightest);
        let mut shortage = Shortage { disk, held_bytes: 0, staged_bytes: 0, is_emptying: false };
        for (stored, count) in counts {
            shortage.held_bytes += count.bytes;
            shortage.staged_bytes += if layout.role.staging().contains(&stored) { count.bytes } else { 0 };
            shortage.is_emptying |= layout.retired.contains(&stored);
        }
        Ok(Some(shortage))
    }

    /// Makes the next connection begin with a copy, if the cluster is still at this cursor.
    async fn forget_place(&self, cursor: &str) -> Result<(), OpError> {
        let transaction = self.lock_progress().await?;
        let Some(before) = self.progress_in(&transaction).filter(|it| it.cursor == cursor) else {
            return Ok(());
        };
        self.commit(transaction, Vec::new(), FollowerProgress { cursor: new_cursor(), place: None, ..before })
            .await
    }

    /// Applies a frame's steps and stores its progress in one transaction, unless the returned verdict says that
    /// the disks have no room for them. A frame that is stored already changes nothing. The role and the staged databases change only together with the cursor.
    async fn store_steps(
        &self,
        part: Part,
        frame: &SiteFrame,
        mut steps: Vec<Received>,
    ) -> Result<FrameAction, Failure> {
        let (role, shortage) = (self.coordinator.role(), self.shortage().await?);
        let makes_room =
            part == Part::SnapshotEnd || steps.iter().any(|step| matches!(step, Received::Flush(_)));
        let is_exclusive = part == Part::SnapshotEnd || leading_keys(&steps).count() < steps.len();
        let mut transaction = if is_exclusive {
            self.lock_exclusively().await?
        } else {
            if part == Part::Snapshot {
                self.stage(&mut steps, role.staging())?;
            }
            self.lock_keys(&steps).await?
        };
        let before = self.progress_in(&transaction).unwrap_or_default();
        if before.cursor == frame.to {
            transaction.commit(Vec::new()).await.map_err(CommitError::refusal)?;
            return Ok(FrameAction::Store(Duration::ZERO));
        }
        let present = self.coordinator.role();
        let Role::Follower { staging, .. } = &present else {
            return Err(out_of_step("this cluster no longer follows"));
        };
        let staged = if part == Part::Writes { 0 } else { self.coordinator.databases().into() };
        if before.cursor != frame.from || staging.len() != staged || present != role {
            return Err(elsewhere());
        }
        match part {
            Part::SnapshotEnd => self.adopt_copy(&mut transaction).await?,
            Part::Snapshot if is_exclusive => {
                let staging = restage(&mut transaction, &mut steps, staging).await?;
                self.stage(&mut steps, &staging)?;
            }
            Part::Snapshot | Part::Writes => {}
        }
        let rules = Rules {
            skips_absent: frame.place.as_ref().is_some_and(|place| place.copy.is_some() || place.lacks_keys),
            has_events: part == Part::Writes,
        };
        let Outcome { mut changes, written, added_bytes } =
            apply::run(&mut transaction, &steps, rules).await.map_err(CommitError::refusal)?;
        if (written.member_expiry || written.blessing) && self.coordinator.hub().has_earlier_release() {
            tracing::warn!(
                "the source has blessed keys or expiring set members: finish the upgrade of this site"
            );
            return Err(OpError::Busy(tercet_coordinator::Busy::Workers).into());
        }
        let (mut progress, mut verdict) = (progress_after(frame, before), FrameAction::Store(Duration::ZERO));
        if let Some(shortage) = shortage {
            let held_bytes = shortage.held_bytes.max(progress.held_bytes);
            let added = if makes_room { 0 } else { added_bytes };
            verdict =
                Shortage { held_bytes, ..shortage }.judge(added, part == Part::Snapshot, frame.source_bytes);
            if !matches!(verdict, FrameAction::Store(_)) {
                return Ok(verdict);
            } else if !shortage.is_emptying {
                progress.held_bytes = held_bytes;
            }
        } else if let Some(bytes) =
            frame.source_bytes.filter(|bytes| frame.moment.is_some() && *bytes < u64::MAX)
        {
            // A frame with a moment ends a round of the spool, so the site has about as much data as its source.
            progress.held_bytes = bytes;
        }
        // The source writes these keys past its log, so the spool lacks them.
        let marks = written.field_expiry && !self.shared.has_field_expiry.load(Ordering::Relaxed);
        let marks_blessing = written.blessing && !self.coordinator.hub().blessings().is_marked();
        for marker in marks.then(names::field_expiry).into_iter().chain(marks_blessing.then(names::blessings))
        {
            transaction.extend(vec![marker.clone()]).await.map_err(CommitError::refusal)?;
            changes.push((marker, Change::Write(Content::string("", None))));
        }
        let has_changes = !changes.is_empty();
        self.commit(transaction, changes, progress).await?;
        self.shared.has_field_expiry.fetch_or(marks, Ordering::Relaxed);
        if marks_blessing {
            self.coordinator.hub().blessings().marked();
        }
        if has_changes {
            self.coordinator.waiters().recheck_all();
        }
        Ok(verdict)
    }

    /// Locks the progress and the steps' keys, and reads no more of each than its steps need. So a new expiry does
    /// not load a large value, and is not stored with it.
    async fn lock_keys(&self, steps: &[Received]) -> Result<Transaction, OpError> {
        let is_edit = |step: &KeyStep| matches!(step, KeyStep::Edit { edits, .. } if !edits.is_empty());
        let edited =
            Vec::from_iter(leading_keys(steps).filter(|(_, step)| is_edit(step)).map(|(key, _)| key.clone()));
        let whole = HashSet::<&Key>::from_iter(&edited);
        let others = leading_keys(steps)
            .map(|(key, _)| key)
            .filter(|key| !whole.contains(key))
            .cloned()
            .collect::<Vec<_>>();
        if others.is_empty() {
            return self
                .coordinator
                .lock([edited, vec![names::progress()]].concat(), Need::Whole, Intent::Upkeep)
                .await;
        }
        let only_replaces = leading_keys(steps).all(|(_, step)| !matches!(step, KeyStep::Edit { .. }));
        let need = if only_replaces { Need::Nothing } else { Need::Outline };
        let mut transaction = self.coordinator.lock(others, need, Intent::Upkeep).await?;
        transaction.extend([edited, vec![names::progress()]].concat()).await.map_err(CommitError::refusal)?;
        Ok(transaction)
    }

    /// Moves the keys in the steps of a snapshot to the `staging` databases, where clients cannot see them until
    /// the snapshot is complete.
    fn stage(&self, steps: &mut [Received], staging: &[Database]) -> Result<(), Failure> {
        let numbering = self.coordinator.numbering();
        for step in steps {
            let Received::Key(key, _) = step else {
                return Err(refusal("these steps are no part of a snapshot"));
            };
            if !key.database().is_hidden() {
                let stored = staging.get(usize::from(key.database().get()));
                let stored = stored.ok_or_else(|| out_of_step("no snapshot is being loaded"))?;
                *key = key.clone().within(numbering.shown(*stored));
            }
        }
        Ok(())
    }
}

/// Takes the leading flushes and swaps off `steps`, and applies them to the `staging` databases of the copy that is
/// loading. Returns the new list of staging databases.
async fn restage(
    transaction: &mut Transaction,
    steps: &mut Vec<Received>,
    staging: &[Database],
) -> Result<Vec<Database>, Failure> {
    let mut kept = Vec::from_iter(staging.iter().copied().map(Some));
    let count = steps.iter().take_while(|step| !matches!(step, Received::Key(..))).count();
    for step in steps.drain(..count) {
        match step {
            Received::Flush(databases) => {
                let flushed = kept
                    .iter_mut()
                    .take(usize::from(databases.last.get()) + 1)
                    .skip(databases.first.get().into());
                flushed.for_each(|stored| *stored = None);
            }
            Received::Swap(one, other) => kept.swap(one.get().into(), other.get().into()),
            Received::Key(..) => {}
        }
    }
    transaction.restage(kept).await?.ok_or_else(|| refusal(TOO_FEW_SPARES))
}
