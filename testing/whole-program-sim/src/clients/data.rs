//! Clients that read and write strings, lists and documents: alone, in pipelines, in transactions and in scripts. Each
//! request works on one group of keys, and is recorded with its reply in that group's history.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::connection::{Connection, Reply, spawn_with_timeout};
use super::indexes;
use crate::history::{DOCUMENTS, Entry, FIRST_QUEUE, TAGS};
use crate::model::{Command, KeyCommand, VALUE_SPACING};
use crate::os::clock;
use crate::os::random::{chance, millis, pick, within};
use crate::run::Run;

/// A Lua script that runs each of its arguments as a command, whose words are separated by spaces, and returns the
/// replies.
const SCRIPT: &str = "local r = {} for i, line in ipairs(ARGV) do local words = {} \
    for word in line:gmatch('%S+') do words[#words + 1] = word end r[i] = redis.call(unpack(words)) end return r";

pub(crate) fn key_name(group: usize, key: usize) -> String {
    format!("{{{}}}{key}", TAGS[group])
}

/// Returns the command that reads the whole value of key `key` (0 or 1) in a group: `Range` if the group holds lists,
/// and otherwise `Get`.
pub(super) fn read_step(group: usize, key: usize) -> KeyCommand {
    if group < FIRST_QUEUE || DOCUMENTS.contains(&group) {
        KeyCommand::Get(key)
    } else {
        KeyCommand::Range(key)
    }
}

/// Returns the Redis commands, as text, that read the whole values of both keys of a group.
pub(crate) fn read_commands(group: usize) -> Vec<String> {
    Request { group, form: Form::Plain, steps: vec![read_step(group, 0), read_step(group, 1)] }.commands()
}

/// The form in which a request's commands are sent: as a plain command, as a blocking one, between MULTI and EXEC, or
/// in a script.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Form {
    /// The request is sent as an ordinary, non-blocking command.
    Plain,
    /// The request takes one job from a list, and is sent as the blocking variant of its command (BLPOP or BLMOVE).
    Blocking,
    Multi,
    Script,
}

/// One atomic request of a client: the commands to run on a group of keys, and the form in which they are sent.
pub(super) struct Request {
    pub(super) group: usize,
    pub(super) form: Form,
    pub(super) steps: Vec<KeyCommand>,
}

/// The kind of requests that a client sends.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Anything,
    /// The client keeps waiting with BLPOP for jobs in the first list of its group, which is therefore mostly empty.
    Consumer,
    /// The client pushes a job to the consumer's list and, in the same transaction, a record to the group's other list.
    /// The record shows whether an uncertain push was applied. All jobs have the same value, which keeps the
    /// linearizability check short.
    Producer,
}

impl Request {
    fn draw(run: &Run, group: usize, role: Role) -> Self {
        let has_documents = DOCUMENTS.contains(&group);
        let step = || {
            let (key, value) = (within(0..2), run.unique() as i64 * VALUE_SPACING);
            match (group < FIRST_QUEUE || has_documents, within(0..10)) {
                (true, 0..3) => KeyCommand::Get(key),
                (true, 3..6) => KeyCommand::Set(key, value),
                (true, 6..9) => KeyCommand::Incr(key),
                (true, _) => KeyCommand::Del(key),
                (false, 0..4) => KeyCommand::Push(key, value),
                (false, 4..8) => KeyCommand::Pop(key),
                (false, 8) => KeyCommand::Move(key),
                (false, _) => KeyCommand::Range(key),
            }
        };
        let or_search = |step| if has_documents && chance(0.4) { KeyCommand::Search } else { step };
        let (form, steps) = match within(0..20) {
            _ if role == Role::Consumer => (Form::Blocking, vec![KeyCommand::Pop(0)]),
            _ if role == Role::Producer => {
                (Form::Multi, vec![KeyCommand::Push(0, 1), KeyCommand::Push(1, 1)])
            }
            0..3 => (Form::Multi, (0..within(1..=3)).map(|_| or_search(step())).collect()),
            3 => (Form::Script, (0..within(1..=3)).map(|_| step()).collect()),
            _ => match or_search(step()) {
                step @ (KeyCommand::Pop(_) | KeyCommand::Move(_)) if chance(0.7) => {
                    (Form::Blocking, vec![step])
                }
                step => (Form::Plain, vec![step]),
            },
        };
        Self { group, form, steps }
    }

    fn draw_pipeline(run: &Run, group: impl Fn() -> usize, role: Role) -> Vec<Self> {
        let any = |_| Self::draw(run, group(), role);
        let plain = |Self { group, steps, .. }| Self { group, form: Form::Plain, steps: steps[..1].to_vec() };
        let read = |group| Self { group, form: Form::Plain, steps: vec![read_step(group, within(0..2))] };
        match within(0..10) {
            _ if role != Role::Anything => vec![any(0)],
            // The frontend squashes these two kinds of pipelines.
            0 => (0..4).map(|_| read(group())).collect(),
            1 => (0..4).map(any).map(plain).collect(),
            _ => (0..pick(&[1, 1, 1, 2, 4])).map(any).collect(),
        }
    }

