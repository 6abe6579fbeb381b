//! Follows the process that holds the database, and tells a standby's clients whether they may be forwarded to it.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tercet_common::UnixMillis;
use tercet_config::Config;
use tercet_session::abandonment::{PAUSE_MIN, Pauses};
use tercet_users::SettingDates;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::beacon::{Answer, Call};
use super::note::{Environment, Note, Refusal};
use super::outage::Outage;
use super::predecessors::Predecessors;
use super::unix_socket::SocketPlace;

const POLL: Duration = Duration::from_millis(200);

/// A standby's present knowledge of the holder and the database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct View {
    /// The holder, while its beacon answers.
    pub(super) holder: Option<Holder>,
    /// Whether the beacon's answer is overdue. Bytes that were sent to the holder may then be stuck on their way.
    pub(super) is_silent: bool,
    /// Why this process cannot use the database at present, and so could not take over.
    pub(super) outage: Option<Outage>,
}

/// The serving process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    pub(super) note: Arc<Note>,
    /// The address at which its beacon has just answered.
    host: IpAddr,
    /// The demand of this standby on clients that the holder would not enforce. If there is one, nobody is forwarded.
    pub(super) unmet_demand: Option<&'static str>,
}

impl Holder {
    /// Returns where to forward a client that has reached the standby at the address `reached`, given the holder's
    /// `listener` for that protocol. Returns `None` if no client may be forwarded, if the listener is out of reach, or if
    /// forwarding would make a client from another machine look like a local one, which protected mode trusts.
    pub(super) fn target(&self, listener: SocketAddr, reached: IpAddr) -> Option<SocketAddr> {
        if self.unmet_demand.is_some() {
            return None;
        }
        let is_same_machine = self.host.is_loopback();
        let (listener_ip, reached) = (listener.ip().to_canonical(), reached.to_canonical());
        let ip = match listener_ip.is_unspecified() {
            true if is_same_machine => reached,
            true => self.host,
            false => Some(listener_ip).filter(|ip| is_same_machine || *ip == self.host)?,
        };
        (reached.is_loopback() || !ip.is_loopback()).then_some(SocketAddr::new(ip, listener.port()))
    }
}

/// Keeps a [`View`] current.
pub(super) struct Follower<'a> {
    /// The random number by which the holder tells this standby from others.
    pub(super) id: u64,
    pub(super) config: &'a Config,
    pub(super) dates: &'a SettingDates,
    pub(super) predecessors: &'a mut Predecessors,
    pub(super) socket_place: &'a mut SocketPlace,
    pub(super) view: &'a watch::Sender<View>,
    /// The pauses of the standby. A time without a holder counts as one.
    pub(super) pauses: &'a Pauses,
}

