//! Runs the steps of another cluster's stream in one transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_commands::Entry;
use tercet_common::value::Damaged;
use tercet_common::{Content, Key, Row, Value};
use tercet_coordinator::{Change, CommitError, OpError, Transaction, with_pages};
use tercet_runner::KEYS_MAX;
use tercet_runner::rows::{content_of, entry_of};

use crate::wire::{KeyStep, Received};

/// What the steps have left in each key, by its place in the transaction. A swap renames keys, but keeps their places.
type Entries = BTreeMap<usize, Option<Entry>>;

/// The keys of the steps before the first flush or swap.
pub(crate) fn leading_keys(steps: &[Received]) -> impl Iterator<Item = (&Key, &KeyStep)> {
    steps.iter().map_while(|step| if let Received::Key(key, step) = step { Some((key, step)) } else { None })
}

/// Returns the changes to commit. [`OpError::Damaged`] means that the steps do not fit the keys.
pub(crate) async fn run(
    transaction: &mut Transaction,
    mut steps: &[Received],
) -> Result<Vec<(Key, Change)>, CommitError> {
    let mut entries = Entries::new();
    while let Some(step) = steps.first() {
        let mut done = 1;
        match *step {
            Received::Swap(one, other) => transaction.swap_unsettled(&[(one, other)]).await?,
            Received::Flush(databases) => {
                let keys = transaction.flush(databases, KEYS_MAX).await?.ok_or(OpError::Damaged)?;
                transaction.extend(keys.clone()).await?;
                entries.extend(keys.iter().filter_map(|key| Some((transaction.place_of(key)?, None))));
            }
            Received::Key(..) => {
                let keys = Vec::from_iter(leading_keys(steps).map(|(key, _)| key.clone()));
                done = keys.len();
                transaction.extend(keys).await?;
                let placed = Vec::from_iter(leading_keys(steps).map(|(key, step)| {
                    (
                        transaction.place_of(key).expect("it was just locked"),
                        transaction.get(key).cloned(),
                        step.clone(),
                    )
                }));
                entries = with_pages(move || change(entries, placed)).await?.map_err(OpError::from)?;
            }
        }
        steps = &steps[done..];
    }
    Ok(entries
        .into_iter()
        .map(|(at, entry)| {
            (transaction.keys()[at].clone(), Change::Write(entry.map_or(Content::Tombstone, content_of)))
        })
        .collect())
}

fn change(mut entries: Entries, steps: Vec<(usize, Option<Arc<Row>>, KeyStep)>) -> Result<Entries, Damaged> {
    for (at, stored, step) in steps {
        let next = match step {
            KeyStep::Delete => None,
            KeyStep::Put { data_type, data, expires_at } => {
                Some(Entry { value: Value::decode(data_type, &data)?, expires_at })
            }
            KeyStep::Edit { edits, expires_at } => {
                let before =
                    entries.remove(&at).map_or_else(|| entry_of(&stored.ok_or(Damaged)?.content), Ok)?;
                let value = before.ok_or(Damaged)?.value;
                Some(Entry {
                    value: if edits.is_empty() { value } else { value.with_edits(&edits)? },
                    expires_at,
                })
            }
        };
        entries.insert(at, next);
    }
    Ok(entries)
}
