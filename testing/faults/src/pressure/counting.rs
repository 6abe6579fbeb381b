//! Clients that know every reply beforehand, so that a command that is lost or runs twice shows.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tercet_harness::peer::Peer;
use tercet_harness::resp::{Reply, encode};

use super::TIMEOUT;
use super::outcome::Tally;

const PIPELINE: i64 = 16;
const SCRIPT: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";
/// The steps that a client takes after the kill, which only the successor can answer.
const LAST_STEPS: usize = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
enum Way {
    Incr,
    Pipelined,
    Script,
    Exec,
    Blmove,
}

pub(super) struct Counter {
    way: Way,
    /// The two keys on which this client counts, and which no other client uses.
    keys: [String; 2],
    count: i64,
}

enum Failure {
    Lost,
    /// The step got errors or wrong replies, which are recorded in the tally.
    Tallied,
}

impl From<io::Error> for Failure {
    fn from(_: io::Error) -> Self {
        Self::Lost
    }
}

impl Counter {
    pub(super) fn all() -> Vec<Self> {
        let ways = [Way::Incr, Way::Pipelined, Way::Script, Way::Exec, Way::Blmove];
        ways.repeat(3).into_iter().map(Self::new).collect()
    }

    fn new(way: Way) -> Self {
        Self { way, keys: [(); 2].map(|()| format!("{way:?}:{:x}", rand::random::<u64>())), count: 0 }
    }

    /// Counts through one kill, and then checks what is stored. Blocks the thread.
    pub(super) fn run(&mut self, address: SocketAddr, is_killed: impl Fn() -> bool) -> Tally {
        let (begun, mut tally) = (Instant::now(), Tally::default());
        while let Err(failure) = self.count_on(address, &is_killed, &mut tally) {
            // The count is no longer known.
            *self = Self::new(self.way);
            tally.lost_connections += u64::from(matches!(failure, Failure::Lost));
            if tally.lost_connections > 0 || !tally.wrong.is_empty() || begun.elapsed() > TIMEOUT {
                break;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
        tally
    }

    fn count_on(
        &mut self,
        address: SocketAddr,
        is_killed: impl Fn() -> bool,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let (mut peer, mut producer) =
            (Peer::with_timeout(address, TIMEOUT)?, Peer::with_timeout(address, TIMEOUT)?);
        let mut left = LAST_STEPS;
        while left > 0 {
            left -= usize::from(is_killed());
            let sent = Instant::now();
            let step = self.step(&mut peer, &mut producer, tally);
            tally.waited(sent.elapsed());
            self.count += step?;
        }
        let count = || Reply::bulk(self.count.to_string());
        let (read, stored) = match self.way {
            Way::Incr | Way::Pipelined => ("GET", [count(), Reply::Null]),
            Way::Script | Way::Exec => ("GET", [count(), count()]),
            Way::Blmove => ("LLEN", [0, self.count].map(Reply::Integer)),
        };
        self.keys.iter().try_for_each(|key| peer.send(&[read, key]))?;
        self.expect(&mut peer, stored, tally)
    }

    /// Makes one round of increments and checks its replies. Returns by how much the count has risen.
    fn step(&self, peer: &mut Peer, producer: &mut Peer, tally: &mut Tally) -> Result<i64, Failure> {
        let ([first, second], next) = (&self.keys, self.count + 1);
        let both = Reply::Array(vec![Reply::Integer(next); 2]);
        let incr = |key: &str| encode(&["INCR", key]);
        match self.way {
            Way::Incr | Way::Pipelined => {
                let depth = if matches!(self.way, Way::Incr) { 1 } else { PIPELINE };
                peer.send_bytes(&incr(first).repeat(depth as usize))?;
                self.expect(peer, (next..next + depth).map(Reply::Integer), tally).map(|()| depth)
            }
            Way::Script => {
                peer.send(&["EVAL", SCRIPT, "2", first, second])?;
                self.expect(peer, [both], tally).map(|()| 1)
            }
            Way::Exec => {
                peer.send_bytes(
                    &[encode(&["MULTI"]), incr(first), incr(second), encode(&["EXEC"])].concat(),
                )?;
                let queued = || Reply::Simple("QUEUED".to_owned());
                self.expect(peer, [Reply::ok(), queued(), queued(), both], tally).map(|()| 1)
            }
            // The first move is sent while the list is empty, and the second finds a job.
            Way::Blmove => {
                let blmove = ["BLMOVE", first, second, "LEFT", "RIGHT", "0"];
                let [one, two] = [next, next + 1].map(|job| job.to_string());
                peer.send(&blmove)?;
                producer.send(&["RPUSH", first, &one, &two])?;
                self.expect(producer, [Reply::Integer(2)], tally)?;
                self.expect(peer, [Reply::bulk(one)], tally)?;
                peer.send(&blmove)?;
                self.expect(peer, [Reply::bulk(two)], tally).map(|()| 2)
            }
        }
    }

    fn expect(
        &self,
        peer: &mut Peer,
        replies: impl IntoIterator<Item = Reply>,
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        let mut result = Ok(());
        for expected in replies {
            match peer.reply()? {
                Reply::Error(text) => tally.error(&text),
                reply if reply == expected || result.is_err() => {
                    tally.served += 1;
                    continue;
                }
                reply => tally.wrong.push(format!("{}: {reply} instead of {expected}", self.keys[0])),
            }
            result = Err(Failure::Tallied);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_command_that_runs_twice_or_is_not_stored_shows() {
        for (replies, wrong) in
            [(":1 :2 :3 :4 :5 $1 5 $-1 ", 0), (":1 :3 ", 1), (":1 :2 :3 :4 :5 $1 4 $-1 ", 1)]
        {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            let client = std::thread::spawn(move || Counter::new(Way::Incr).run(address, || true));
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(replies.replace(' ', "\r\n").as_bytes()).unwrap();
            let tally = client.join().unwrap();
            assert_eq!((tally.wrong.len(), tally.lost_connections), (wrong, 0), "{replies}");
        }
    }
}
