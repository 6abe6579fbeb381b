//! Sends a follower all keys as they were at one offset of the stream.
//!
//! Redis gets an RDB file. Tercet gets `BEGIN identity role`, any number of `LOAD steps`, and `FINISH steps`.

use std::sync::Arc;

use tercet_commands::Entry;
use tercet_commands::rdb::{file, restore_functions};
use tercet_common::pages::catch_damage;
use tercet_common::value::Damaged;
use tercet_common::{Content, Key, Row, UnixMillis};
use tercet_config::Config;
use tercet_coordinator::snapshot::{Page, SnapshotError};
use tercet_coordinator::{Coordinator, OpError, with_pages};
use tercet_core::transactions::names;
use tercet_effects::{Abilities, push_to_file};
use tercet_hub::changes::{Event, Step};
use tercet_runner::rows::entry_of;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::backlog::{Moment, Position};
use crate::dialect::{CHUNK_BYTES, Dialect, command};
use crate::feed::{Out, SILENCE_MAX, Stop};
use crate::rdb::MarkedFile;
use crate::site::identity;
use crate::stream::{Channel, RETRY_AFTER, Stream};
use crate::wire::{self, KeyStep};

pub(crate) struct Snapshot {
    open: Open,
    pub(crate) channel: Arc<Channel>,
    pub(crate) position: Position,
    /// Not after the cut.
    time: UnixMillis,
    /// They are read just after the cut. The stream replaces them whole, so a later version does no harm.
    functions: Content,
    indexes: Content,
    field_expiry: Content,
}

/// Closes the coordinator's snapshot when it is dropped.
struct Open {
    coordinator: Coordinator,
    id: String,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.coordinator.snapshots().end(&self.id);
    }
}

/// Where the encoding of a page continues.
#[derive(Clone, Copy, Default)]
struct Place {
    row: usize,
    element: usize,
}

impl Snapshot {
    pub(crate) async fn begin(stream: &Arc<Stream>, dialect: Dialect) -> Result<Self, Stop> {
        let ((tell, mut told), weak, time) = (mpsc::channel(1), Arc::downgrade(stream), UnixMillis::now());
        let cut = move || {
            let Some(channel) = weak.upgrade().map(|stream| stream.open_channel(dialect)) else { return };
            let position = channel.backlog.borrow().end();
            drop(tell.try_send((channel, position)));
        };
        let (coordinator, writes) = (stream.coordinator.clone(), stream.writes.clone());
        // In a task of its own, so that the snapshot is closed even if the follower leaves meanwhile.
        let open = tokio::spawn(async move {
            let at_cut = || drop(writes.record(Event::Cut(Arc::new(cut))));
            let id = coordinator.begin_followed_snapshot(at_cut).await?;
            Ok::<_, Stop>(Open { coordinator, id })
        });
        let open = open.await.map_err(|_| OpError::MOVING)??;
        let read = |key| async {
            Ok::<_, Stop>(
                stream.coordinator.get(key).await?.map_or(Content::Tombstone, |row| row.content.clone()),
            )
        };
        let (functions, indexes) = (read(names::functions()).await?, read(names::indexes()).await?);
        let (channel, position) =
            told.recv().await.ok_or(Stop::Stream("a write was uncertain when the snapshot began"))?;
        Ok(Self {
            open,
            channel,
            position,
            time,
            functions,
            indexes,
            field_expiry: read(names::field_expiry()).await?,
        })
    }

    pub(crate) async fn send(self, out: &Out) -> Result<(), Stop> {
        match self.channel.dialect {
            Dialect::Redis(abilities) => self.send_file(abilities, out).await,
            Dialect::Tercet => self.send_steps(out).await,
        }
    }

    async fn send_file(&self, abilities: Abilities, out: &Out) -> Result<(), Stop> {
        let libraries = match self.functions.inline_data() {
            [] => Vec::new(),
            dump => restore_functions(dump, Config::VALUE_BYTES_CEILING).map_err(|_| OpError::Damaged)?,
        };
        let (mut file, head) = MarkedFile::begin(abilities.rdb_version(), &libraries);
        out.send(head).await?;
        self.send_keys(out, |items| file.add(items)).await?;
        out.send(file.end()).await
    }

