//! SNAPSHOT, on which `tercet backup` and `tercet export` are built.
//!
//! With `SLOTS`, the reply also lists the ranges of slots that the snapshot covers. A cluster of several shards
//! requires it, so that no client takes one frontend's keys for all.
//!
//! With `PARTS`, a large value has an empty DUMP. `PART` then returns its stored form piece by piece,
//! so that it need not fit the frontend's memory. A damaged value has an empty DUMP too, and `PART` fails
//! with the error that says so.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tercet_commands::generic::bless::NO_EVICT;
use tercet_commands::{Args, CommandError, Flag, Keys, Property, Reply, Syntax, Tips, rdb};
use tercet_coordinator::snapshot::{PART_BYTES, Page, SnapshotError, media_types};
use tercet_coordinator::{Coordinator, OpError, with_pages};
use tercet_runner::{Failure, Pending, atomic, check_key_count, rows};

use super::ROW;
use crate::command::help::HELP;
use crate::command::{Handler, SessionContext, Spec};

static OWN: Spec = Spec { syntax: Syntax::NONE, keys: Keys::NONE, tips: Tips::None, since: "7.2.0", ..ROW };

pub(super) static SNAPSHOT: Spec = Spec {
    name: "snapshot",
    arity: -2,
    syntax: Syntax::NONE,
    flags: &[],
    keys: Keys::NONE,
    tips: Tips::None,
    summary: "A container for commands that read all keys as of one moment.",
    complexity: "Depends on subcommand.",
    notes: "Not in Redis. `tercet backup` and `tercet export` are built on it.",
    subcommands: &[
        &Spec {
            name: "begin",
            arity: -2,
            syntax: Syntax("[SLOTS]"),
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ReadsAllKeys],
            summary: "Opens a snapshot. Returns its id and its moment in Unix milliseconds.",
            run: Some(Handler::Session(begin)),
            ..OWN
        },
        &Spec {
            name: "end",
            arity: 3,
            syntax: Syntax("id"),
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Closes a snapshot.",
            run: Some(Handler::Session(end)),
            ..OWN
        },
        &HELP,
        &Spec {
            name: "indexes",
            arity: 2,
            syntax: Syntax::NONE,
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Returns the definitions of the search indexes.",
            run: Some(Handler::Session(indexes)),
            ..OWN
        },
        &Spec {
            name: "part",
            arity: 6,
            syntax: Syntax("id page index cursor"),
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ReadsAllKeys],
            summary: "Returns the type of a page's value, a part of it, and the next cursor.",
            complexity: "O(N) where N is the size of the part.",
            run: Some(Handler::Session(part)),
            ..OWN
        },
        &Spec {
            name: "read",
            arity: -4,
            syntax: Syntax("id page [PARTS]"),
            keys: Keys::NONE,
            tips: Tips::None,
            properties: &[Property::ReadsAllKeys],
            summary: "Returns whether a page is the last, its keys with their DUMPs, and its content types.",
            complexity: "O(N) where N is the size of the page.",
            run: Some(Handler::Session(read)),
            ..OWN
        },
        &Spec {
            name: "setindexes",
            arity: 3,
            syntax: Syntax("serialized-value"),
            flags: &[Flag::Write, Flag::Admin, Flag::NoScript],
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Restores the definitions that SNAPSHOT INDEXES returned.",
            run: Some(Handler::Session(set_indexes)),
            ..OWN
        },
        &Spec {
            name: "settypes",
            arity: -3,
            syntax: Syntax("record [record ...]"),
            flags: &[Flag::Write, Flag::Admin, Flag::NoScript],
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Restores the content types that SNAPSHOT READ returned.",
            complexity: "O(N) where N is the number of arguments.",
            run: Some(Handler::Session(set_types)),
            ..OWN
        },
        &Spec {
            name: "unordered",
            arity: 2,
            syntax: Syntax::NONE,
            flags: &[Flag::NoScript, Flag::NoMulti, Flag::Loading, Flag::Stale],
            keys: Keys::NONE,
            tips: Tips::None,
            summary: "Lets the connection's writes to different keys take effect in any order, which loads faster. \
                      Writes to a cache are then refused.",
            run: Some(Handler::Session(unordered)),
            ..OWN
        },
    ],
    ..OWN
};

/// Runs SNAPSHOT UNORDERED, which lets the connection's writes become durable in any order. The mode lasts
/// until RESET or a failover, and losing it costs only speed.
fn unordered(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    context.session.sequence.is_unordered = true;
    Ok(Pending::Ready(Reply::OK))
}

fn begin(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (coordinator, with_slots) = (context.coordinator.clone(), args.take_keyword("SLOTS"));
    args.finish()?;
    if !with_slots && coordinator.shards().is_some() {
        return Err(CommandError::text(
            "ERR a snapshot has only this frontend's shards: use a newer `tercet`, or SNAPSHOT BEGIN SLOTS",
        ));
    }
    let client = Arc::downgrade(&context.session.client);
    Ok(Pending::later(async move {
        let (id, moment, partitions) = coordinator.begin_snapshot().await.map_err(failure)?;
        coordinator.snapshots().used_by(&id, client);
        let slots = partitions.iter().map(|range| {
            let (first, last) = range.slots().into_inner();
            Reply::array([first, last].map(|slot| Reply::Integer(slot.into())))
        });
        let slots = with_slots.then(|| Reply::array(slots));
        Ok(Reply::array([Reply::bulk(id), Reply::Integer(moment.0)].into_iter().chain(slots)))
    }))
}

