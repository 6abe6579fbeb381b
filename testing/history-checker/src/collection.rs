//! Changes to collections.
//!
//! The model holds a collection as its elements with spaces between them: in their order for lists
//! and streams, sorted for the other types. So reading, deleting and expiry work as for strings.

use crate::Answer;

/// A change to a collection, as a command in a key's history. Elements must not be empty or contain a space, because
/// the model joins them with spaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Adds a member, as HSET, SADD or ZADD do. The answer is 1 if the member is new, and otherwise 0.
    Add(String),
    /// Removes a member, as HDEL, SREM or ZREM do. The answer is 1 if the member was there, and otherwise 0.
    Remove(String),
    /// Appends an element to a list or a stream, as RPUSH or XADD do.
    Push(String),
    /// Removes the first element of a list, as LPOP does. The answer is that element, if there is one.
    Pop,
    /// Keeps only this many elements at the end of a list or a stream, as LTRIM or XTRIM do.
    Trim(usize),
}

impl Edit {
    /// Applies the edit to a collection in the model's form, and returns the answer and the elements afterwards.
    pub(crate) fn apply(&self, before: &[u8]) -> (Answer, Vec<u8>) {
        let mut elements: Vec<_> = before.split(|byte| *byte == b' ').filter(|e| !e.is_empty()).collect();
        let answer = match self {
            Self::Add(member) => {
                let found = elements.binary_search(&member.as_bytes());
                if let Err(at) = found {
                    elements.insert(at, member.as_bytes());
                }
                Answer::Number(found.is_err().into())
            }
            Self::Remove(member) => {
                let removed = elements.binary_search(&member.as_bytes()).map(|at| elements.remove(at));
                Answer::Number(removed.is_ok().into())
            }
            Self::Push(element) => {
                elements.push(element.as_bytes());
                Answer::Done
            }
            Self::Pop => Answer::Value((!elements.is_empty()).then(|| elements.remove(0).to_vec())),
            Self::Trim(keep) => {
                elements.drain(..elements.len().saturating_sub(*keep));
                Answer::Done
            }
        };
        (answer, elements.join(&b' '))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Operation, StringModel, check};

    /// Whether the checker accepts a history in which these edits are made one after the other, and a read then sees
    /// `seen`.
    fn may_see(edits: &[(Edit, Answer)], seen: Option<&str>) -> bool {
        let edits = edits.iter().cloned().map(|(edit, answer)| (Command::Edit(edit), answer));
        let steps = edits.chain([(Command::Get, Answer::Value(seen.map(Into::into)))]).zip((0..).step_by(2));
        let history: Vec<_> =
            steps.map(|((command, answer), at)| Operation::answered(command, at, answer, at + 1)).collect();
        check(&StringModel::default(), &history, 1_000).is_linearizable()
    }

    #[test]
    fn a_lost_or_resurrected_member_is_noticed() {
        let add = |member: &str, new| (Edit::Add(member.into()), Answer::Number(new));
        let edits = [add("b", 1), add("a", 1), add("b", 0), (Edit::Remove("a".into()), Answer::Number(1))];
        assert!(may_see(&edits[..3], Some("a b")) && !may_see(&edits[..3], Some("b")));
        assert!(may_see(&edits, Some("b")) && !may_see(&edits, Some("a b")));
    }

    #[test]
    fn a_list_keeps_its_order_and_vanishes_when_it_is_empty() {
        let push = |element: &str| (Edit::Push(element.into()), Answer::Done);
        let pop = (Edit::Pop, Answer::Value(Some("a".into())));
        let edits = [push("b"), push("a"), (Edit::Trim(1), Answer::Done), pop];
        assert!(may_see(&edits[..2], Some("b a")) && !may_see(&edits[..2], Some("a b")));
        assert!(may_see(&edits, None) && !may_see(&edits, Some("a")));
    }
}