    async fn send_steps(&self, out: &Out) -> Result<(), Stop> {
        let coordinator = &self.open.coordinator;
        out.send(command(&[
            b"BEGIN",
            identity(coordinator).as_bytes(),
            coordinator.role().name().as_bytes(),
        ]))
        .await?;
        self.send_keys(out, |steps| command(&[b"LOAD", &steps]).into()).await?;
        let mut last = Vec::new();
        for (key, content) in [
            (names::functions(), &self.functions),
            (names::indexes(), &self.indexes),
            (names::field_expiry(), &self.field_expiry),
        ] {
            wire::push_step(&mut last, &Step::Put { key, content: content.clone() });
        }
        wire::push_moment(&mut last, Moment { time: self.time, is_demoted: false });
        out.send(command(&[b"FINISH", &last])).await
    }

    async fn send_keys(&self, out: &Out, mut frame: impl FnMut(Vec<u8>) -> Vec<u8>) -> Result<(), Stop> {
        let Open { coordinator, id } = &self.open;
        for number in 0.. {
            let page = patiently(|| coordinator.snapshot_page(id, number)).await?;
            let mut next = Place::default();
            while row_of(&page, next).is_some() {
                let encode = || {
                    let (channel, page) = (self.channel.clone(), page.clone());
                    async move { Ok(with_pages(move || encode(&channel, &page, next)).await?) }
                };
                let (bytes, end) = patiently(encode).await?;
                out.send(frame(bytes)).await?;
                next = end;
            }
            if page.is_last {
                break;
            }
        }
        Ok(())
    }
}

/// Outlasts a short outage, since a new snapshot may take long.
async fn patiently<T, F: Future<Output = Result<T, SnapshotError>>>(
    attempt: impl Fn() -> F,
) -> Result<T, SnapshotError> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Err(SnapshotError::Op(_)) if began.elapsed() < SILENCE_MAX => {}
            result => return result,
        }
        sleep(RETRY_AFTER).await;
    }
}

fn row_of(page: &Page, Place { row, .. }: Place) -> Option<&Row> {
    page.rows.iter().chain(&page.media_types).nth(row).map(Arc::as_ref)
}

/// About one chunk of a page, and where the next one begins.
fn encode(channel: &Channel, page: &Page, mut place: Place) -> (Vec<u8>, Place) {
    let mut out = Vec::new();
    while let Some(Row { key, content, .. }) = row_of(page, place).filter(|_| out.len() < CHUNK_BYTES) {
        let start = out.len();
        let pushed = catch_damage(|| {
            let entry = entry_of(content)?.ok_or(Damaged)?;
            let Dialect::Redis(abilities) = channel.dialect else {
                return Ok(push_part(&mut out, key, &entry, place.element));
            };
            push_item(&mut out, channel, key, &entry, abilities);
            Ok(None)
        });
        let rest = pushed.flatten().unwrap_or_else(|Damaged| {
            out.truncate(start);
            channel.omit(key, "damaged keys");
            if place.element > 0 {
                wire::push_key(&mut out, key, KeyStep::Delete);
            }
            None
        });
        place = rest.map_or(Place { row: place.row + 1, element: 0 }, |element| Place { element, ..place });
    }
    (out, place)
}

fn push_item(out: &mut Vec<u8>, channel: &Channel, key: &Key, entry: &Entry, abilities: Abilities) {
    if !key.database().is_hidden() {
        file::push_select(out, key.database().get().into());
        push_to_file(out, key.as_bytes(), entry, abilities).inspect(|omission| channel.omit(key, omission));
    }
}

/// Pushes a value's elements from this one on. Returns the next one, unless that was all.
fn push_part(
    out: &mut Vec<u8>,
    key: &Key,
    &Entry { ref value, expires_at }: &Entry,
    from: usize,
) -> Option<usize> {
    let data_type = value.data_type();
    let (step, next) = if from == 0 {
        let (data, next) = value.encode_part(0, CHUNK_BYTES);
        (KeyStep::Put { data_type, data, expires_at }, next)
    } else {
        let (edits, next) = value.edits_part(from, CHUNK_BYTES);
        (KeyStep::Edit { edits, expires_at }, next)
    };
    wire::push_key(out, key, step);
    next
}
