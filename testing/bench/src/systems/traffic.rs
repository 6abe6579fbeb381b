//! The TCP traffic of processes, from the kernel's counters as `ss` shows them.

use std::collections::BTreeMap;
use std::time::Duration;

use super::command::{command, finish};

const DEADLINE: Duration = Duration::from_secs(60);

/// Both ways together.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Traffic {
    pub(crate) connections: u64,
    /// Without the headers of TCP and IP.
    pub(crate) bytes: u64,
    /// Including bare acknowledgements.
    pub(crate) packets: u64,
}

/// Bytes and packets of each open connection, by process and addresses.
pub(crate) struct Sockets(BTreeMap<(i32, String), [u64; 2]>);

impl Sockets {
    pub(crate) async fn read() -> anyhow::Result<Self> {
        let args = ["--tcp", "--info", "--numeric", "--processes", "--oneline", "src", "127.0.0.1"];
        Ok(Self::parse(&finish(command("ss").args(args), DEADLINE).await?))
    }

    fn parse(text: &str) -> Self {
        let socket = |line: &str| {
            let words: Vec<_> = line.split_whitespace().collect();
            let pid = line.split_once(",pid=")?.1.split(',').next()?.parse().ok()?;
            // A counter at zero is left out.
            let count =
                |name| words.iter().find_map(|word| word.strip_prefix(name)?.parse().ok()).unwrap_or(0);
            let counts =
                [count("bytes_sent:") + count("bytes_received:"), count("segs_out:") + count("segs_in:")];
            Some(((pid, words.get(3..5)?.join(" ")), counts))
        };
        Self(text.lines().filter_map(socket).collect())
    }

    /// The traffic of these processes. That of connections which have closed meanwhile is missed.
    pub(crate) fn since(&self, before: &Self, pids: &[i32]) -> Traffic {
        let mut traffic = Traffic::default();
        for (socket, [bytes, packets]) in self.0.iter().filter(|((pid, _), _)| pids.contains(pid)) {
            let [bytes_before, packets_before] = before.0.get(socket).copied().unwrap_or_default();
            traffic.connections += 1;
            traffic.bytes += bytes.saturating_sub(bytes_before);
            traffic.packets += packets.saturating_sub(packets_before);
        }
        traffic
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_new_connections_of_a_process_add_up() {
        let line = |port, pid, counts| {
            format!("ESTAB 0 0 127.0.0.1:{port} 127.0.0.1:9 users:((\"tercet\",pid={pid},fd=4)) {counts}\n")
        };
        let before = Sockets::parse(&line(1, 7, "bytes_sent:100 segs_out:2 segs_in:1"));
        let after = [
            line(1, 7, "bytes_sent:150 bytes_received:20 segs_out:4 segs_in:3 data_segs_out:2"),
            line(2, 7, "bytes_received:5 segs_in:1"),
            line(3, 8, "bytes_sent:999"),
        ];
        let traffic = Sockets::parse(&after.concat()).since(&before, &[7]);
        assert_eq!(traffic, Traffic { connections: 2, bytes: 75, packets: 5 });
    }
}
