//! The sequential model against which the histories are checked: a server that runs one command at a time on a *group*,
//! which is two keys of one hash slot, in each of two databases. A transaction is one command, so a history that is
//! linearizable here is strictly serializable.

use tercet_history_checker::{Model, Span};

/// A key's value or a reply, as a list of numbers: empty for nothing, one for a number, or the elements of a list.
pub(crate) type Numbers = Vec<i64>;

/// The spacing of the unique values that clients write. It is so wide that INCR does not get from one to the next.
pub(crate) const VALUE_SPACING: i64 = 1_000;

/// A Redis command on the two keys of a group. The first field of a variant is the index of its key, 0 or 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyCommand {
    Get(usize),
    Set(usize, i64),
    Incr(usize),
    Del(usize),
    /// LRANGE of the whole list at this key.
    Range(usize),
    Push(usize, i64),
    Pop(usize),
    /// Moves an element from the head of this key's list to the tail of the other key's.
    Move(usize),
    /// FT.SEARCH over the group's two documents. It answers how many of them exist, and then the numbers that they
    /// hold, in rising order.
    Search,
}

impl KeyCommand {
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Self::Get(_) | Self::Range(_) | Self::Search)
    }

    fn apply(self, keys: &mut [Numbers; 2]) -> Numbers {
        let pop = |list: &mut Numbers| list.drain(..list.len().min(1)).collect::<Numbers>();
        match self {
            Self::Get(key) | Self::Range(key) => keys[key].clone(),
            Self::Set(key, value) => {
                keys[key] = vec![value];
                Vec::new()
            }
            Self::Incr(key) => {
                keys[key] = vec![keys[key].first().unwrap_or(&0) + 1];
                keys[key].clone()
            }
            Self::Del(key) => vec![i64::from(!std::mem::take(&mut keys[key]).is_empty())],
            Self::Push(key, job) => {
                keys[key].push(job);
                vec![keys[key].len() as i64]
            }
            Self::Search => {
                let mut found = keys.concat();
                found.sort_unstable();
                found.insert(0, found.len() as i64);
                found
            }
            Self::Pop(key) => pop(&mut keys[key]),
            Self::Move(key) => {
                let job = pop(&mut keys[key]);
                keys[1 - key].extend(&job);
                job
            }
        }
    }
}

/// One atomic operation in a group's history: a sequence of commands on its keys, a flush, or a swap of both databases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Steps {
        database: usize,
        steps: Vec<KeyCommand>,
        /// The connection that sent the command, set once it is answered. An uncertain command has no place in the
        /// order of its connection.
        connection: Option<u64>,
    },
    /// A flush of one database, or of all if `database` is `None`. With `may_spare`, it may leave the group alone,
    /// because its frontend may not have had the group's slot.
    Flush {
        database: Option<usize>,
        may_spare: bool,
    },
    Swap,
}

/// The sequential model of one group of keys.
pub(crate) struct Group {
    /// Whether every flush may leave the group's keys in place. A history that is linearizable only with this set shows
    /// that a flush is to blame.
    pub(crate) excuses_flushes: bool,
}

impl Model for Group {
    type Command = Command;
    /// One reply for each step of the command, or none if only its effect was seen.
    type Answer = Vec<Numbers>;
    /// The values of the group's keys, indexed by database and then by key.
    type State = [[Numbers; 2]; 2];

    fn initial(&self) -> Self::State {
        Self::State::default()
    }

    fn interchangeable(&self, one: &Command, other: &Command) -> bool {
        one == other
    }

    fn connection(&self, command: &Command) -> Option<u64> {
        if let Command::Steps { connection, .. } = command { *connection } else { None }
    }

    fn step(
        &self,
        state: &Self::State,
        command: &Command,
        answer: Option<&Self::Answer>,
        _: Span,
    ) -> Vec<Self::State> {
        let mut next = state.clone();
        match command {
            Command::Steps { database, steps, .. } => {
                let replies: Vec<_> = steps.iter().map(|step| step.apply(&mut next[*database])).collect();
                if answer.is_some_and(|answer| !answer.is_empty() && *answer != replies) {
                    return Vec::new();
                }
            }
            Command::Flush { database, may_spare } => {
                match database {
                    Some(database) => next[*database] = Default::default(),
                    None => next = self.initial(),
                }
                if *may_spare || self.excuses_flushes {
                    return vec![next, state.clone()];
                }
            }
            Command::Swap => next.swap(0, 1),
        }
        vec![next]
    }
}

/// A [`Group`] in which uncertain commands take effect in the order of their calls, or never. That is what mostly
/// happens, and it leaves few orders to try. A history that is linearizable under this model is also linearizable under
/// [`Group`].
pub(crate) struct InCallOrder(pub(crate) Group);

impl Model for InCallOrder {
    type Command = Command;
    type Answer = Vec<Numbers>;
    /// The group's state, and the call time of the last uncertain command that has taken effect.
    type State = (<Group as Model>::State, u64);

    fn initial(&self) -> Self::State {
        (self.0.initial(), 0)
    }

    fn interchangeable(&self, _: &Command, _: &Command) -> bool {
        false
    }

    fn connection(&self, command: &Command) -> Option<u64> {
        self.0.connection(command)
    }

    fn step(
        &self,
        (state, last_call): &Self::State,
        command: &Command,
        answer: Option<&Self::Answer>,
        span: Span,
    ) -> Vec<Self::State> {
        let after = self.0.step(state, command, answer, span).into_iter();
        match answer {
            Some(_) => after.map(|next| (next, *last_call)).collect(),
            None if span.called < *last_call => Vec::new(),
            None => after.filter(|next| next != state).map(|next| (next, span.called)).collect(),
        }
    }
}
