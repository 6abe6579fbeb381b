//! Values of every type that are larger than the frontend's memory for them, compared with Redis.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tercet_harness::peer::Peer;
use tercet_harness::redis::Redis;
use tercet_harness::resp::Reply;

use crate::support::{Cluster, eventually};

const ELEMENTS: usize = 2_000;

/// The commands that fill the values. In them, `#` is a random number, `@` the number of the round, and `~` a hundred
/// bytes.
const FILL: &str = "hset hash @ ~@; rpush list ~@; sadd set ~@; zadd zset @ ~@; xadd stream @-1 f ~; \
    append text ~@; xreadgroup group g c count 1 streams stream >";
const EDIT: &str = "hset hash # #; hdel hash #; hget hash #; lpop list 3; lpush list #; lset list # #; \
    linsert list before ~# x; ltrim list 1 -3; srem set ~#; sadd set #; zincrby zset # ~#; zrank zset ~#; \
    zpopmax zset; zremrangebyrank zset 500 503; xack stream g #-1; xdel stream #-1; xtrim stream minid @; \
    setrange text #00 #; setbit bits #000 1; bitfield text incrby u13 #00 #; getrange text #0 20100; \
    pfadd count # # #; eval return(redis.call('hget','hash','#')) 0";
const MOVE: &str = "multi; copy hash copy replace; hset copy # #; rename list other; lpush other a; \
    zunionstore union 2 zset set; exec; rename other list; pexpire list 9000000; hset copy # #";
const READ: &str = "hvals hash; hvals copy; lrange list 0 -1; smembers set; zrange zset 0 -1 withscores; \
    zrange union 0 -1; xrange stream - +; xpending stream g; get text; strlen text; type text; get bits; \
    bitcount bits; pfcount count; dbsize";

struct Both {
    redis: Peer,
    random: StdRng,
}

impl Both {
    /// Sends rounds of commands to both servers, and compares the replies.
    fn run(&mut self, cluster: &Cluster, commands: &str, rounds: usize) {
        let mut tercet = Peer::tcp(cluster.resp()).expect("the servers run");
        let mut lines = Vec::new();
        for round in 0..rounds {
            let expand = |c: char| match c {
                '#' => self.random.random_range(1..ELEMENTS).to_string(),
                '@' => round.to_string(),
                '~' => "x".repeat(100),
                c => c.to_string(),
            };
            lines.extend(commands.chars().map(expand).collect::<String>().split(';').map(str::to_owned));
        }
        for pipeline in lines.chunks(200) {
            for words in pipeline.iter().map(|line| Vec::from_iter(line.split_whitespace())) {
                tercet.send(&words).and(self.redis.send(&words)).expect("the servers run");
            }
            for line in pipeline {
                let [ours, theirs] =
                    [&mut tercet, &mut self.redis].map(|peer| match peer.reply().expect("the servers run") {
                        Reply::Array(mut items) if line.contains("hvals") || line.contains("smembers") => {
                            items.sort();
                            Reply::Array(items)
                        }
                        reply => reply,
                    });
                assert!(ours == theirs, "{line}: {:.300}", format!("{ours:?}"));
            }
        }
    }
}

/// Returns the frontend's count of pages with this `event`, such as those written or deleted, from the metric
/// `tercet_pages_total`.
async fn pages(cluster: &Cluster, event: &str) -> u64 {
    cluster.rest().counter(&format!("tercet_pages_total{{event=\"{event}\"}}")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: takes minutes"]
async fn long_values_in_pages_survive_eviction_sweeps_and_a_crash() {
    if tercet_harness::tools::skip_without("redis-server") {
        return;
    }
    let redis = Redis::start(&[]).unwrap();
    let cluster = Cluster::start_with_env(&[], &[("TERCET_COLLECTION_MEMORY_BYTES", "1MiB")]).await;
    let mut both = Both { redis: redis.connect().unwrap(), random: StdRng::seed_from_u64(1) };
    both.run(&cluster, "xgroup create stream g 0 mkstream; pfadd count a; pfdebug todense count", 1);
    both.run(&cluster, FILL, ELEMENTS);
    for (commands, rounds) in [(EDIT, 10), (MOVE, 2), (READ, 1)] {
        both.run(&cluster, commands, rounds);
    }
    eventually("replaced pages are deleted", async || (pages(&cluster, "deleted").await > 0).then_some(()))
        .await;

    // The last of these are only in the log.
    both.run(&cluster, MOVE, 1);
    both.run(&cluster, EDIT, 10);
    cluster.crash_frontend().await;
    both.run(&cluster, READ, 1);

    let bits = both.redis.call(&["get", "bits"]).unwrap();
    assert!(Reply::bulk(cluster.rest().get("/v1/kv/bits").await.body) == bits);
    let list = cluster.rest().get("/v1/kv/list").await.json();
    assert_eq!(
        Reply::Integer(list["value"].as_array().unwrap().len() as i64),
        both.redis.call(&["llen", "list"]).unwrap()
    );
    assert!(cluster.rest().get("/api/kv/set").await.text().len() > 100 * ELEMENTS);
    let found = cluster.client().await.scan("count 1000 type string match text").await;
    assert_eq!(found, [Reply::bulk("text")]);
    cluster.stop().await;
}
