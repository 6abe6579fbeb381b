//! Gets, puts and deletes of whole values, alone or as one transaction. Writes run the same
//! functions as the commands of Redis clients.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use tercet_commands::{Args, Call, CommandError, Entry, Part, Reply};
use tercet_common::{Key, Row, UnixMillis};
use tercet_coordinator::receipts::CommandId;
use tercet_coordinator::{Coordinator, OpError, check_loadable};
use tercet_runner::atomic::{self, Keys};
use tercet_runner::draft::Draft;
use tercet_runner::program::{Program, Scope};
use tercet_runner::rows;
use tercet_session::dispatch::Permit;
use tercet_table::Run;

use super::done::Done;
use super::heads::Version;
use super::item::{Item, JSON_TAG_SUFFIX};
use super::media_types;
use super::value::NewValue;
use crate::App;
use crate::caller::Caller;
use crate::channel::Words;
use crate::condition::{Conditions, Precondition};
use crate::idempotency::reply_in;
use crate::problem::{Kind, Problem};

/// A get, put or delete of one whole value, which has been parsed and checked against the caller's
/// permissions.
pub(super) struct Operation {
    key: Key,
    record: Key,
    conditions: Conditions,
    action: Action,
    /// The name of the Redis write command under which the operation passes admission: the first of its
    /// commands that may add data, or else DEL. It is `None` if the operation only reads.
    write: Option<&'static str>,
    /// The parsed Redis commands that carry out the operation on its key, in order.
    calls: Vec<Call>,
    /// The parsed Redis command that writes or deletes the record of the key's content type, if the operation
    /// changes that record.
    record_call: Option<Call>,
}

enum Action {
    Get,
    Put { media_type: Option<String>, bytes: usize },
    Delete,
}

/// The end of a stored value's life. Its number has been checked, so that no command refuses it.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    Seconds(i64),
    At(UnixMillis),
}

impl Expiry {
    /// Returns the option of SET and the command that set this expiry, and the argument of either.
    fn words(self) -> (&'static str, &'static str, Bytes) {
        match self {
            Self::Seconds(seconds) => ("ex", "expire", seconds.to_string().into()),
            Self::At(at) => ("pxat", "pexpireat", at.0.to_string().into()),
        }
    }
}

impl Operation {
    fn new(caller: &Caller, key: Key, conditions: Conditions, action: Action) -> Result<Self, Problem> {
        // A condition reveals something about the value, so it needs the permission to read.
        if matches!(action, Action::Get) || !conditions.is_empty() {
            caller.permit("get", Some(&key))?;
        }
        Ok(Self {
            record: media_types::record_of(caller, &key),
            key,
            conditions,
            action,
            write: None,
            calls: Vec::new(),
            record_call: None,
        })
    }

    pub(super) fn get(caller: &Caller, key: Key, conditions: Conditions) -> Result<Self, Problem> {
        Self::new(caller, key, conditions, Action::Get)
    }

    pub(super) fn delete(caller: &Caller, key: Key, conditions: Conditions) -> Result<Self, Problem> {
        let mut delete = Self::new(caller, key, conditions, Action::Delete)?;
        delete.add(caller, "del", Vec::new())?;
        delete.record_call = Some(call(&caller.app, "del", &delete.record, Vec::new())?);
        Ok(delete)
    }

    /// Creates an operation that stores `value` at `key` under the given conditions.
    pub(super) fn put(
        caller: &Caller,
        key: Key,
        conditions: Conditions,
        value: NewValue,
        expiry: Option<Expiry>,
    ) -> Result<Self, Problem> {
        let (media_type, record) = match &value {
            NewValue::String { bytes, media_type: Some(name) } => {
                (Some(name.clone()), Some(media_types::record(&key, bytes, name)))
            }
            _ => (None, None),
        };
        let mut put = Self::new(caller, key, conditions, Action::Put { media_type, bytes: value.bytes() })?;
        let record_command = if record.is_some() { "set" } else { "del" };
        put.record_call = Some(call(&caller.app, record_command, &put.record, Vec::from_iter(record))?);
        match (value, expiry) {
            (NewValue::String { bytes, .. }, None) => put.add(caller, "set", vec![bytes])?,
            (NewValue::String { bytes, .. }, Some(expiry)) => {
                let (option, _, time) = expiry.words();
                put.add(caller, "set", vec![bytes, option.into(), time])?
            }
            (NewValue::Collection { command, calls }, _) => put.rebuild(caller, command, calls, expiry)?,
            (NewValue::Json(text), _) => {
                let max = caller.app.coordinator.value_bytes_max();
                if text.len() > max {
                    return Err(OpError::ValueTooLarge { len: text.len(), max }.into());
                }
                put.rebuild(caller, "json.set", vec![vec!["$".into(), text]], expiry)?;
            }
        }
        Ok(put)
    }