fn end(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    context.coordinator.snapshots().end(&String::from_utf8_lossy(&args.next_bytes()?));
    Ok(Pending::Ready(Reply::OK))
}

fn indexes(context: &mut SessionContext<'_>, _: Args) -> Result<Pending, CommandError> {
    let coordinator = context.gateway.coordinator.clone();
    Ok(Pending::later(async move { Ok(Reply::Bulk(tercet_indexes::catalog::dump(&coordinator).await?)) }))
}

fn set_indexes(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let (indexes, dump) = (context.gateway.indexes.clone(), args.next_bytes()?);
    Ok(atomic::start(async move { indexes.restore(&dump).await.map(Reply::length) }))
}

fn next_number<T: TryFrom<i64>>(args: &mut Args) -> Result<T, CommandError> {
    T::try_from(args.next_i64()?).map_err(|_| CommandError::NOT_AN_INTEGER)
}

/// Takes the id of a snapshot off the arguments, and notes that this client uses that snapshot.
fn use_snapshot(context: &SessionContext<'_>, args: &mut Args) -> Result<String, CommandError> {
    let id = String::from_utf8_lossy(&args.next_bytes()?).into_owned();
    let client = Arc::downgrade(&context.session.client);
    context.coordinator.snapshots().used_by(&id, client);
    Ok(id)
}

fn read(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let id = use_snapshot(context, &mut args)?;
    let (number, in_parts) = (next_number(&mut args)?, args.take_keyword("PARTS"));
    args.finish()?;
    let coordinator = context.coordinator.clone();
    Ok(Pending::later(async move {
        let page = coordinator.snapshot_page(&id, number).await.map_err(failure)?;
        with_pages(move || encode(&coordinator, &page, in_parts)).await?
    }))
}

fn part(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    let id = use_snapshot(context, &mut args)?;
    let (number, index, cursor): (_, usize, _) =
        (next_number(&mut args)?, next_number(&mut args)?, next_number(&mut args)?);
    let coordinator = context.coordinator.clone();
    Ok(Pending::later(async move {
        let page = coordinator.snapshot_page(&id, number).await.map_err(failure)?;
        let encode = move || {
            let entry = rows::entry(page.rows.get(index).map(|row| &**row))?;
            let value = entry.ok_or(CommandError::text("ERR index out of range"))?.value;
            let (part, next) = value.encode_part(cursor, PART_BYTES);
            let code = Reply::Integer(value.data_type().code().into());
            Ok(Reply::array([code, Reply::Bulk(part), next.map_or(Reply::Null, Reply::length)]))
        };
        with_pages(encode).await?
    }))
}

fn set_types(context: &mut SessionContext<'_>, mut args: Args) -> Result<Pending, CommandError> {
    check_key_count(args.len())?;
    let was_resharded = context.gateway.failover.was_resharded();
    let records: Option<Vec<_>> =
        args.rest().into_iter().map(|record| media_types::decode(&record, was_resharded)).collect();
    let records = records.ok_or(CommandError::text("ERR not a record of a content type"))?;
    let writes: Vec<_> = records
        .into_iter()
        .map(|(name, record)| media_types::store(context.coordinator.clone(), name, record))
        .collect();
    Ok(Pending::later(async move { Ok(try_join_all(writes).await.map(|_| Reply::OK)?) }))
}

fn encode(coordinator: &Coordinator, page: &Page, in_parts: bool) -> Result<Reply, Failure> {
    let mut keys = Vec::with_capacity(page.rows.len());
    for row in &page.rows {
        let dump = rows::save_if_intact(coordinator, row, |entry| {
            if in_parts && entry.value.stored_len() > PART_BYTES {
                Bytes::new()
            } else {
                rdb::dump(&entry.value)
            }
        })?;
        let fields = [
            Reply::Integer(row.key.database().get().into()),
            Reply::Bulk(row.key.bytes()),
            row.content.expires_at().map_or(Reply::Null, |at| Reply::Integer(at.0)),
            Reply::Bulk(dump.or(in_parts.then(Bytes::new)).ok_or(OpError::Damaged)?),
        ];
        // The tools of release 0.8.0 expect four fields, so only a blessed key has a fifth.
        keys.push(Reply::array(
            fields.into_iter().chain(row.content.is_blessed().then(|| Reply::bulk(NO_EVICT))),
        ));
    }
    let media_types = page.media_type_records().map(Reply::bulk).collect();
    Ok(Reply::Array(vec![
        Reply::boolean_integer(page.is_last),
        Reply::Array(keys),
        Reply::Array(media_types),
    ]))
}

pub(super) fn failure(error: SnapshotError) -> Failure {
    match error {
        SnapshotError::Op(error) => error.into(),
        SnapshotError::TooMany => CommandError::text(format!("ERR {error}")).into(),
        SnapshotError::Gone(_) | SnapshotError::WrongPage { .. } => {
            CommandError::text(format!("NOSNAPSHOT {error}")).into()
        }
    }
}
