//! Commands as Redis clients send them, and what their answers mean.

use redis::{RedisError, Value};
use tercet_history_checker::{Answer, Command};

use super::collections::Type;
use super::padding;

/// One millisecond in the unit of the histories' times, which is microseconds.
const MILLISECOND: u64 = 1_000;
const SECOND: u64 = 1_000_000;

/// How a command ended, as its client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    Answered(Answer),
    /// Refused with this error, before it had any effect.
    Refused(String),
    Uncertain,
    /// The connection was lost, so the outcome is uncertain.
    Lost,
    /// An answer that this command never gives. What it did is unknown.
    Absurd(String),
}

pub(crate) fn encode(command: &Command, key: &str) -> redis::Cmd {
    if let Some(cmd) = Type::of(key).and_then(|kind| kind.encode(command, key)) {
        return cmd;
    }
    let mut cmd = match command {
        Command::Edit(_) => unreachable!("edits are drawn for collections only"),
        Command::Get => redis::cmd("GET"),
        Command::Set { .. } => redis::cmd("SET"),
        Command::SetNx { .. } => redis::cmd("SETNX"),
        Command::Append { .. } => redis::cmd("APPEND"),
        Command::Incr => redis::cmd("INCR"),
        Command::Del => redis::cmd("DEL"),
        Command::Expire { ttl } if ttl % SECOND == 0 => redis::cmd("EXPIRE"),
        Command::Expire { .. } => redis::cmd("PEXPIRE"),
    };
    cmd.arg(key);
    match command {
        Command::Get | Command::Incr | Command::Del | Command::Edit(_) => {}
        Command::Set { value, ttl: None } | Command::SetNx { value } => {
            cmd.arg(&*padding::add(value, key));
        }
        Command::Append { tail } => {
            cmd.arg(tail);
        }
        Command::Set { value, ttl: Some(ttl) } => {
            cmd.arg(&*padding::add(value, key)).arg("PX").arg(ttl / MILLISECOND);
        }
        Command::Expire { ttl } if ttl % SECOND == 0 => {
            cmd.arg(ttl / SECOND);
        }
        Command::Expire { ttl } => {
            cmd.arg(ttl / MILLISECOND);
        }
    }
    cmd
}

pub(crate) fn decode(command: &Command, key: &str, result: Result<Value, RedisError>) -> Ended {
    if let (Some(kind), Ok(reply)) = (Type::of(key), &result) {
        return kind
            .decode(command, reply)
            .map_or_else(|| Ended::Absurd(format!("{reply:?}")), Ended::Answered);
    }
    let answer = match (command, result) {
        (_, Err(error)) => return judge(command, &error),
        (Command::Get, Ok(Value::Nil)) => Answer::Value(None),
        (Command::Get, Ok(Value::BulkString(bytes))) => match padding::remove(&bytes, key) {
            Some(value) => Answer::Value(Some(value.into_owned())),
            None => return Ended::Absurd(format!("{} bytes, and not those that were written", bytes.len())),
        },
        (Command::Append { .. }, Ok(Value::Int(length))) => {
            Answer::Number(padding::remove_length(length, key))
        }
        (Command::Set { .. }, Ok(Value::Okay)) => Answer::Done,
        (
            Command::SetNx { .. } | Command::Incr | Command::Del | Command::Expire { .. },
            Ok(Value::Int(number)),
        ) => Answer::Number(number),
        (_, Ok(other)) => return Ended::Absurd(format!("{other:?}")),
    };
    Ended::Answered(answer)
}

fn judge(command: &Command, error: &RedisError) -> Ended {
    if *command == Command::Incr && error.to_string().contains("value is not an integer") {
        return Ended::Answered(Answer::NotAnInteger);
    }
    judge_error(error, !matches!(command, Command::Set { .. } | Command::Append { .. }))
}