    /// Adds the commands that replace the key by a new collection: DEL, then `command` once for each argument
    /// list in `calls`, and one that sets the `expiry`. The arguments must have been validated, so that no
    /// command fails halfway.
    fn rebuild(
        &mut self,
        caller: &Caller,
        command: &'static str,
        calls: Vec<Words>,
        expiry: Option<Expiry>,
    ) -> Result<(), Problem> {
        self.add(caller, "del", Vec::new())?;
        calls.into_iter().try_for_each(|arguments| self.add(caller, command, arguments))?;
        expiry.map(Expiry::words).map_or(Ok(()), |(_, command, time)| self.add(caller, command, vec![time]))
    }

    fn add(&mut self, caller: &Caller, command: &'static str, arguments: Words) -> Result<(), Problem> {
        caller.permit(command, Some(&self.key))?;
        self.write = self.write.filter(|earlier| *earlier != "del").or(Some(command));
        self.calls.push(call(&caller.app, command, &self.key, arguments)?);
        Ok(())
    }

    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    fn reads_value(&self) -> bool {
        matches!(self.action, Action::Get) || !self.conditions.is_empty()
    }

    fn item(&self, draft: &mut Draft) -> Result<Option<Item>, CommandError> {
        let Some(entry) = draft.load(&self.key)? else { return Ok(None) };
        Ok(Some(Item {
            media_type: media_types::of(&entry.value, draft.look_at(&self.record)?),
            entry,
            version: None,
        }))
    }

    fn conditions_hold(&self, draft: &mut Draft) -> Result<bool, CommandError> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let tag = self.item(draft)?.map(|item| item.tag(draft.now()));
        let tags: Vec<_> = tag.into_iter().flat_map(|tag| [format!("{tag}{JSON_TAG_SUFFIX}"), tag]).collect();
        Ok(self.conditions.judge_tags(&tags) == Precondition::Proceed)
    }

    fn apply(&mut self, draft: &mut Draft) -> Result<Done, CommandError> {
        let look = Call::update(self.key.clone(), |view| {
            Ok(if view.exists(0) { Reply::Boolean(view.is_blessed(0)) } else { Reply::Null })
        });
        let before = draft.run(&mut look.seeing(Part::Outline))?;
        let existed = before != Reply::Null;
        for call in self.calls.iter_mut().chain(&mut self.record_call) {
            draft.run(call)?;
        }
        // A PUT replaces the value as SET does, although a collection is deleted on the way.
        if before == Reply::Boolean(true) && matches!(self.action, Action::Put { .. }) {
            draft.run(&mut Call::update(self.key.clone(), |view| {
                Ok(Reply::Boolean(view.set_blessed(0, true)))
            }))?;
        }
        let done = match &self.action {
            Action::Get => self.item(draft)?.map(Done::Found),
            Action::Delete => existed.then_some(Done::Deleted),
            Action::Put { media_type, .. } => draft
                .load(&self.key)?
                .map(|entry| Item { entry, media_type: media_type.clone(), version: None }.tag(draft.now()))
                .map(if existed { Done::Replaced } else { Done::Created }),
        };
        Ok(done.unwrap_or(Done::Absent))
    }
}

fn call(app: &App, command: &'static str, key: &Key, mut arguments: Words) -> Result<Call, CommandError> {
    let Some(Run::Call(parse)) =
        app.gateway.table().find(command.as_bytes()).and_then(|entry| entry.spec.run)
    else {
        unreachable!("`{command}` is a function of its keys");
    };
    arguments.insert(0, key.bytes());
    parse(
        Args::new(command, key.database(), arguments, UnixMillis::now)
            .within(tercet_runner::limits(&app.coordinator)),
    )
}

/// Starts reading a media type record, unless the frontend's cache says that there is none. Trusting the
/// cache needs no read-index check here: a record is written along with its value, and the caller goes on to
/// read or write the value.
fn read_record(
    caller: &Caller,
    record: &Key,
) -> impl Future<Output = Result<Option<Arc<Row>>, OpError>> + use<> {
    match caller.coordinator().engine().remembers_absence(record) {
        true => std::future::ready(Ok(None)).left_future(),
        false => caller.coordinator().get(record.clone()).right_future(),
    }
}

/// The rows of a value and of its media type record, as they were at one moment.
struct Stored {
    value: Option<Arc<Row>>,
    record: Option<Arc<Row>>,
}

