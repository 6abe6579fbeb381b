//! Collects the keys that change on a server, from its keyspace notifications.

use std::collections::HashMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::Context;
use redis::{FromRedisValue, cmd};

use super::changes::{Change, Changes};
use crate::client::{Client, Connection, Refusal};

const SETTING: &str = "notify-keyspace-events";
/// The flags of `notify-keyspace-events` that an import needs: events of all kinds, with the key as the message.
const FLAGS: &str = "AE";
const CHANNEL_PREFIX: &str = "__keyevent@";
/// How often the background thread reads pending notifications. Redis disconnects a subscriber that falls behind.
const READ_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Notifications {
    ask: mpsc::Sender<()>,
    answers: mpsc::Receiver<anyhow::Result<Changes>>,
    source: Client,
    /// The source's own value of `notify-keyspace-events`, if the import has changed it. It is restored on drop.
    original: Option<String>,
    /// Whether the source sends notifications. `None` while it hides its setting and has sent none.
    pub(super) are_on: Option<bool>,
}

impl Notifications {
    pub(super) fn watch(source: &mut Client, database: Option<u64>) -> anyhow::Result<Self> {
        let mut subscriber = subscribe(source, database)?;
        // Hosted servers often refuse CONFIG, and have the setting somewhere else.
        let (original, are_on) = match turn_on(source) {
            Ok(original) => (original, Some(true)),
            Err(error) => {
                eprintln!("{}", cannot_turn_on(&error.downcast::<Refusal>()?));
                (None, flags(source).ok().map(|flags| are_on(&flags)))
            }
        };
        let ((ask, asked), (answer, answers)) = (mpsc::channel(), mpsc::channel());
        std::thread::spawn(move || {
            let mut changes = Changes::default();
            loop {
                let request = asked.recv_timeout(READ_INTERVAL);
                match (request, read_pending(&mut subscriber, &mut changes)) {
                    (Err(RecvTimeoutError::Disconnected), _) => return,
                    (_, Err(error)) => return drop(answer.send(Err(error))),
                    (Ok(()), _) => drop(answer.send(Ok(std::mem::take(&mut changes)))),
                    (Err(RecvTimeoutError::Timeout), _) => {}
                }
            }
        });
        Ok(Self { ask, answers, source: source.another(), original, are_on })
    }

    /// The keys that changed between the last call and this one.
    pub(super) fn take(&mut self) -> anyhow::Result<Changes> {
        // If the thread has ended, its error is waiting.
        let _ = self.ask.send(());
        let changes = self.answers.recv()?.context(
            "the source's notifications were cut off, so changes were missed; to go on, run the import again with --merge --functions",
        )?;
        self.are_on = self.are_on.or((!changes.keys.is_empty()).then_some(true));
        Ok(changes)
    }
}

impl Drop for Notifications {
    fn drop(&mut self) {
        if let Some(original) = &self.original
            && let Err(error) = set(&mut self.source, original)
        {
            eprintln!("the source's {SETTING} could not be set back to {original:?}: {error:#}");
        }
    }
}

fn subscribe(source: &Client, database: Option<u64>) -> anyhow::Result<Connection> {
    let mut subscriber = source.dial()?;
    let database = database.map_or("*".to_owned(), |number| number.to_string());
    let pattern = format!("{CHANNEL_PREFIX}{database}__:*");
    subscriber.call::<()>(cmd("PSUBSCRIBE").arg(pattern)).context("subscribing to notifications")?;
    Ok(subscriber)
}

/// Returns the warning that an import without `--follow` would give about missed changes. It changes no setting.
pub(super) fn rehearse(source: &mut Client, database: Option<u64>) -> anyhow::Result<Option<String>> {
    match subscribe(source, database) {
        Err(error) if error.is::<Refusal>() => return Ok(Some(cannot_subscribe(&error))),
        subscribed => drop(subscribed?),
    }
    let refusal = match flags(source) {
        Ok(flags) if are_on(&flags) => None,
        Ok(_) => source.obstacle(cmd("CONFIG").arg("SET").arg("").arg(""))?,
        Err(error) => Some(error.downcast::<Refusal>()?),
    };
    Ok(refusal.as_ref().map(cannot_turn_on))
}

pub(super) fn cannot_subscribe(error: &anyhow::Error) -> String {
    format!("changes made during the import will be missed: {error:#}")
}

fn cannot_turn_on(refusal: &Refusal) -> String {
    format!("changes are missed unless the source has {SETTING} set to {FLAGS}: {refusal}")
}

fn are_on(flags: &str) -> bool {
    FLAGS.chars().all(|flag| flags.contains(flag))
}

/// Reads the source's flags. A server that lacks the setting, as Dragonfly may, counts as refusing.
fn flags(source: &mut Client) -> anyhow::Result<String> {
    let mut settings: HashMap<String, String> = source.call(cmd("CONFIG").arg("GET").arg(SETTING))?;
    let lacks = || Refusal { code: "ERR".to_owned(), text: "it has no such setting".to_owned() };
    Ok(settings.remove(SETTING).ok_or_else(lacks)?)
}

fn turn_on(source: &mut Client) -> anyhow::Result<Option<String>> {
    let original = flags(source)?;
    if are_on(&original) {
        return Ok(None);
    }
    set(source, &format!("{original}{FLAGS}"))?;
    Ok(Some(original))
}

fn set(source: &mut Client, flags: &str) -> anyhow::Result<()> {
    source.call(cmd("CONFIG").arg("SET").arg(SETTING).arg(flags))
}

/// Reads all notifications that were sent so far: they arrive before the reply to a PING.
fn read_pending(subscriber: &mut Connection, changes: &mut Changes) -> anyhow::Result<()> {
    subscriber.send([cmd("PING").get_packed_command()])?;
    loop {
        let words = Vec::<Vec<u8>>::from_redis_value(subscriber.reply()??)?;
        let Ok([_, _, channel, key]) = <[_; 4]>::try_from(words) else { return Ok(()) };
        if let Some(database) = database_of(&channel) {
            changes.keys.insert((database, key.into()), Change::Unknown);
        }
    }
}

fn database_of(channel: &[u8]) -> Option<u64> {
    str::from_utf8(channel).ok()?.strip_prefix(CHANNEL_PREFIX)?.split_once("__")?.0.parse().ok()
}