impl Follower<'_> {
    /// Follows the process that has written the latest of `notes`, each of which comes with this process's environment.
    /// Returns only if this process must not stand by for that one.
    pub(super) async fn follow(mut self, mut notes: watch::Receiver<Option<(Note, Environment)>>) -> Refusal {
        let mut followed = None;
        loop {
            let latest = notes.borrow_and_update().clone();
            if let Some(Err(refusal)) = latest.as_ref().map(|(note, own)| note.check(own)) {
                return refusal;
            }
            let note = latest.map(|(note, _)| note);
            let id = note.as_ref().map(|note| note.id);
            if std::mem::replace(&mut followed, id) != id {
                self.view.send_modify(|view| view.holder = None);
            }
            tokio::select! {
                refusal = self.watch(note.map(Arc::new)) => return refusal,
                Ok(()) = notes.changed() => {}
            }
        }
    }

    /// Polls the beacon of one version of the note.
    async fn watch(&mut self, note: Option<Arc<Note>>) -> Refusal {
        let (mut covers_password, mut is_first) = (false, true);
        loop {
            // This also dates a password whose file has changed.
            let password = self.dates.password();
            if let Some(note) = &note {
                // A standby that cannot reach the beacon takes over too.
                self.predecessors.hear(note, UnixMillis::now());
                let before = self.view.borrow().holder.clone();
                let is_ready = self.view.borrow().outage.is_none();
                let call = Call { id: self.id, is_ready, password: password.as_ref() };
                let asked = async {
                    match &before {
                        Some(holder) => note.ask(holder.host, call).await,
                        None => note.find(call).await,
                    }
                };
                match self.noting_silence(asked).await {
                    Ok(answer) => {
                        covers_password = answer.covers_password.unwrap_or(covers_password);
                        let can_listen = self.socket_place.check(self.config, note).await;
                        match can_listen.and_then(|()| note.judge(self.config, covers_password)) {
                            Ok(unmet_demand) => {
                                self.see(Holder { note: note.clone(), host: answer.host, unmet_demand });
                            }
                            Err(refusal) => return refusal,
                        }
                    }
                    Err(error) if before.is_some() || is_first => {
                        tracing::warn!(
                            %error, listen = %note.beacon,
                            "the process that holds the database cannot be reached, so this standby is not ready"
                        );
                        self.view.send_modify(|view| view.holder = None);
                    }
                    Err(_) => {}
                }
            }
            is_first = false;
            sleep(POLL).await;
        }
    }

    /// Awaits a beacon's answer, and notes in the view when that is overdue.
    async fn noting_silence(&self, asked: impl Future<Output = io::Result<Answer>>) -> io::Result<Answer> {
        let mut asked = pin!(asked);
        if let Ok(answer) = timeout(PAUSE_MIN, &mut asked).await {
            return answer;
        }
        self.view.send_if_modified(|view| !std::mem::replace(&mut view.is_silent, true));
        asked.await
    }

    /// Records a holder whose beacon has just answered.
    fn see(&self, holder: Holder) {
        let before = self.view.borrow().clone();
        if before.holder.as_ref() != Some(&holder) {
            self.report(&holder);
        } else if !before.is_silent {
            return;
        }
        if before.holder.is_none() || before.is_silent {
            self.pauses.note_pause();
        }
        self.view.send_modify(|view| (view.holder, view.is_silent) = (Some(holder), false));
    }

    fn report(&self, holder: &Holder) {
        match holder.unmet_demand {
            Some(demand) => tracing::warn!(
                "this standby forwards no clients and is not ready, but takes over once the serving process stops: {demand}"
            ),
            None => tracing::info!(host = %holder.host, "forwarding clients to the serving process"),
        }
        for difference in holder.note.terms().map_or_default(|terms| terms.differences(self.config)) {
            tracing::warn!("this standby has other settings: {difference}");
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a holder of release 0.8.0 on this machine, whose clients connect at `listener`.
    pub(crate) fn holder_at(listener: SocketAddr) -> Holder {
        let note = Note {
            id: 1,
            beacon: listener,
            hosts: Vec::new(),
            resp: listener,
            rest: listener,
            settings: None,
        };
        Holder { note: note.into(), host: listener.ip(), unmet_demand: None }
    }

    #[test]
    fn a_client_is_forwarded_only_to_the_verified_machine_and_never_becomes_local() {
        for (host, listener, reached, expected) in [
            ("127.0.0.1", "127.0.0.1", "127.0.0.1", Some("127.0.0.1")),
            ("127.0.0.1", "127.0.0.1", "192.0.2.1", None),
            ("127.0.0.1", "::ffff:127.0.0.1", "192.0.2.1", None),
            ("127.0.0.1", "0.0.0.0", "127.0.0.1", Some("127.0.0.1")),
            ("127.0.0.1", "0.0.0.0", "::ffff:192.0.2.1", Some("192.0.2.1")),
            ("192.0.2.2", "0.0.0.0", "192.0.2.1", Some("192.0.2.2")),
            ("192.0.2.2", "192.0.2.2", "127.0.0.1", Some("192.0.2.2")),
            ("192.0.2.2", "127.0.0.1", "127.0.0.1", None),
            ("192.0.2.2", "192.0.2.3", "192.0.2.1", None),
        ] {
            let ip = |text: &str| text.parse::<IpAddr>().unwrap();
            let target = holder_at((ip(host), 1).into()).target((ip(listener), 1).into(), ip(reached));
            assert_eq!(target.map(|it| it.ip()), expected.map(ip), "{host} {listener} {reached}");
        }
    }
}