    fn key(&self, key: usize) -> String {
        key_name(self.group, key)
    }

    fn command(&self, step: &KeyCommand) -> String {
        let is_document = DOCUMENTS.contains(&self.group);
        match *step {
            KeyCommand::Search => {
                // With LIMIT the search reads the documents, and with RETURN only the index.
                let fields = pick(&["LIMIT 0 2", "RETURN 1 n"]);
                format!("FT.SEARCH {} * SORTBY n {fields}", TAGS[self.group])
            }
            KeyCommand::Get(key) if is_document => format!("HGET {} n", self.key(key)),
            KeyCommand::Set(key, value) if is_document => format!("HMSET {} n {value}", self.key(key)),
            KeyCommand::Incr(key) if is_document => format!("HINCRBY {} n 1", self.key(key)),
            KeyCommand::Get(key) => format!("GET {}", self.key(key)),
            KeyCommand::Set(key, value) => format!("SET {} {value}", self.key(key)),
            KeyCommand::Incr(key) => format!("INCR {}", self.key(key)),
            KeyCommand::Del(key) => format!("DEL {}", self.key(key)),
            KeyCommand::Range(key) => format!("LRANGE {} 0 -1", self.key(key)),
            KeyCommand::Push(key, job) => format!("RPUSH {} {job}", self.key(key)),
            KeyCommand::Pop(key) => format!("LPOP {}", self.key(key)),
            KeyCommand::Move(key) => format!("LMOVE {} {} LEFT RIGHT", self.key(key), self.key(1 - key)),
        }
    }

    pub(super) fn commands(&self) -> Vec<String> {
        let commands: Vec<_> = self.steps.iter().map(|step| self.command(step)).collect();
        match self.form {
            Form::Plain => commands,
            Form::Blocking => vec![format!("B{} {:.3}", commands[0], millis(100.0, 5_000.0).as_secs_f64())],
            Form::Multi => [vec!["MULTI".to_owned()], commands, vec!["EXEC".to_owned()]].concat(),
            // Only one key is declared, so the script may have to wait for the other one.
            Form::Script => vec![format!("EVAL\t{SCRIPT}\t1\t{}\t{}", self.key(0), commands.join("\t"))],
        }
    }
}

/// A connection, and the database that it has selected.
pub(super) struct Session {
    pub(super) connection: Connection,
    database: usize,
}

impl Session {
    pub(super) async fn open(run: &Arc<Run>, frontend: usize, database: usize) -> Option<Self> {
        let mut connection = Connection::open(run, frontend).await?;
        let is_selected = database == 0 || connection.call(&format!("SELECT {database}")).await.is("OK");
        is_selected.then_some(Self { connection, database })
    }

    /// Sends the requests as one pipeline, records them, and returns the last reply to each.
    pub(super) async fn exchange(&mut self, run: &Run, requests: &[Request]) -> Vec<Reply> {
        let call = |request: &Request| run.histories.call(request.group, self.record(&request.steps));
        let entries: Vec<_> = requests.iter().map(call).collect();
        let mut commands: Vec<_> = requests.iter().flat_map(Request::commands).collect();
        // The reply to a final ECHO comes out of place if an earlier command has got two replies, or none.
        let echo = chance(0.2).then(|| format!("end{}", run.unique()));
        commands.extend(echo.iter().map(|echo| format!("ECHO {echo}")));
        self.connection.send(&commands).await;
        let mut replies = Vec::new();
        for (request, entry) in requests.iter().zip(entries) {
            replies.push(self.receive(run, request, entry).await);
        }
        if let Some(echo) = echo {
            let reply = self.connection.reply().await;
            if !reply.is(&echo) && !reply.is_trouble() {
                self.connection.reject(&reply);
            }
        }
        replies
    }

    /// Sends the requests at the same moment, the first on this connection and each other on a new one, so that they come
    /// alone and may share a transaction. Returns the replies of those that have got a connection.
    async fn exchange_side_by_side(
        &mut self,
        run: &Arc<Run>,
        frontend: usize,
        requests: &[Request],
    ) -> Vec<Reply> {
        let mut others =
            join_all(requests[1..].iter().map(|_| Self::open(run, frontend, self.database))).await;
        let sessions = std::iter::once(self).chain(others.iter_mut().flatten());
        let exchanges =
            sessions.zip(requests.chunks(1)).map(|(session, request)| session.exchange(run, request));
        join_all(exchanges).await.into_iter().flatten().collect()
    }

    fn record(&self, steps: &[KeyCommand]) -> Command {
        Command::Steps { database: self.database, steps: steps.to_vec(), connection: None }
    }