impl Stored {
    /// Reads both rows without a transaction, the value by `read`. Returns `None` if the record may have been written
    /// meanwhile, and fails if the caller may not read a value of that type.
    async fn read<F: Future<Output = Result<Option<Arc<Row>>, OpError>>>(
        caller: &Caller,
        key: &Key,
        record: &Key,
        read: fn(&Coordinator, Key) -> F,
    ) -> Result<Option<Self>, Problem> {
        caller.app.coordinator.hub().accessed(key);
        let overlapped = caller.app.record_writes.watch(key);
        let value = read(caller.coordinator(), key.clone());
        // The old record is read first, because it is deleted only once the new one exists.
        let old_record = media_types::old_record(caller, key).await?;
        let record = read_record(caller, record);
        let (value, record) = (value.await?, record.await?.or(old_record));
        if overlapped() {
            return Ok(None);
        }
        if let Some(row) = &value {
            caller.permit_value(key, row.content.data_type())?;
        }
        Ok(Some(Self { value, record }))
    }

    fn version(&self) -> Option<Version> {
        Some(Version {
            value: self.value.as_ref()?.ballot,
            record: self.record.as_ref().map(|row| row.ballot),
        })
    }
}

/// Returns whether a key has this version. It fetches neither the pieces nor the pages of a large value.
pub(super) async fn has_version(caller: &Caller, key: &Key, version: Version) -> Result<bool, Problem> {
    let _permit = caller.admit("get", Some(key), 0).await?;
    let record = media_types::record_of(caller, key);
    let outline = |coordinator: &Coordinator, key| {
        let found = coordinator.outline(key);
        async move { Ok(found.await?.map(|found| found.row)) }
    };
    Ok(Stored::read(caller, key, &record, outline).await?.and_then(|stored| stored.version())
        == Some(version))
}

/// Runs one operation on a whole value, and returns its result. It avoids the transaction over both the key
/// and its media type record wherever that gives the same result. `id` names the receipt of an idempotent
/// request.
pub(super) async fn one(
    caller: &Caller,
    mut operation: Operation,
    id: Option<CommandId>,
) -> Result<Done, Problem> {
    let app = &caller.app;
    match &operation.action {
        _ if !operation.conditions.is_empty() => {}
        Action::Put { media_type: Some(_), .. } => {}
        Action::Get => {
            let _permit = caller.admit("get", Some(&operation.key), 0).await?;
            if let Some(stored) =
                Stored::read(caller, &operation.key, &operation.record, Coordinator::get).await?
            {
                let (version, Stored { value, record }) = (stored.version(), stored);
                let len = value.as_ref().map_or(0, |row| row.content.data_len());
                check_loadable(len)?;
                let is_paged = value.as_ref().is_some_and(|row| row.content.is_paged());
                let load = move || rows::entry(value.as_deref()).map(|entry| entry.map(Entry::loaded));
                let entry = if is_paged { app.coordinator.load_whole(len, load).await? } else { load() };
                let Some(entry) = entry? else { return Ok(Done::Absent) };
                let media_type = media_types::of(&entry.value, rows::entry(record.as_deref())?);
                let is_timed = entry.value.next_expiry().is_some();
                return Ok(Done::Found(Item { entry, media_type, version: version.filter(|_| !is_timed) }));
            }
        }
        Action::Put { .. } | Action::Delete => {
            media_types::adopt(caller, &operation.key).await?;
            let permit = admit(caller, std::slice::from_ref(&operation)).await?;
            // A record that appears after this look is for other bytes, or for an equal value that
            // may as well have been written last.
            if read_record(caller, &operation.record).await?.is_none() {
                operation.record_call = None;
                return Ok(transact(caller.clone(), permit, vec![operation], id).await?.remove(0));
            }
        }
    }
    Ok(all(caller, vec![operation], id).await?.remove(0))
}

/// Runs the operations as one transaction, so that all of them take effect or none, and returns their
/// results. All their conditions are checked before the first of them runs.
pub(super) async fn all(
    caller: &Caller,
    operations: Vec<Operation>,
    id: Option<CommandId>,
) -> Result<Vec<Done>, Problem> {
    if caller.app.coordinator.shards().is_some()
        && operations.iter().any(|it| it.key.slot() != operations[0].key.slot())
    {
        return Box::pin(across_slots(caller, id, operations.len())).await;
    }
    let keys: Vec<_> = operations.iter().map(|operation| operation.key.clone()).collect();
    for key in keys {
        media_types::adopt(caller, &key).await?;
    }
    let permit = admit(caller, &operations).await?;
    let (app, caller) = (caller.app.clone(), caller.clone());
    // A task of its own, because the commit goes on when the client leaves.
    let task = tokio::spawn(tercet_proto::trace::carry(Box::pin(async move {
        let writes = operations.iter().filter(|operation| operation.record_call.is_some());
        let _writing: Vec<_> = writes.map(|operation| app.record_writes.begin(&operation.key)).collect();
        transact(caller, permit, operations, id).await
    })));
    task.await.map_err(|_| OpError::Uncertain)?
}

