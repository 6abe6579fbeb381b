//! The standby's side of mirroring: it asks the active frontend for changed documents several times a second,
//! applies them to its mirrors, and drops expired documents and links vectors in the background.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tercet_common::{Content, Database, Key, Row, UnixMillis};
use tercet_proto::frontends::{MirrorReply, MirrorRequest, MirrorUpdate};
use tokio::time::sleep;

use super::bookmark::Bookmark;
use super::{Contents, Mirror};
use crate::catalog::definition_of;
use crate::live::Intake;
use crate::{Indexes, work};

/// The interval at which a standby asks for updates of its mirrors. A failover has to read the
/// writes of about this time.
const INTERVAL: Duration = Duration::from_millis(200);
/// The interval at which a standby asks for updates while there is no index, and after a failure.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The time after a mirror's creation before which it is not copied again if it has lost its contents.
const GIVEN_UP_FOR: Duration = Duration::from_mins(10);
/// The number of expired documents that one turn of a mirror's upkeep drops. It is small because a
/// failover may have to wait for the turn.
const EXPIRED_AT_ONCE: usize = 256;
const GRAPH_STEPS_AT_ONCE: usize = 16;

impl Indexes {
    /// Keeps this standby's mirrors of the search indexes current, for as long as the future is polled. `ask`
    /// must send the request to [`Self::update_mirrors`] on the active frontend.
    pub async fn keep_mirrors<F>(&self, ask: impl Fn(MirrorRequest) -> F)
    where
        F: Future<Output = Result<MirrorReply, String>>,
    {
        let _alone = self.mirroring.lock().await;
        let follow = async {
            loop {
                let cursors = self.mirrors.lock().values().map(|mirror| mirror.cursor.clone()).collect();
                let pause = match ask(MirrorRequest { cursors }).await {
                    Ok(reply) => {
                        self.apply_reply(reply).await.ok_or_else(|| "an update cannot be applied".to_owned())
                    }
                    Err(error) => Err(error),
                };
                let pause = self.coordinator.hub().background().note("mirroring the search indexes", pause);
                sleep(pause.unwrap_or(IDLE_INTERVAL)).await;
            }
        };
        tokio::join!(follow, self.maintain_mirrors());
    }

    /// Applies the active frontend's updates to the mirrors, and drops the mirrors of indexes that
    /// it no longer has. Returns the pause before the next request, or `None` if an update cannot
    /// be applied.
    async fn apply_reply(
        &self,
        MirrorReply { updates, bookmark, has_more }: MirrorReply,
    ) -> Option<Duration> {
        let names =
            BTreeSet::from_iter(updates.iter().filter_map(|it| Some(it.cursor.as_ref()?.index.clone())));
        self.mirrors.lock().extract_if(.., |name, _| !names.contains(name)).for_each(work::drop_on_thread);
        if updates.is_empty() {
            return Some(IDLE_INTERVAL);
        }
        let bookmark = Bookmark::parse(&bookmark)?;
        for update in updates {
            self.apply_update(update, bookmark.clone()).await?;
        }
        Some(if has_more { Duration::ZERO } else { INTERVAL })
    }

    /// Applies one update to the mirror of its index, or returns `None` if it cannot. If that is
    /// cut short, the cursor stays, and the same keys come again.
    fn apply_update(&self, update: MirrorUpdate, bookmark: Arc<Bookmark>) -> BoxFuture<'_, Option<()>> {
        Box::pin(async move {
            let MirrorUpdate { cursor, definition, documents, deleted_keys, skipped_keys, is_complete } =
                update;
            let mut cursor = cursor?;
            if !definition.is_empty() {
                let mirror = Mirror::new(definition_of(&definition)?, self.memory.clone());
                work::drop_on_thread(self.mirrors.lock().insert(mirror.definition.name().clone(), mirror));
            }
            let Some(mirror) = self.mirrors.lock().get(&cursor.index).cloned() else { return Some(()) };
            if !mirror.has(|_| true).await && mirror.begun_at.elapsed() >= GIVEN_UP_FOR {
                self.mirrors.lock().remove(&cursor.index);
                return Some(());
            }
            let mut images = Vec::new();
            for document in documents {
                let Row { key, content, .. } = document.try_into().ok()?;
                images.push((key, Some(content)));
            }
            for (names, image) in [(deleted_keys, Some(Content::Tombstone)), (skipped_keys, None)] {
                for name in names {
                    images.push((Key::new(Database::ZERO, name).ok()?, image.clone()));
                }
            }
            let mut intake = Intake::new(&mirror.definition, &self.memory, images);
            while !intake.is_done() {
                let (entries, is_long) = intake.next_slice().await;
                let insert = |contents: &mut Contents| {
                    entries.into_iter().for_each(|(key, entry)| contents.set(key, entry))
                };
                mirror.change(is_long, insert).await.ok()?;
            }
            if is_complete {
                mirror.change(false, |contents| contents.bookmark = Some(bookmark)).await.ok()?;
            }
            // The received name shares its buffer with the reply, and would keep all of that in memory.
            cursor.index = mirror.definition.name().clone();
            self.mirrors.lock().get_mut(mirror.definition.name())?.cursor = cursor;
            Some(())
        })
    }

    /// Drops expired documents from the mirrors, and links their vectors into graphs, for as long as the
    /// future is polled. Dropping is safe because a write that postpones an expiry sends its whole document
    /// again.
    fn maintain_mirrors(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                let (mirrors, now) =
                    (Vec::from_iter(self.mirrors.lock().values().cloned()), UnixMillis::now());
                let mut is_idle = true;
                for mirror in mirrors {
                    let turn = move |Contents { index, .. }: &mut Contents| {
                        index.expire(now, EXPIRED_AT_ONCE);
                        for _ in 0..GRAPH_STEPS_AT_ONCE {
                            let Some(step) = index.plan() else { break };
                            index.apply(step);
                        }
                    };
                    if mirror.has(|index| index.has_expired(now) || index.backlog() > 0).await {
                        is_idle &= mirror.change(true, turn).await.is_err();
                    }
                }
                if is_idle {
                    sleep(IDLE_INTERVAL).await;
                }
            }
        })
    }
}