    async fn receive(&mut self, run: &Run, request: &Request, entry: Entry) -> Reply {
        let mut reply = self.connection.reply().await;
        if request.form == Form::Multi {
            if matches!(reply, Reply::Refused(_)) {
                return self.receive_without_multi(run, request, entry).await;
            }
            for expected in std::iter::once("OK").chain(request.steps.iter().map(|_| "QUEUED")) {
                if !reply.is(expected) && !reply.is_trouble() {
                    self.connection.reject(&reply);
                }
                reply = self.connection.reply().await;
            }
        }
        self.settle(run, entry, request.form, &reply);
        reply
    }

    /// Reads the remaining replies of a request whose MULTI was refused. The commands behind the MULTI then ran one by
    /// one, so each is recorded as an operation of its own. Returns the reply to EXEC.
    async fn receive_without_multi(&mut self, run: &Run, request: &Request, entry: Entry) -> Reply {
        run.histories.refuse(entry);
        let call = |step: &KeyCommand| run.histories.call_with(entry, self.record(&[*step]));
        for entry in request.steps.iter().map(call).collect::<Vec<_>>() {
            let reply = self.connection.reply().await;
            self.settle(run, entry, Form::Plain, &reply);
        }
        self.connection.reply().await
    }

    fn settle(&self, run: &Run, entry: Entry, form: Form, reply: &Reply) {
        let answer = match (form, reply) {
            (_, Reply::Uncertain) => return,
            // A wait can time out before its key has been read.
            (_, Reply::Refused(_)) | (Form::Blocking, Reply::Nil) => return run.histories.refuse(entry),
            (Form::Plain | Form::Multi, reply) if indexes::is_missing(reply) => {
                return run.histories.refuse(entry);
            }
            (Form::Multi, Reply::Array(replies)) if replies.iter().any(indexes::is_missing) => {
                Some(Vec::new())
            }
            (Form::Plain | Form::Blocking, reply) => reply.numbers().map(|numbers| vec![numbers]),
            (Form::Multi | Form::Script, Reply::Array(replies)) if !replies.is_empty() => {
                replies.iter().map(Reply::numbers).collect()
            }
            (Form::Multi | Form::Script, _) => None,
        };
        match answer {
            Some(answer) => run.histories.answer_in_order(entry, answer, self.connection.id),
            None => self.connection.reject(reply),
        }
    }
}

/// Runs one client, which sends random requests on the key groups in `groups` until the faults end. The client stays
/// with a frontend, whether active or standby, until that fails or answers MOVED.
pub(super) async fn work(run: Arc<Run>, groups: Range<usize>, role: Role) {
    let any_frontend = || within(0..run.scenario.frontends);
    let mut routes = [any_frontend(); TAGS.len()];
    let mut sessions = BTreeMap::new();
    let (began, pause_millis_max) = (clock::now(), pick(&[100.0, 400.0]));
    while !run.calm.is_cancelled() {
        // Long faults would otherwise pile up more uncertain writes than the search can handle.
        let overtime = (clock::now() - began).saturating_sub(run.scenario.length);
        match role == Role::Producer || chance(0.3) {
            true => run.sleep_until_event(Duration::from_millis(300)).await,
            false => sleep(millis(2.0, pause_millis_max)).await,
        }
        run.calm.run_until_cancelled(sleep(overtime / 4)).await;
        let group = within(groups.clone());
        // Only database 0 is indexed.
        let place @ (frontend, database) =
            (routes[group], usize::from(run.scenario.clients.swap && groups != DOCUMENTS && chance(0.4)));
        let mut requests =
            Request::draw_pipeline(&run, || if chance(0.8) { group } else { within(groups.clone()) }, role);
        for (nth, request) in requests.iter_mut().enumerate() {
            if nth >= run.histories.room(request.group) {
                (request.form, request.steps) = (Form::Plain, vec![KeyCommand::Range(0)]);
            }
        }
        let patience = if requests.iter().any(|request| request.form == Form::Blocking) {
            millis(20.0, 1_000.0)
        } else {
            millis(500.0, 5_000.0)
        };
        let (session, shared) = (sessions.remove(&place), run.clone());
        let exchange = async move {
            let mut session = match session {
                Some(session) => session,
                None => Session::open(&shared, frontend, database).await?,
            };
            let replies = match requests.iter().all(|request| request.form == Form::Plain) && chance(0.4) {
                true => session.exchange_side_by_side(&shared, frontend, &requests).await,
                false => session.exchange(&shared, &requests).await,
            };
            let moves =
                requests.iter().zip(&replies).filter_map(|(it, reply)| Some((it.group, reply.moved_to()?)));
            Some((session, moves.collect::<Vec<_>>()))
        };
        match spawn_with_timeout(patience, exchange).await.flatten() {
            Some((session, moves)) if !session.connection.is_closed() => {
                moves.into_iter().for_each(|(group, frontend)| routes[group] = frontend);
                sessions.insert(place, session);
            }
            _ if chance(0.5) => routes[group] = any_frontend(),
            _ => {}
        }
    }
}
