//! Rescues the steps that only the log of earlier disks has.
//!
//! A log is trimmed once a quorum has each of its steps. If the disks are from different moments, a later disk may have
//! the trimmed log and yet have missed a step's put, which the earlier disks had not got either. The acknowledged write
//! is then only in their log, which the later one replaces.

use std::collections::BTreeSet;

use tercet_common::{Content, Key};
use tercet_core::transactions::names::exit_marker;
use tercet_core::transactions::record::{Position, Redo};

use super::{KEYS_AT_ONCE, Log, Steps};
use crate::recover::report::Doubt;
use crate::recover::versions::{Copies, Held};

impl Log<'_> {
    /// Adds to the amendment the writes that only the log of outdated disks has. `newest` has the steps of the log that
    /// stays.
    pub(super) async fn rescue_earlier_steps(&mut self, newest: [&Steps; 2]) -> anyhow::Result<()> {
        let survivors = self.survivors;
        let outdated =
            survivors.replicas(self.names.partition()).filter(|(_, disk)| survivors.is_outdated(disk));
        let outdated = Vec::from_iter(outdated.map(|(index, _)| index));
        // One of these disks may in turn have trimmed steps that only another one has.
        let alone = outdated.chunks(1).filter(|_| outdated.len() > 1);
        let mut seen = BTreeSet::new();
        for disks in [&outdated[..]].into_iter().chain(alone).filter(|disks| !disks.is_empty()) {
            let mut earlier = Log { only: Some(disks), ..Log::new(survivors, self.names) };
            let (mut steps, _) = earlier.seal().await?;
            steps.retain(|key, steps| {
                if let Some((first, redo)) = newest.iter().find_map(|newest| newest.get(key)?.first()) {
                    steps.retain(|(position, _)| position < first && matches!(redo, Redo::Edit { .. }));
                }
                let may_be_missed = !key.database().is_hidden() && !survivors.is_current(key.partition());
                may_be_missed && !steps.is_empty() && seen.insert(key.clone())
            });
            for keys in Vec::from_iter(steps.keys().cloned()).chunks(KEYS_AT_ONCE) {
                let markers =
                    Copies::read(&survivors.disks, &Vec::from_iter(keys.iter().map(exit_marker))).await?;
                let all = Copies::read(&survivors.disks, keys).await?;
                for ((key, copies), marker) in keys.iter().zip(all).zip(markers) {
                    self.rescue(&earlier, key, &steps[key], &copies, !marker.versions().is_empty()).await?;
                }
            }
        }
        Ok(())
    }

    /// Stores the value that a key's steps in the `earlier` log give it, if the disks show that nothing was written
    /// since. If they leave that open, the value is only saved.
    async fn rescue(
        &mut self,
        earlier: &Log<'_>,
        key: &Key,
        steps: &[(Position, Redo)],
        copies: &Copies,
        has_exit_marker: bool,
    ) -> anyhow::Result<()> {
        let (survivors, disks) = (self.survivors, earlier.only.unwrap_or_default());
        let stored = survivors.choose(copies).await?.row;
        let is_later = Vec::from_iter((0..survivors.disks.len()).map(|index| !disks.contains(&index)));
        let is_overtaken = self.is_overtaken(copies, stored.as_ref(), &is_later);
        let content = stored.as_ref().map_or(Content::Tombstone, |row| row.content.clone());
        let result = earlier.result(Doubt::OnlyInEarlierLog, key, steps, content.clone()).await?;
        let is_applied = result.as_ref().is_some_and(|it| it.edits.is_empty() && it.content == content);
        if is_applied || is_overtaken && stored.is_some() {
            return Ok(());
        }
        // A single disk may have been catching up, with an old log beside new keys.
        let ballot = |index: &usize| Held::ballot(&copies.held[*index]);
        let is_unchanged = disks.len() >= survivors.quorum(self.names.partition())
            && disks.iter().all(|index| ballot(index) == stored.as_ref().map(|row| row.ballot))
            && !is_overtaken
            && !has_exit_marker;
        if let [(_, Redo::Put(value))] = steps
            && is_unchanged
            && survivors.is_readable(key, value, &[]).await?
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
