//! The commands of clients that use two databases, as calls of the real runner.

use std::time::Duration;

use futures_util::future::{BoxFuture, pending};
use futures_util::{FutureExt, TryFutureExt};
use tercet_commands::{Awaited, Call, Entry, KeyUse, Reply, Wait};
use tercet_common::Databases;
use tercet_coordinator::{Coordinator, OpError};
use tercet_runner::{Failure, blocking};

use crate::client::ClientReply;
use crate::history::Purpose;
use crate::model::{Answer, Command};
use crate::transaction::Commands;
use crate::world::World;

type Started = BoxFuture<'static, Result<Reply, Failure>>;

impl World {
    /// Draws a client's next request, which may be `command` on `key`, a flush, a swap or a blocking call, and starts
    /// it at the gateway of frontend `nth`.
    pub(crate) fn issue_to_gateway(&mut self, nth: usize, purpose: Purpose, key: usize, command: Command) {
        let count = self.keys.len();
        let other = (key + 1 + self.random.index(count - 1)) % count;
        let ok = |()| Reply::OK;

        if self.plan.swaps_in_doubt_writes {
            let has_in_doubt_write =
                self.record.uncertain(|issued| matches!(issued.command, Command::Set { .. })) > 0;
            if has_in_doubt_write {
                self.hide_in_doubt_write(nth);
            }
            return match command {
                Command::Set { .. } if !has_in_doubt_write => {
                    self.leave_in_doubt_write();
                    self.call(nth, purpose, vec![(key, command)]);
                }
                Command::Incr | Command::SetNx { .. } => self.swap(nth, purpose),
                _ => {
                    let in_both = [key, (key + count / 2) % count];
                    self.call(nth, purpose, in_both.map(|key| (key, Command::Get)).into());
                }
            };
        }
        match self.random.below(100) {
            _ if command == Command::Get => self.call(nth, purpose, vec![(key, command)]),
            0..14 if self.plan.flushes => {
                let flushed = *self.random.pick(&[Databases::CLIENTS, self.keys[key].key.database().into()]);
                let keys = (0..count).filter(|key| flushed.has(self.keys[*key].key.database()));
                self.start(nth, purpose, keys.map(|key| (key, Command::Clear)).collect(), |coordinator| {
                    async move { coordinator.flush(flushed).await }.map_ok(ok).err_into().boxed()
                });
            }
            14..24 if self.plan.swaps => self.swap(nth, purpose),
            24..44 if self.plan.blocks => {
                // As BLPOP, or as BLMOVE.
                let mut commands = vec![(key, Command::Del), (other, Command::Incr)];
                commands.truncate(1 + self.random.index(2));
                let timeout = Some(Duration::from_micros(self.random.below(10 * self.plan.think_time)));
                let wait = Wait { timeout, awaited: Awaited::Items, keys: 1, bookmark: None };
                let call = self.as_call(commands.clone(), true);
                self.start(nth, purpose, commands, |coordinator| {
                    blocking::start(&coordinator, call, None, wait, pending()).boxed()
                });
            }
            44..60 => self.call(nth, purpose, vec![(key, command), (other, Command::Incr)]),
            _ => self.call(nth, purpose, vec![(key, command)]),
        }
    }

    fn swap(&mut self, nth: usize, purpose: Purpose) {
        let count = self.keys.len();
        let [one, other] = [0, count - 1].map(|key| self.keys[key].key.database());
        self.start(nth, purpose, (0..count).map(|key| (key, Command::Swap)).collect(), |coordinator| {
            async move { coordinator.swap(one, other).await }.map_ok(|()| Reply::OK).err_into().boxed()
        });
    }

    pub(crate) fn call(&mut self, nth: usize, purpose: Purpose, commands: Commands) {
        let call = self.as_call(commands.clone(), false);
        self.start(nth, purpose, commands, |coordinator| {
            tercet_runner::start(&coordinator, call).expect("few keys").boxed()
        });
    }

    /// Builds a call for the real runner that executes `commands` and answers the numbers that they saw. With `blocks`,
    /// the call does nothing if its first key is absent.
    fn as_call(&self, commands: Commands, blocks: bool) -> Call {
        let used = |(key, command): &(usize, Command)| match (command, self.keys[*key].key.clone()) {
            (Command::Get, key) => KeyUse::read(key),
            (Command::Set { .. }, key) => KeyUse::overwrite(key),
            (_, key) => KeyUse::update(key),
        };
        let (answers, first) = (self.answers.clone(), self.record.issued.len());
        Call::new(commands.iter().map(used).collect::<Vec<_>>(), move |view| {
            if blocks && !view.exists(0) {
                return Ok(Reply::Null);
            }
            let mut replies = Vec::new();
            for (at, (_, command)) in commands.iter().enumerate() {
                let before =
                    if command.is_blind() { None } else { view.entry(at).map(|entry| entry.value.clone()) };
                let saw = before.as_ref().map(|value| answers.with_values(|values| values.number_in(value)));
                match command.apply(saw) {
                    Ok(Some(number)) => {
                        let value = answers.with_values(|values| values.value(first + at, before, number));
                        view.set(at, Entry { value, expires_at: None, is_blessed: false });
                    }
                    Ok(None) => view.delete(at),
                    Err(_) => {}
                }
                replies.push(saw.map_or(Reply::Null, |number| Reply::Number(number.to_string())));
            }
            Ok(Reply::Array(replies))
        })
    }

    /// Starts `request` on the real coordinator of frontend `nth`, and records `commands` in the history as one
    /// transaction, whose outcome is that of the request.
    fn start(
        &mut self,
        nth: usize,
        purpose: Purpose,
        commands: Commands,
        request: impl FnOnce(Coordinator) -> Started,
    ) {
        let (answers, first) = (self.answers.clone(), self.record.issued.len());
        for (at, &(key, command)) in commands.iter().enumerate() {
            self.begin_operation(nth, if at == 0 { purpose } else { Purpose::Part }, key, command);
        }
        let gateway = self.frontends[nth].tenure.as_mut().and_then(|tenure| tenure.gateway.as_mut());
        let gateway = gateway.expect("the frontend serves");
        gateway.tasks.spawn(request(gateway.coordinator.clone()).map(move |reply| {
            for (at, (_, command)) in commands.iter().enumerate() {
                let answer = match &reply {
                    Ok(_) if command.is_blind() => Ok(Answer::Done),
                    Ok(Reply::Array(saw)) => Ok(Answer::Saw(match &saw[at] {
                        Reply::Number(digits) => digits.parse().ok(),
                        _ => None,
                    })),
                    // A blocked client's wait has timed out, so the command must not have taken effect.
                    Ok(_) => Err(OpError::NotTaken),
                    Err(Failure::Op(error)) => Err(error.clone()),
                    Err(Failure::Command(error)) => panic!("{error}"),
                };
                answers.give(first + at, answer.map(|answer| ClientReply { answer, version: None }));
            }
        }));
        self.with_core(nth, |_| ());
    }
}