/// Answers an atomic batch whose keys lie in several hash slots, in a cluster with shards. It is refused,
/// unless it repeats a request that was applied while the cluster had one shard. Then the stored results are
/// returned.
async fn across_slots(caller: &Caller, id: Option<CommandId>, count: usize) -> Result<Vec<Done>, Problem> {
    if let Some(id) = id
        && let Some(key) = id.key()
        && let Some(receipt) = reply_in(&id, caller.coordinator().get(key.clone()).await?).await?
    {
        return from_receipt(receipt, count);
    }
    Err(Problem::bad_request(
        "with several shards, the keys of an atomic batch need one hash slot: give them the same {tag}",
    ))
}

/// Waits for the admission of the operations as one unit, and returns the permit. They count as a put if
/// there is one among them, or else as a write if any of them writes.
fn admit<'a>(
    caller: &'a Caller,
    operations: &[Operation],
) -> impl Future<Output = Result<Permit, Problem>> + use<'a> {
    let put = operations.iter().find(|operation| matches!(operation.action, Action::Put { .. }));
    let leading =
        put.or(operations.iter().find(|operation| operation.write.is_some())).unwrap_or(&operations[0]);
    let bytes =
        |operation: &Operation| if let Action::Put { bytes, .. } = operation.action { bytes } else { 0 };
    let (command, key, bytes) =
        (leading.write.unwrap_or("get"), leading.key.clone(), operations.iter().map(bytes).sum());
    async move { caller.admit(command, Some(&key), bytes).await }
}

async fn transact(
    caller: Caller,
    mut permit: Permit,
    mut operations: Vec<Operation>,
    id: Option<CommandId>,
) -> Result<Vec<Done>, Problem> {
    let mut keys = Keys::default();
    for operation in &operations {
        keys.names.push(operation.key.clone());
        if operation.reads_value() || operation.record_call.is_some() {
            keys.names.push(operation.record.clone());
        }
        keys.whole |= operation.reads_value();
    }
    let run = move |scope: &Arc<Scope>| {
        let draft = &mut *scope.draft();
        if let Some(id) = &id
            && let Some(receipt) = draft.find_receipt(id)?
        {
            return Ok(from_receipt(receipt, operations.len()));
        }
        for (index, operation) in operations.iter().enumerate() {
            if operation.reads_value()
                && let Some(entry) = draft.look_at(&operation.key)?
                && let Err(problem) = caller.permit_value(&operation.key, Some(entry.value.data_type()))
            {
                return Ok(Err(problem));
            }
            if !operation.conditions_hold(draft)? {
                id.iter().try_for_each(|id| draft.record(id, &Reply::length(index)))?;
                return Ok(Err(failed_condition(index, operations.len())));
            }
        }
        let done =
            operations.iter_mut().map(|operation| operation.apply(draft)).collect::<Result<Vec<_>, _>>()?;
        id.iter().try_for_each(|id| draft.record(id, &Reply::array(done.iter().map(Done::to_reply))))?;
        Ok(Ok(done))
    };
    let program = Program { keys, run: Box::new(run) };
    let executed = Box::pin(atomic::execute(permit.coordinator.clone(), program)).await?;
    permit.write(executed.durable()).await?
}

/// Decodes the outcome in a receipt, which holds either the results of all `count` operations, the index of
/// the condition that did not hold, or an error.
fn from_receipt(receipt: Reply, count: usize) -> Result<Vec<Done>, Problem> {
    let done: Option<Vec<_>> = match receipt {
        Reply::Integer(index) => return Err(failed_condition(index as usize, count)),
        Reply::Error(line) => return Err(Problem::of_error_line(&line)),
        Reply::Array(done) if done.len() == count => done.iter().map(Done::from_reply).collect(),
        _ => None,
    };
    Ok(done.ok_or(OpError::Damaged)?)
}

/// Binds an `Idempotency-Key` to a request of several transactions, before any of them runs.
pub(super) async fn bind(app: &App, id: CommandId) -> Result<(), Problem> {
    if app.gateway.failover.was_resharded() {
        // `Idempotency::id` has claimed the key already.
        return Ok(());
    }
    let bind = move |draft: &mut Draft| {
        draft.find_receipt(&id)?.map_or_else(|| draft.record(&id, &Reply::OK), |_| Ok(()))
    };
    Ok(atomic::transact(app.coordinator.clone(), Keys::default(), bind).await?)
}

fn failed_condition(index: usize, count: usize) -> Problem {
    match count {
        1 => Problem::precondition_failed(),
        _ => Problem::new(
            Kind::PreconditionFailed,
            format!("the condition of operation {index} does not hold; nothing was done"),
        ),
    }
}
