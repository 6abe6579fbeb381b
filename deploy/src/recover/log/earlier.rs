//! Rescues the steps that only the log of earlier disks has.
//!
//! A log is trimmed once a quorum has each of its steps. If the disks are from different moments, a later disk may have
//! the trimmed log and yet have missed a step's put, which the earlier disks had not got either. The acknowledged write
//! is then only in their log, which the later one replaces.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tercet_common::{Content, Key};
use tercet_core::transactions::names::exit_marker;
use tercet_core::transactions::record::{Position, Redo};

use super::{KEYS_AT_ONCE, Log, Steps, add_step};
use crate::recover::doubtful::Dropped;
use crate::recover::report::Doubt;
use crate::recover::versions::{Copies, Held};

impl Log<'_> {
    /// Adds to the amendment the writes that only the log of outdated disks has. `newest` has the steps of the log that
    /// stays.
    pub(super) async fn rescue_earlier_steps(&mut self, newest: [&Steps; 2]) -> anyhow::Result<()> {
        let survivors = self.survivors;
        let partition = self.names.partition();
        let outdated = survivors.replicas(partition).filter(|(_, disk)| survivors.is_outdated(disk));
        let mut outdated = Vec::from_iter(outdated.map(|(index, _)| index));
        // One of these disks may in turn have trimmed steps that only another one has. The latest steps of a key count.
        outdated.sort_by_key(|index| Reverse(survivors.disks[*index].reached(partition).highest));
        let alone = outdated.chunks(1).filter(|_| outdated.len() > 1);
        let mut seen = BTreeSet::new();
        for disks in [&outdated[..]].into_iter().chain(alone).filter(|disks| !disks.is_empty()) {
            let mut earlier = Log { only: Some(disks), ..Log::new(survivors, self.names) };
            let (mut steps, cut_off) = earlier.seal().await?;
            // A step behind a gap may never have taken effect, so it must not displace the key's steps before the gap.
            let mut before_gap = steps.clone();
            before_gap.retain(|key, _| cut_off.contains_key(key));
            for (key, cut) in &cut_off {
                cut.iter().for_each(|step| add_step(steps.entry(key.clone()).or_default(), step.clone()));
            }
            for (key, steps) in steps.iter_mut().chain(&mut before_gap) {
                if let Some((first, redo)) = newest.iter().find_map(|newest| newest.get(key)?.first()) {
                    steps.retain(|(position, _)| position < first && matches!(redo, Redo::Edit { .. }));
                }
            }
            steps.retain(|key, steps| {
                let may_be_missed = !key.database().is_hidden() && !survivors.is_current(key.partition());
                may_be_missed && !steps.is_empty() && seen.insert(key.clone())
            });
            for keys in Vec::from_iter(steps.keys().cloned()).chunks(KEYS_AT_ONCE) {
                let markers =
                    Copies::read(&survivors.disks, &Vec::from_iter(keys.iter().map(exit_marker))).await?;
                let all = Copies::read(&survivors.disks, keys).await?;
                for ((key, copies), marker) in keys.iter().zip(all).zip(markers) {
                    let has_marker = !marker.versions().is_empty();
                    if let Some(steps) = before_gap.get(key).filter(|steps| !steps.is_empty()) {
                        self.rescue(&earlier, key, steps, &copies, has_marker).await?;
                    }
                    let may_be_void = has_marker || cut_off.contains_key(key);
                    self.rescue(&earlier, key, &steps[key], &copies, may_be_void).await?;
                }
            }
        }
        Ok(())
    }

    /// Stores the value that a key's steps in the `earlier` log give it, if the disks show that nothing was written
    /// since. If they leave that open, or if the steps `may_be_void`, the value is only saved.
    async fn rescue(
        &mut self,
        earlier: &Log<'_>,
        key: &Key,
        steps: &[(Position, Redo)],
        copies: &Copies,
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
        if is_overtaken && stored.is_some() && has_replica {
            let doubt = Doubt::NewerThanLog;
            // Edits alone give no value, since the stored version probably has them already.
            let result = result.filter(|_| !matches!(steps, [(_, Redo::Edit { .. }), ..]));
            self.amendment.dropped.extend(result.map(|result| Dropped { doubt, ..result }));
            self.amendment.doubts.push((doubt, key.clone()));
            return Ok(());
        }
        // The log that stays may go on with edits, which an import of the saved value must not undo.
        let later_edits = self.amendment.replayed.get(key).cloned().flatten().unwrap_or_default();
        if let Some(result) = result.as_mut().filter(|_| !later_edits.is_empty()) {
            let edits = [&result.edits[..], &later_edits[..]].concat();
            if survivors.is_readable(key, &result.content, &edits).await? {
                result.edits = edits;
            }
        }
        // A single disk may have been catching up, with an old log beside new keys.
        let ballot = |index: &usize| Held::ballot(&copies.held[*index]);
        let is_unchanged = disks.len() >= survivors.quorum(self.names.partition())
            && disks.iter().all(|index| ballot(index) == stored.as_ref().map(|row| row.ballot))
            && !is_overtaken
            && !may_be_void;
        if let [(_, Redo::Put(value))] = steps
            && is_unchanged
            && survivors.is_readable(key, value, &later_edits).await?
        {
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
