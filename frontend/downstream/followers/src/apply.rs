//! Runs the steps of another cluster's stream in one transaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use tercet_commands::{Entry, Event, Notice, Server};
use tercet_common::value::Damaged;
use tercet_common::{Content, DataType, Key, Row, Value};
use tercet_coordinator::{Change, CommitError, OpError, Transaction, with_pages};
use tercet_core::transactions::names;
use tercet_runner::KEYS_MAX;
use tercet_runner::rows::{content_of, entry_of};

use crate::wire::{KeyStep, Received};

/// How the steps of one frame are to be applied.
#[derive(Clone, Copy, Default)]
pub(crate) struct Rules {
    /// Whether the edit of an absent key is skipped, because a copy has yet to bring that key, or has left it out.
    pub(crate) skips_absent: bool,
    /// Whether the steps cause keyspace events.
    pub(crate) has_events: bool,
}

/// The changes that the steps of a frame have made so far, before they are committed. Each key is identified by its
/// index in the transaction, which a swap of databases does not change.
#[derive(Default)]
struct Draft {
    contents: BTreeMap<usize, Content>,
    events: Vec<(usize, Event)>,
    written: Written,
    added_bytes: u64,
}

/// The features that the written values have.
#[derive(Clone, Copy, Default)]
pub(crate) struct Written {
    /// Whether a hash field or a set member expires.
    pub(crate) field_expiry: bool,
    pub(crate) member_expiry: bool,
    pub(crate) blessing: bool,
}

/// What the steps of a frame come to.
pub(crate) struct Outcome {
    pub(crate) changes: Vec<(Key, Change)>,
    pub(crate) written: Written,
    /// The size of the steps that need room on the disks: those that put a value, and the edits that do not shorten
    /// theirs.
    pub(crate) added_bytes: u64,
}

/// The keys of the steps before the first flush or swap.
pub(crate) fn leading_keys(steps: &[Received]) -> impl Iterator<Item = (&Key, &KeyStep)> {
    steps.iter().map_while(|step| if let Received::Key(key, step) = step { Some((key, step)) } else { None })
}

/// Works out the changes to commit. [`OpError::Damaged`] means that the steps do not fit the keys.
pub(crate) async fn run(
    transaction: &mut Transaction,
    mut steps: &[Received],
    rules: Rules,
) -> Result<Outcome, CommitError> {
    let (mut draft, mut notices, classes) = (Draft::default(), Vec::new(), transaction.hub().event_classes());
    while let Some(step) = steps.first() {
        let mut done = 1;
        match *step {
            Received::Swap(one, other) => transaction.swap_unsettled(&[(one, other)]).await?,
            Received::Flush(databases) => {
                let mut keys = transaction.flush(databases, KEYS_MAX).await?.ok_or(OpError::Damaged)?;
                // The source drops its search indexes in a step of their own.
                keys.retain(|key| *key != names::indexes());
                transaction.extend(keys.clone()).await?;
                draft.contents.extend(
                    keys.iter().filter_map(|key| Some((transaction.place_of(key)?, Content::Tombstone))),
                );
            }
            Received::Key(..) => {
                let keys = Vec::from_iter(leading_keys(steps).map(|(key, _)| key.clone()));
                done = keys.len();
                transaction.extend(keys).await?;
                let placed = Vec::from_iter(leading_keys(steps).map(|(key, step)| Placed {
                    at: transaction.place_of(key).expect("it was just locked"),
                    stored: transaction.get(key).cloned(),
                    row_bytes: Row::weight_of(key, 0),
                    // A follower lets its hidden keys expire by its own clock.
                    may_be_absent: rules.skips_absent || key.database().is_hidden(),
                    step: step.clone(),
                }));
                let change = move || placed.into_iter().try_fold(draft, Draft::change);
                draft = with_pages(change).await?.map_err(OpError::from)?;
                let events =
                    draft.events.drain(..).filter(|(_, event)| rules.has_events && classes.selects(*event));
                notices
                    .extend(events.map(|(at, event)| Notice::Event(transaction.keys()[at].clone(), event)));
            }
        }
        steps = &steps[done..];
    }
    transaction.announce(notices, Vec::new());
    let changes = draft
        .contents
        .into_iter()
        .map(|(at, content)| (transaction.keys()[at].clone(), Change::Write(content)));
    Ok(Outcome { changes: changes.collect(), written: draft.written, added_bytes: draft.added_bytes })
}

/// A step for one key, with the key's index in the transaction and the stored version that the transaction has
/// found.
struct Placed {
    at: usize,
    stored: Option<Arc<Row>>,
    /// The size of the key's row without its value.
    row_bytes: usize,
    may_be_absent: bool,
    step: KeyStep,
}

impl Draft {
    fn change(
        mut self,
        Placed { at, stored, row_bytes, may_be_absent, step }: Placed,
    ) -> Result<Self, Damaged> {
        let earlier = self.contents.remove(&at);
        let (entry, is_edit) = match step {
            KeyStep::Delete => return Ok(self.with(at, Content::Tombstone, Event::DEL)),
            KeyStep::Put { data_type, data, expires_at, is_blessed } => {
                self.added_bytes += (row_bytes + data.len()) as u64;
                (Entry { value: Value::decode(data_type, &data)?, expires_at, is_blessed }, false)
            }
            KeyStep::Edit { edits, expires_at } => {
                let before = match earlier.or_else(|| stored.map(|row| row.content.clone())) {
                    None if may_be_absent => return Ok(self),
                    Some(Content::Tombstone) if may_be_absent => {
                        self.contents.insert(at, Content::Tombstone);
                        return Ok(self);
                    }
                    None | Some(Content::Tombstone) => return Err(Damaged),
                    Some(before) => before,
                };
                if edits.is_empty() {
                    let event = if expires_at.is_some() { Event::EXPIRE } else { Event::PERSIST };
                    return Ok(self.with(at, before.expiring(expires_at), event));
                }
                let Entry { value, is_blessed, .. } = entry_of(&before)?.ok_or(Damaged)?;
                // The edits change nodes in place only if no other version shares them.
                drop(before);
                let len = value.stored_len();
                let value = value.with_edits(&edits)?;
                if value.stored_len() >= len {
                    self.added_bytes += (row_bytes + edits.len()) as u64;
                }
                (Entry { value, expires_at, is_blessed }, true)
            }
        };
        self.written.field_expiry |= entry.value.next_expiry().is_some();
        self.written.member_expiry |= entry.value.has_expiring_members();
        self.written.blessing |= entry.is_blessed;
        let event = event_of(entry.value.data_type(), is_edit);
        Ok(self.with(at, content_of(entry), event))
    }

    fn with(mut self, at: usize, content: Content, event: Event) -> Self {
        self.contents.insert(at, content);
        self.events.push((at, event));
        self
    }
}

/// Returns the keyspace event for a change of a value of this type. The stream has effects and no commands, so each
/// collection type has one event for all its changes.
fn event_of(data_type: DataType, is_edit: bool) -> Event {
    let (class, name) = data_type.change_event();
    Event::of(class, if is_edit && data_type.shown() == DataType::String { "setrange" } else { name })
}
