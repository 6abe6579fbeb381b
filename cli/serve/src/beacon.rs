//! Lets a standby find the process that serves, and make sure that it is that process.
//!
//! The serving process writes its addresses into the database. An address alone proves nothing: `127.0.0.1:6379` or a
//! container's address may lead to another Redis, or to the standby itself. So the process also opens a *beacon*, a port
//! that answers each connection with a random id. A standby forwards clients only to a host whose beacon gives that id.
//!
//! The standby then names itself for the status, and shows by a salted hash that it has read the note.
//!
//! A standby with a password also asks whether the store [covers](tercet_users::Passwords::cover) it. It sends
//! the time at which it has read the password, and a salted hash. The answer is one byte, and tells no more than AUTH.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::future::select_ok;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tercet_common::UnixMillis;
use tercet_coordinator::status::StandbyStatus;
use tercet_os::net::{TcpListener, TcpStream};
use tercet_users::PasswordSetting;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::note::Note;
use super::roll::Roll;

/// How long a beacon may take to answer before its process counts as gone.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The most addresses of its machine that a process names, so that its note stays short.
const HOSTS_MAX: usize = 6;
/// The most connections that a beacon keeps open for a question. Further ones get only the id.
const QUESTIONS_MAX: usize = 64;

/// A port that tells whoever connects the id in its [`Note`].
pub(super) struct Beacon {
    listener: TcpListener,
    /// The beacon's id and addresses, without settings.
    pub(super) note: Note,
    pub(super) salt: [u64; 2],
    pub(super) roll: Arc<Mutex<Roll>>,
}

/// The facts that a standby tells the beacon about itself.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) id: u64,
    /// Whether the standby could take over.
    pub(super) is_ready: bool,
    pub(super) password: Option<&'a PasswordSetting>,
}

impl Call<'_> {
    fn encode(self, salt: [u64; 2]) -> Vec<u8> {
        let mut bytes = self.id.to_be_bytes().to_vec();
        bytes.push(self.is_ready.into());
        bytes.extend(salted(salt, &self.id.to_string()).as_bytes());
        if let Some(password) = self.password {
            bytes.extend(password.read_at.0.to_be_bytes());
            bytes.extend(salted(salt, &password.hash).as_bytes());
        }
        bytes
    }
}

/// The answer of a beacon that has given the right id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    /// The address at which the beacon has answered.
    pub(super) host: IpAddr,
    /// Whether the store covers the standby's password, unless that was not asked or not answered.
    pub(super) covers_password: Option<bool>,
}

fn salted(salt: [u64; 2], text: &str) -> blake3::Hash {
    blake3::hash(format!("{salt:?}{text}").as_bytes())
}

impl Beacon {
    /// Opens a beacon at `address`, for a process whose clients connect at `resp` and `rest`.
    pub(super) async fn open(address: SocketAddr, resp: SocketAddr, rest: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let beacon = listener.local_addr()?;
        let hosts =
            if beacon.ip().is_unspecified() { machine_addresses(beacon.is_ipv6()) } else { Vec::new() };
        let note = Note { id: rand::random(), beacon, hosts, resp, rest, settings: None };
        Ok(Self { listener, note, salt: rand::random(), roll: Arc::default() })
    }

    /// Answers standbys until the future is dropped. `covers` is given the time at which one has read its password, and a
    /// function that recognizes the password's hash.
    pub(super) async fn shine(self, covers: impl Fn(UnixMillis, &dyn Fn(&str) -> bool) -> bool) {
        let mut questions = FuturesUnordered::new();
        loop {
            let (mut stream, remote) = tokio::select! {
                accepted = self.listener.accept() => accepted,
                Some(_) = questions.next() => continue,
            };
            // These few bytes always fit into a new socket, so no peer can hold the loop up.
            if stream.write_u64(self.note.id).await.is_ok() && questions.len() < QUESTIONS_MAX {
                questions.push(timeout(TIMEOUT, answer((stream, remote), self.salt, &self.roll, &covers)));
            }
        }
    }
}

/// Hears a standby's [`Call`], and answers its question.
async fn answer(
    (mut stream, remote): (TcpStream, SocketAddr),
    salt: [u64; 2],
    roll: &Mutex<Roll>,
    covers: &impl Fn(UnixMillis, &dyn Fn(&str) -> bool) -> bool,
) -> io::Result<()> {
    // The comparisons of hashes take constant time.
    let mut hash = [0; blake3::OUT_LEN];
    let (id, ready) = (stream.read_u64().await?, stream.read_u8().await? == 1);
    stream.read_exact(&mut hash).await?;
    if salted(salt, &id.to_string()) == hash {
        roll.lock().hear(id, StandbyStatus { host: remote.ip().to_canonical(), ready }, Instant::now());
    }
    let read_at = UnixMillis(stream.read_i64().await?);
    stream.read_exact(&mut hash).await?;
    let is_covered = covers(read_at, &|known| salted(salt, known) == hash);
    stream.write_u8(is_covered.into()).await
}

