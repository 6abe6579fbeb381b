//! Checks that the same commands abort a transaction that watches their keys as in Redis.

use tercet_differential::examples::{DATA, words};

use super::Both;
use super::events::EDGES;

/// Write commands that leave their key's value as it is. `;` separates the commands of a line.
const IDLE_WRITES: &str = "
    SET number 10; INCRBY number 0; INCRBYFLOAT number 0; SETRANGE number 0 1; GETSET number 10
    BITFIELD text INCRBY u8 0 0; BITOP OR text text; PEXPIREAT text 4000000000000; PEXPIREAT text 4000000000000
    GETEX text PXAT 4000000000000; GETEX text PXAT 4000000000000
    HSET hash a 1; HINCRBY hash a 0; HINCRBYFLOAT hash a 0
    LSET list 0 a; LMOVE list list LEFT LEFT; SORT list ALPHA STORE list; SORT missing STORE missing
    SMOVE set set a; SUNIONSTORE set set; SINTERSTORE missing missing; ZUNIONSTORE zset 1 zset
    XTRIM stream MAXLEN 9; XSETID stream 2-1; PFMERGE sketch sketch; UNLINK missing; GETDEL missing
";

#[test]
#[ignore = "slow: sends thousands of commands to Tercet and to Redis"]
fn each_command_aborts_the_same_watches_as_in_redis() {
    Both::over_each_engine().for_each(compare);
}

fn compare(mut both: Both) {
    let mut wrong = Vec::new();
    let lines = DATA.iter().copied().chain(EDGES.trim().lines()).chain(IDLE_WRITES.trim().lines());
    // These two differ on purpose.
    for line in lines.filter(|line| !line.starts_with("PFCOUNT") && !line.contains(" MKSTREAM")) {
        // A command's keys are among its first arguments.
        for at in 1..=2 {
            both.refill();
            for command in line.trim().split("; ") {
                let Some(key) = words(command).into_iter().nth(at) else {
                    both.ask(&words(command));
                    continue;
                };
                let replies = both.ask_all(&[
                    vec![b"WATCH".into(), key],
                    words(command),
                    words("MULTI"),
                    words("EXEC"),
                ]);
                let (redis, tercet) = &replies[3];
                if redis != tercet {
                    wrong.push(format!("{command}, watching argument {at}: Redis {redis}, Tercet {tercet}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