pub(super) fn judge_error(error: &RedisError, may_only_read: bool) -> Ended {
    // The error of a pipeline wraps those of its commands.
    let errors = error.clone().into_server_errors();
    match errors.as_deref().and_then(<[_]>::first).map(|(_, first)| first.code()) {
        Some("NOREPLICAS" | "BUSY" | "LOADING" | "OOM") => Ended::Refused(error.to_string()),
        Some("CLUSTERDOWN") if may_only_read => Ended::Refused(error.to_string()),
        Some("CLUSTERDOWN") if error.to_string().contains("Hash slot not served") => {
            Ended::Refused(error.to_string())
        }
        Some("UNCERTAIN") => Ended::Uncertain,
        _ if error.is_io_error() || error.is_connection_dropped() || error.is_timeout() => Ended::Lost,
        // The connection was closed in the middle of a reply.
        _ if error.to_string().contains("Unexpected end of input") => Ended::Lost,
        _ => Ended::Absurd(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const LARGE: &str = "large:1:1";

    fn packed(command: Command) -> String {
        let bytes = encode(&command, "k").get_packed_command();
        let text = String::from_utf8(bytes).unwrap();
        text.split("\r\n").filter(|part| !part.starts_with(['*', '$'])).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn padding_of_large_values_is_added_to_commands_and_removed_from_replies() {
        let set = encode(&Command::Set { value: "v".into(), ttl: None }, LARGE).get_packed_command();
        assert!(set.len() > 1 << 20);
        let stored = padding::add(b"v", LARGE).into_owned();
        let get = |bytes: &[u8]| decode(&Command::Get, LARGE, Ok(Value::BulkString(bytes.to_vec())));
        assert_eq!(get(&[&stored[..], b"w"].concat()), Ended::Answered(Answer::Value(Some("vw".into()))));
        assert_eq!(get(b"w"), Ended::Answered(Answer::Value(Some("w".into()))), "appended to nothing");
        let append = Command::Append { tail: "w".into() };
        let appended = decode(&append, LARGE, Ok(Value::Int(stored.len() as i64 + 1)));
        assert_eq!(appended, Ended::Answered(Answer::Number(2)));
        let mut swapped = stored.clone();
        swapped.swap(1_000, 700_000);
        for broken in [&stored[..stored.len() - 1], &stored[..2], &swapped] {
            assert_matches!(get(broken), Ended::Absurd(_));
        }
    }

    #[test]
    fn commands_are_sent_as_redis_knows_them() {
        assert_eq!(packed(Command::Get), "GET k ");
        assert_eq!(packed(Command::Set { value: "v".into(), ttl: None }), "SET k v ");
        assert_eq!(packed(Command::Set { value: "v".into(), ttl: Some(70_000) }), "SET k v PX 70 ");
        assert_eq!(packed(Command::Expire { ttl: 70_000 }), "PEXPIRE k 70 ");
        assert_eq!(packed(Command::Expire { ttl: 2_000_000 }), "EXPIRE k 2 ");
        assert_eq!(packed(Command::SetNx { value: "v".into() }), "SETNX k v ");
    }

    #[test]
    fn answers_mean_what_the_documentation_says() {
        let error = |code: &'static str, text: &str| {
            let parsed = redis::parse_redis_value(format!("-{code} {text}\r\n").as_bytes()).unwrap();
            parsed.extract_error().map(|_| Value::Nil)
        };
        assert_matches!(decode(&Command::Incr, "k", error("NOREPLICAS", "x")), Ended::Refused(_));
        assert_matches!(decode(&Command::Get, "k", error("CLUSTERDOWN", "x")), Ended::Refused(_));
        assert_matches!(decode(&Command::Del, "k", error("CLUSTERDOWN", "x")), Ended::Refused(_));
        let set = Command::Set { value: "v".into(), ttl: None };
        assert_matches!(decode(&set, "k", error("CLUSTERDOWN", "x")), Ended::Absurd(_));
        assert_eq!(decode(&Command::Incr, "k", error("UNCERTAIN", "x")), Ended::Uncertain);
        let text = error("ERR", "value is not an integer or out of range");
        assert_eq!(decode(&Command::Incr, "k", text), Ended::Answered(Answer::NotAnInteger));
        assert_eq!(decode(&Command::Get, "k", Ok(Value::Nil)), Ended::Answered(Answer::Value(None)));
        assert_matches!(decode(&Command::Get, "k", Ok(Value::Okay)), Ended::Absurd(_));
    }
}
