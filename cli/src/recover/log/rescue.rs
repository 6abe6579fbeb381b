//! Rescues the steps that only the log of earlier disks has.
//!
//! A log is trimmed once a quorum has each of its steps. If the disks are from different moments, a later disk may have
//! the trimmed log and yet have missed a step's put, which the earlier disks had not got either. The acknowledged write
//! is then only in their log, which the later one replaces.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tercet_common::{Content, Key};
use tercet_core::transactions::names::exit_marker;
use tercet_core::transactions::record::{Position, Redo};

use super::{Amendment, KEYS_AT_ONCE, Log, Steps, add_step};
use crate::recover::doubtful::Dropped;
use crate::recover::metadata::Metadata;
use crate::recover::report::Doubt;
use crate::recover::versions::{Copies, DiskCopy};

/// The latest steps of each key in the earlier logs, with the index of the log that has the first of them.
type Latest = BTreeMap<Key, (usize, Vec<(Position, Redo)>)>;

impl Log<'_> {
    /// Adds to the amendment the writes that only the log of outdated disks has. `newest` has the steps of the log that
    /// stays: those before its gap, and those behind it.
    pub(super) async fn rescue_earlier_steps(&mut self, newest: [&Steps; 2]) -> anyhow::Result<()> {
        // A value whose holder is lost replaces nothing.
        let mut usable = newest[0].clone();
        for (key, steps) in newest[0] {
            if let Some((_, Redo::Apart { name, .. })) = steps.first()
                && !self.amendment.replayed.contains_key(key)
                && self.named_row(name).await?.is_none()
            {
                usable.remove(key);
            }
        }
        let newest = [&usable, newest[1]];
        let survivors = self.survivors;
        let partition = self.names.partition();
        let outdated = survivors.replicas(partition).filter(|(_, disk)| survivors.is_outdated(disk));
        let mut outdated = Vec::from_iter(outdated.map(|(index, _)| index));
        // One of these disks may in turn have trimmed steps that only another one has. The latest steps of a key count.
        outdated.sort_by_key(|index| Reverse(survivors.disks[*index].reached(partition).highest));
        let alone = outdated.chunks(1).filter(|_| outdated.len() > 1);
        let (mut logs, mut before_gap, mut across_gap) = (Vec::new(), Latest::new(), Latest::new());
        for disks in [&outdated[..]].into_iter().chain(alone).filter(|disks| !disks.is_empty()) {
            let mut earlier = Log { only: Some(disks), ..Log::new(survivors, self.names) };
            let (mut steps, cut_off) = earlier.seal().await?;
            earlier.add_missed(&mut before_gap, logs.len(), steps.clone(), newest).await?;
            for (key, cut) in &cut_off {
                cut.iter().for_each(|step| add_step(steps.entry(key.clone()).or_default(), step.clone()));
            }
            earlier.add_missed(&mut across_gap, logs.len(), steps, newest).await?;
            logs.push((earlier, cut_off));
        }
        // A step behind a gap may never have taken effect, so it must not displace the key's steps before the gap.
        across_gap
            .retain(|key, (_, steps)| before_gap.get(key).is_none_or(|(_, before)| end(before) < end(steps)));
        let cut_offs = Vec::from_iter(logs.iter().map(|(_, cut_off)| cut_off).chain([newest[1]]));
        for (latest, is_behind_gap) in [(&before_gap, false), (&across_gap, true)] {
            for keys in Vec::from_iter(latest.keys().cloned()).chunks(KEYS_AT_ONCE) {
                let markers =
                    Copies::read(&survivors.disks, &Vec::from_iter(keys.iter().map(exit_marker))).await?;
                let all = Copies::read(&survivors.disks, keys).await?;
                for ((key, copies), marker) in keys.iter().zip(all).zip(markers) {
                    let (nth, steps) = &latest[key];
                    let may_be_void = is_behind_gap || !marker.versions().is_empty();
                    self.rescue(&logs[*nth].0, key, steps, &copies, &cut_offs, may_be_void).await?;
                }
            }
        }
        Ok(())
    }

    /// Adds to `latest` those of this log's steps that the keys' replicas may have missed, and that no later log
    /// replaces. This is the `nth` of the earlier logs, of which the latest comes first.
    async fn add_missed(
        &self,
        latest: &mut Latest,
        nth: usize,
        all: Steps,
        newest: [&Steps; 2],
    ) -> anyhow::Result<()> {
        let (survivors, disks) = (self.survivors, self.only.unwrap_or_default());
        let [before_gap, cut_off] = newest;
        for (key, mut steps) in all {
            if let Some(later) = before_gap.get(&key) {
                keep_base_of(later, &mut steps);
            } else if let Some((first, _)) = cut_off.get(&key).and_then(|cut| cut.first()) {
                steps.retain(|(position, _)| position < first);
            }
            let later = latest.get(&key).map_or_default(|(_, later)| later.clone());
            keep_base_of(&later, &mut steps);
            let is_internal = key.database().is_hidden() && Metadata::defined_in(&key).is_none();
            if steps.is_empty() || is_internal || survivors.is_current(key.partition()) {
                continue;
            }
            if !later.is_empty() {
                // A version that these disks lack is probably a newer base for the later edits than their steps are.
                let copies = Copies::read(&survivors.disks, std::slice::from_ref(&key)).await?;
                let stored = survivors.choose(&copies[0]).await?.row;
                if stored.is_some_and(|row| !disks.iter().any(|index| copies[0].held[*index].is(&row))) {
                    continue;
                }
            }
            steps.extend(later);
            latest.insert(key, (nth, steps));
        }
        Ok(())
    }

    /// Stores the value that a key's steps in the `earlier` log give it, if the disks show that nothing was written
    /// since. If they leave that open, or if the steps `may_be_void`, the value is only saved. `cut_offs` has the
    /// steps behind the gap of each log. [`Metadata`] is only named in the report.
    async fn rescue(
        &mut self,
        earlier: &Log<'_>,
        key: &Key,
        steps: &[(Position, Redo)],
        copies: &Copies,
        cut_offs: &[&Steps],
        may_be_void: bool,
    ) -> anyhow::Result<()> {
        let (survivors, disks) = (self.survivors, earlier.only.unwrap_or_default());
        let stored = survivors.choose(copies).await?.row;
        let is_later = Vec::from_iter((0..survivors.disks.len()).map(|index| !disks.contains(&index)));
        let is_overtaken = self.is_overtaken(copies, stored.as_ref(), &is_later);
        let content = stored.as_ref().map_or(Content::Tombstone, |row| row.content.clone());
        // Edits may rest on a version that is taken as deleted.
        let base = stored
            .clone()
            .or(earlier.choose(copies).await?.row)
            .map_or(Content::Tombstone, |row| row.content);
        let mut result = earlier.result(Doubt::OnlyInEarlierLog, key, steps, base).await?;
        if result.as_ref().is_some_and(|it| it.edits.is_empty() && it.content == content) {
            return Ok(());
        }
        // A version that the earlier disks lack is probably newer than the steps, but they may also have missed an older
        // one. If they are no replicas of the key, their lack of it says nothing.
        let has_replica = survivors.replicas(key.partition()).any(|(index, _)| disks.contains(&index));
        let has_later_step =
            cut_offs.iter().filter_map(|cut_off| cut_off.get(key)).flatten().any(|(position, redo)| {
                Some(*position) > end(steps) && matches!(redo, Redo::Put(value) if *value == content)
            });
        if stored.is_some() && (has_later_step || is_overtaken && has_replica) {
            let doubt = Doubt::NewerThanLog;
            // Edits alone give no value, since the stored version probably has them already.
            let result = result.filter(|_| !matches!(steps, [(_, Redo::Edit { .. }), ..]));
            self.amendment.dropped.extend(result.map(|result| Dropped { doubt, ..result }));
            self.amendment.doubts.push((doubt, key.clone()));
            return Ok(());
        }
        // The log that stays may go on with edits, which an import of the saved value must not undo.
        let later = self.amendment.replayed.get(key).cloned().flatten();
        let (later_edits, later_expiry) = later.map(|later| (later.bytes, later.expires_at)).unzip();
        let later_edits = later_edits.unwrap_or_default();
        if let Some((result, expires_at)) = result.as_mut().zip(later_expiry) {
            let edits = [&result.edits[..], &later_edits[..]].concat();
            if survivors.is_readable(key, &result.content, &edits).await? {
                result.content = result.content.expiring(expires_at);
                result.edits = edits;
            }
        }
        // A single disk may have been catching up, with an old log beside new keys.
        let ballot = |index: &usize| DiskCopy::ballot(&copies.held[*index]);
        let is_unchanged = disks.len() >= survivors.quorum(self.names.partition())
            && disks.iter().all(|index| ballot(index) == stored.as_ref().map(|row| row.ballot))
            && !is_overtaken
            && !may_be_void;
        if let [(_, Redo::Put(value))] = steps
            && is_unchanged
            && !key.database().is_hidden()
            && survivors.is_readable(key, value, &later_edits).await?
        {
            // The earlier log may have lost a later batch. The replay of an incomplete log saves the value itself.
            if !(self.amendment.is_incomplete && self.amendment.replayed.contains_key(key)) {
                self.amendment.dropped.push(Dropped::whole(Doubt::LogIncomplete, key.clone(), content));
            }
            self.amendment.rows.push(survivors.new_row(key.clone(), value.clone()));
            self.amendment.replayed_databases.insert(key.database());
            self.amendment.doubts.push((Doubt::FromEarlierLog, key.clone()));
        } else {
            self.amendment.dropped.extend(result);
            self.amendment.doubts.push((Doubt::OnlyInEarlierLog, key.clone()));
        }
        Ok(())
    }
}

