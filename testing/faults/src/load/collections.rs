//! Commands on collections, and what their replies mean. A key's name starts with its type.
//!
//! Elements are padded on the wire, so that a handful of them make a collection large. It is then
//! stored in pages, and moves back into its row when it shrinks, while histories stay short.

use rand::RngExt;
use rand::rngs::StdRng;
use redis::Value;
use tercet_history_checker::{Answer, Command, Edit};

static PADDING: [u8; 12_000] = [b'_'; 12_000];
/// How many different members a hash, set or sorted set can have.
const MEMBERS: u32 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Type {
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

impl Type {
    pub(super) const ALL: [Self; 5] = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Hash => "hash:",
            Self::List => "list:",
            Self::Set => "set:",
            Self::SortedSet => "zset:",
            Self::Stream => "stream:",
        }
    }

    /// Returns the type of collection that a key's name stands for, or `None` for a key that holds a string.
    pub(super) fn of(key: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| key.starts_with(kind.prefix()))
    }

    fn keeps_order(self) -> bool {
        matches!(self, Self::List | Self::Stream)
    }

    /// A random command. `unique` is an element that no other command writes.
    pub(super) fn draw(self, unique: String, rng: &mut StdRng) -> Command {
        let member = format!("m{}", rng.random_range(0..MEMBERS));
        Command::Edit(match (rng.random_range(0..100), self.keeps_order()) {
            (0..25, _) => return Command::Get,
            (25, _) => return Command::Del,
            (26..29, _) => return Command::Expire { ttl: rng.random_range(1..30) * 1_000_000 },
            (29..80, true) => Edit::Push(unique),
            (29..80, false) => Edit::Add(member),
            (80..92, _) if self == Self::List => Edit::Pop,
            (_, true) => Edit::Trim(rng.random_range(3..12)),
            (_, false) => Edit::Remove(member),
        })
    }

    /// Builds the Redis command for this type of collection. Returns `None` for commands that are the same for all
    /// types.
    pub(super) fn encode(self, command: &Command, key: &str) -> Option<redis::Cmd> {
        let (line, element) = match (command, self) {
            (Command::Get, Self::Hash) => ("HKEYS".to_owned(), None),
            (Command::Get, Self::List) => ("LRANGE 0 -1".to_owned(), None),
            (Command::Get, Self::Set) => ("SMEMBERS".to_owned(), None),
            (Command::Get, Self::SortedSet) => ("ZRANGE 0 -1".to_owned(), None),
            (Command::Get, Self::Stream) => ("XRANGE - +".to_owned(), None),
            (Command::Edit(edit), _) => self.line_of(edit),
            _ => return None,
        };
        let mut words = line.split(' ');
        let mut cmd = redis::cmd(words.next()?);
        cmd.arg(key);
        for word in words {
            match element.filter(|_| word == "?") {
                Some(element) => cmd.arg([element.as_bytes(), &PADDING].concat()),
                None => cmd.arg(word),
            };
        }
        Some(cmd)
    }

    /// The command without its key, and the element that `?` stands for.
    fn line_of(self, edit: &Edit) -> (String, Option<&String>) {
        let (line, element) = match (edit, self) {
            (Edit::Add(member), Self::Hash) => ("HSET ? v", member),
            (Edit::Add(member), Self::SortedSet) => ("ZADD 1 ?", member),
            (Edit::Add(member), _) => ("SADD ?", member),
            (Edit::Remove(member), Self::Hash) => ("HDEL ?", member),
            (Edit::Remove(member), Self::SortedSet) => ("ZREM ?", member),
            (Edit::Remove(member), _) => ("SREM ?", member),
            (Edit::Push(element), Self::Stream) => ("XADD * f ?", element),
            (Edit::Push(element), _) => ("RPUSH ?", element),
            (Edit::Pop, _) => return ("LPOP".to_owned(), None),
            (Edit::Trim(keep), Self::Stream) => return (format!("XTRIM MAXLEN {keep}"), None),
            (Edit::Trim(keep), _) => return (format!("LTRIM -{keep} -1"), None),
        };
        (line.to_owned(), Some(element))
    }

    /// Translates a reply into the model's answer. Returns `None` for a reply that this command never gives.
    pub(super) fn decode(self, command: &Command, reply: &Value) -> Option<Answer> {
        Some(match (command, reply) {
            (Command::Get, _) => {
                let mut elements = reply.as_sequence()?.iter().map(element).collect::<Option<Vec<_>>>()?;
                if !self.keeps_order() {
                    elements.sort_unstable();
                }
                Answer::Value((!elements.is_empty()).then(|| elements.join(&b' ')))
            }
            (Command::Edit(Edit::Pop), Value::Nil) => Answer::Value(None),
            (Command::Edit(Edit::Pop), _) => Answer::Value(Some(element(reply)?.to_vec())),
            (Command::Edit(Edit::Push(_) | Edit::Trim(_)), _) => Answer::Done,
            (_, Value::Int(number)) => Answer::Number(*number),
            _ => return None,
        })
    }
}

/// An element without its padding. Of a stream's entry, that is the last value.
fn element(mut reply: &Value) -> Option<&[u8]> {
    while let Value::Array(parts) = reply {
        reply = parts.last()?;
    }
    let Value::BulkString(bytes) = reply else { return None };
    bytes.strip_suffix(&PADDING)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_lose_their_padding_and_a_cut_element_is_noticed() {
        let padded = |name: &str, len| Value::BulkString([name.as_bytes(), &PADDING[..len]].concat());
        let reply = |len| Value::Array(vec![padded("b", PADDING.len()), padded("a", len)]);
        let sees = |text: &str| Some(Answer::Value(Some(text.into())));
        assert_eq!(Type::List.decode(&Command::Get, &reply(PADDING.len())), sees("b a"));
        assert_eq!(Type::Set.decode(&Command::Get, &reply(PADDING.len())), sees("a b"));
        assert_eq!(Type::Set.decode(&Command::Get, &reply(PADDING.len() - 1)), None);
    }
}