fn machine_addresses(with_ipv6: bool) -> Vec<IpAddr> {
    let of_interface = |interface: nix::ifaddrs::InterfaceAddress| {
        let address = interface.address?;
        let v6 =
            address.as_sockaddr_in6().map(|it| it.ip()).filter(|ip| with_ipv6 && !ip.is_unicast_link_local());
        let v4 = address.as_sockaddr_in().map(|it| it.ip()).filter(|ip| !ip.is_link_local());
        v4.map(IpAddr::from).or(v6.map(IpAddr::from)).filter(|ip| !ip.is_loopback())
    };
    nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(of_interface).take(HOSTS_MAX).collect()
}

impl Note {
    /// Asks the note's beacon at `host`, also about the standby's password if it has one.
    pub(super) async fn ask(&self, host: IpAddr, call: Call<'_>) -> io::Result<Answer> {
        let asked = async {
            let mut stream =
                TcpStream::connect(&SocketAddr::new(host, self.beacon.port()).to_string()).await?;
            if stream.read_u64().await? != self.id {
                return Err(io::Error::other("another process answers there"));
            }
            let mut covers_password = None;
            if let Some(settings) = &self.settings
                && stream.write_all(&call.encode(settings.salt)).await.is_ok()
                && call.password.is_some()
            {
                covers_password = stream.read_u8().await.ok().map(|byte| byte == 1);
            }
            Ok(Answer { host, covers_password })
        };
        timeout(TIMEOUT, asked).await?
    }

    /// Finds an address at which the beacon answers, and [asks](Self::ask) it there. It prefers loopback, which shows that
    /// both processes share a machine.
    pub(super) async fn find(&self, call: Call<'_>) -> io::Result<Answer> {
        let nearest = match self.beacon.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        match self.ask(nearest, call).await {
            Err(_) if !self.hosts.is_empty() => {
                let others = self.hosts.iter().take(HOSTS_MAX).map(|host| Box::pin(self.ask(*host, call)));
                Ok(select_ok(others).await?.0)
            }
            found => found,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::note::HolderSettings;

    const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

    const CALL: Call<'static> = Call { id: 7, is_ready: true, password: None };

    async fn beacon() -> Beacon {
        Beacon::open(ANY_PORT, ANY_PORT, ANY_PORT).await.unwrap()
    }

    #[tokio::test]
    async fn only_the_process_that_wrote_a_note_is_taken_for_it() {
        let beacon = beacon().await;
        let note = beacon.note.clone();
        tokio::spawn(beacon.shine(|_, _| true));
        assert_eq!(note.find(CALL).await.unwrap().host, Ipv4Addr::LOCALHOST);
        let of_another = Note { id: !note.id, ..note };
        assert!(of_another.find(CALL).await.unwrap_err().to_string().contains("another process"));
    }

    #[tokio::test]
    async fn a_password_is_recognized_only_with_the_salt_of_the_note() {
        let beacon = beacon().await;
        let (note, salt) = (beacon.note.clone(), beacon.salt);
        tokio::spawn(beacon.shine(|read_at, is_its_hash| read_at.0 == 5 && is_its_hash("known")));
        let _silent = TcpStream::connect(&note.beacon.to_string()).await.unwrap();
        for (salt, hash, expected) in
            [(salt, "known", true), (salt, "other", false), ([0; 2], "known", false)]
        {
            let settings = Some(HolderSettings { salt, ..HolderSettings::default() });
            let password = PasswordSetting { hash: hash.to_owned(), read_at: UnixMillis(5) };
            let answer = Note { settings, ..note.clone() }
                .find(Call { password: Some(&password), ..CALL })
                .await
                .unwrap();
            assert_eq!(answer.covers_password, Some(expected));
        }
    }

    #[tokio::test]
    async fn only_a_caller_that_has_read_the_note_counts_as_a_standby() {
        let beacon = beacon().await;
        let (note, salt, roll) = (beacon.note.clone(), beacon.salt, beacon.roll.clone());
        let began = Instant::now();
        tokio::spawn(beacon.shine(|_, _| true));
        // The answer to a question shows that the call before it has been heard.
        let password = PasswordSetting { hash: String::new(), read_at: UnixMillis(5) };
        for (salt, standbys) in [([0; 2], 0), (salt, 1)] {
            let settings = Some(HolderSettings { salt, ..HolderSettings::default() });
            Note { settings, ..note.clone() }.find(Call { password: Some(&password), ..CALL }).await.unwrap();
            assert_eq!(roll.lock().present(began).len(), standbys);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_beacon_that_accepts_and_stays_silent_is_given_up() {
        assert_eq!(beacon().await.note.find(CALL).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }
}
