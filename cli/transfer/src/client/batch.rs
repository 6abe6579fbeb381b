//! Runs many independent requests in pipelines, each at the frontend of its key.

use redis::cmd;

use super::{Client, Connection, Refusal, Reply, retry};

/// The most requests that one connection sends before it reads the replies.
pub(crate) const WINDOW_LEN: usize = 1024;

impl Client {
    /// Runs encoded commands in any order, and returns their replies. Each comes with its key.
    pub(crate) fn call_each<'a>(
        &mut self,
        database: u64,
        commands: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> anyhow::Result<Vec<Reply>> {
        // SNAPSHOT UNORDERED leads each window, since the connection may be new. A server that refuses it is merely slower.
        let unordered = cmd("SNAPSHOT").arg("UNORDERED").get_packed_command();
        self.run_each(database, &Vec::from_iter(commands), |connection, commands| {
            let commands = std::iter::once(&unordered[..]).chain(commands.iter().map(|command| **command));
            Ok(connection.pipeline(commands)?.split_off(1))
        })
    }

    /// Has `send` run the requests, a window for one frontend at a time, and returns their replies in order. A request
    /// that fails for a passing reason is repeated, so each refusal among the replies is permanent.
    pub(crate) fn run_each<R, T>(
        &mut self,
        database: u64,
        requests: &[(&[u8], R)],
        send: impl Fn(&mut Connection, &[&R]) -> std::io::Result<Vec<Result<T, Refusal>>>,
    ) -> anyhow::Result<Vec<Result<T, Refusal>>> {
        let (mut replies, server) = (Vec::new(), self.address().to_owned());
        for window in requests.chunks(WINDOW_LEN) {
            let mut answered = Vec::from_iter(window.iter().map(|_| None));
            retry(&server, || {
                while let Some(first) = answered.iter().position(Option::is_none) {
                    let address_of = |nth: usize| self.slots().address_of(window[nth].0);
                    let is_due =
                        |nth: &usize| answered[*nth].is_none() && address_of(*nth) == address_of(first);
                    let due = Vec::from_iter((first..window.len()).filter(is_due));
                    self.attempt_on((database, window[first].0), |connection| {
                        let mut result = Ok(());
                        let sent = send(connection, &Vec::from_iter(due.iter().map(|nth| &window[*nth].1)))?;
                        for (nth, reply) in due.into_iter().zip(sent) {
                            match reply {
                                Err(refusal) if refusal.is_transient() || refusal.is_moved() => {
                                    result = Err(refusal);
                                }
                                reply => answered[nth] = Some(reply),
                            }
                        }
                        Ok(result?)
                    })?;
                }
                Ok(())
            })?;
            replies.extend(answered.into_iter().flatten());
        }
        Ok(replies)
    }
}
