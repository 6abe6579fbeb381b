//! Generates *loads*: random pipelines whose replies depend on the order of their commands, and on nothing else.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use tercet_harness::resp::{Reply, append};

use super::client::{Behaviour, Client, Route};

/// The reply to the last command of every load.
pub(super) const LAST_REPLY: &str = "the load has ended";

/// The templates from which the steps of a load are drawn. `;` separates the commands of a step, and `#` stands for the
/// number of the step.
const STEPS: [&str; 14] = [
    "INCR count",
    "RPUSH list #",
    "RPUSH list # again",
    "LPOP list",
    "APPEND text #",
    "STRLEN text",
    "HSET hash field #",
    "HGET hash field",
    "SET session # PX 3600000;GET session",
    "PEXPIRE session 7200000",
    "LPUSH count wrong-type",
    "GET",
    "MULTI;INCR count;RPUSH list #;EXEC",
    "EVAL return(redis.call('INCR',KEYS[1])) 1 count",
];
/// The commands that read all data which a load can leave behind, and then delete it.
const TAKE_DATA: [&str; 7] = [
    "BLPOP ended 20",
    "GET count",
    "LRANGE list 0 -1",
    "MGET text session",
    "HGETALL hash",
    "PERSIST session",
    "DEL count list text session hash",
];
const STEP_COUNT: usize = 60;
/// The number of steps after which a bulky load sends and receives another large value, called a page.
const STEPS_BETWEEN_PAGES: usize = 6;
/// The page size, in bytes, at which a load's pages add up to 8 MB, which stalls the server's output.
const STALLING_PAGE_BYTES: usize = 800_000;
/// The page size, in bytes, at which a load's pages add up to 20 MB, which also fills the sockets' buffers in the other
/// direction.
const OVERFLOWING_PAGE_BYTES: usize = 2_000_000;

/// The encoded commands of one pipeline.
pub(super) struct Load {
    pub(super) bytes: Vec<u8>,
}

impl Load {
    /// Draws a random load that suits a client's behaviour. The load of a client that closes early is small, so that it
    /// has arrived whole before a reply can reset the connection.
    pub(super) fn draw(rng: &mut StdRng, behaviour: Behaviour) -> Self {
        let page_bytes = match behaviour {
            Behaviour::SendsFirst => OVERFLOWING_PAGE_BYTES,
            Behaviour::ReadsSlowly | Behaviour::HalfCloses => STALLING_PAGE_BYTES,
            Behaviour::Ordinary | Behaviour::ClosesEarly | Behaviour::MutesReplies => 0,
        };
        let mut bytes = Vec::new();
        // From here on the key is a string, which LPUSH refuses.
        append(&mut bytes, &["SET", "count", "0"]);
        for number in 0..STEP_COUNT {
            if behaviour == Behaviour::MutesReplies && rng.random_ratio(1, 3) {
                let mode = *["OFF", "ON", "SKIP", "SKIP"].choose(rng).expect("there are modes");
                append(&mut bytes, &["CLIENT", "REPLY", mode]);
            }
            let step = STEPS.choose(rng).expect("there are steps").replace('#', &number.to_string());
            for command in step.split(';') {
                append(&mut bytes, &Vec::from_iter(command.split(' ')));
            }
            // Pages are only echoed, because storing them would take most of the test's time.
            if page_bytes > 0 && number.is_multiple_of(STEPS_BETWEEN_PAGES) {
                append(&mut bytes, &["ECHO", &format!("{number:05}").repeat(page_bytes / 5)]);
            }
        }
        append(&mut bytes, &["CLIENT", "REPLY", "ON"]);
        append(&mut bytes, &["RPUSH", "ended", "yes"]);
        append(&mut bytes, &["ECHO", LAST_REPLY]);
        Self { bytes }
    }
}

/// Waits until a load has run to its end, and returns the data that it has left. The server is empty afterwards.
pub(super) async fn take_data(route: &Route) -> anyhow::Result<Vec<Reply>> {
    Client::connect(route).await?.ask_all(&TAKE_DATA).await
}