impl Amendment {
    /// Leaves each key at most once under each doubt, since a file can have only one value for it. A key's second value
    /// is from behind a gap, and moves to that file, unless the log that stays has a later one there.
    pub(super) fn separate_repeated_keys(&mut self) {
        let mut saved = BTreeSet::new();
        for mut dropped in std::mem::take(&mut self.dropped) {
            if saved.contains(&(dropped.doubt, dropped.key.clone())) {
                dropped.doubt = Doubt::BehindGap;
                self.doubts.push((Doubt::BehindGap, dropped.key.clone()));
            }
            if saved.insert((dropped.doubt, dropped.key.clone())) {
                self.dropped.push(dropped);
            }
        }
        let mut named = BTreeSet::new();
        self.doubts.retain(|doubt| named.insert(doubt.clone()));
    }
}

/// Keeps the `steps` on which a key's `later` ones rest. There are none if those begin with a whole value.
fn keep_base_of(later: &[(Position, Redo)], steps: &mut Vec<(Position, Redo)>) {
    if let Some((first, redo)) = later.first() {
        steps.retain(|(position, _)| position < first && matches!(redo, Redo::Edit { .. }));
    }
}

/// Returns the position of the last step.
fn end(steps: &[(Position, Redo)]) -> Option<Position> {
    steps.last().map(|(position, _)| *position)
}
