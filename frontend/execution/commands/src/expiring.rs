//! What the commands on the expiry of hash fields and of set members have in common.

use bytes::Bytes;
use tercet_common::value::Field;
use tercet_common::{Key, UnixMillis};

use crate::generic::expire::Condition;
use crate::ttl::{Base, DEADLINES, Deadline, Unit, invalid_expire_time};
use crate::{Args, Call, CommandError, Event, Lookup, Reply, View};

/// The latest time at which Redis lets an element expire: in the year 4199.
const EXPIRES_AT_MAX: UnixMillis = UnixMillis((1 << 46) - 1);

/// The reply for an element that does not exist.
const MISSING: i64 = -2;
/// The reply for an element that has no expiry.
const LASTING: i64 = -1;

/// The elements that a command is about.
#[derive(Clone, Copy)]
pub(crate) enum Elements {
    Fields,
    Members,
}

/// The arguments of HEXPIRE, SEXPIRE and their relatives, after the key.
pub(crate) struct Request {
    pub(crate) expiry: Expiry,
    pub(crate) condition: Condition,
    pub(crate) names: Vec<Bytes>,
}

/// The calls take their arguments together with the error of parsing them. As in Redis, a key of another type is
/// reported before an invalid argument.
impl Elements {
    /// Creates the call that gives elements an expiry. It answers 0 for each whose condition fails, 1 if the expiry is
    /// set, and 2 if that time has come already.
    pub(crate) fn expire(self, key: Key, request: Result<Request, CommandError>) -> Call {
        Call::update(key, move |view| {
            self.check_type(view)?;
            let Request { expiry, condition, names } = request.as_ref().map_err(Clone::clone)?;
            let (now, at) = (view.now(), expiry.at(view.now())?);
            if matches!(self, Self::Members) {
                view.check_no_earlier_release()?;
            }
            self.retime_each(view, names, Some(at), |old| match condition.allows(old, at) {
                false => 0,
                true if at.has_come(now) => 2,
                true => 1,
            })
        })
    }

    /// Creates the call that removes the expiry of elements. It answers 1 for each that had one.
    pub(crate) fn persist(self, key: Key, names: Result<Vec<Bytes>, CommandError>) -> Call {
        Call::update(key, move |view| {
            self.check_type(view)?;
            let names = names.as_ref().map_err(Clone::clone)?;
            self.retime_each(view, names, None, |old| if old.is_some() { 1 } else { LASTING })
        })
    }

    /// Creates the call that returns the expiry of elements.
    pub(crate) fn ttl(
        self,
        key: Key,
        names: Result<Vec<Bytes>, CommandError>,
        unit: Unit,
        base: Base,
    ) -> Call {
        Call::read(key, move |view| {
            self.check_type(view)?;
            let start = if base == Base::Now { view.now().0 } else { 0 };
            let code = |name: &Bytes| {
                Ok(Reply::Integer(
                    match self.expiry(view, name)?.map(|at| at.map(|at| at.0.saturating_sub(start))) {
                        None => MISSING,
                        Some(None) => LASTING,
                        // Seconds are rounded up here, unlike those of whole keys.
                        Some(Some(millis)) if unit == Unit::Seconds => millis.saturating_add(999) / 1_000,
                        Some(Some(millis)) => millis,
                    },
                ))
            };
            names.as_ref().map_err(Clone::clone)?.iter().map(code).collect::<Result<_, _>>().map(Reply::Array)
        })
    }

    /// Returns the keyspace event for giving elements the expiry `expires_at`. A time that has come deletes them.
    pub(crate) fn event(self, expires_at: Option<UnixMillis>, now: UnixMillis) -> Event {
        let [persisted, deleted, retimed] = match self {
            Self::Fields => ["hpersist", "hdel", "hexpire"].map(Event::hash),
            Self::Members => ["spersist", "srem", "sexpire"].map(Event::set),
        };
        expires_at.map_or(persisted, |at| if at.has_come(now) { deleted } else { retimed })
    }

    /// Replies with the `code` of each element's present expiry, and gives those with a positive code the expiry `to`.
    fn retime_each(
        self,
        view: &mut View<'_>,
        names: &[Bytes],
        to: Option<UnixMillis>,
        code: impl Fn(Option<UnixMillis>) -> i64,
    ) -> Result<Reply, CommandError> {
        let mut codes = Vec::with_capacity(names.len());
        for name in names {
            let code = self.expiry(view, name)?.map_or(MISSING, &code);
            if code > 0 {
                self.retime(view, name, to)?;
            }
            codes.push(code);
        }
        view.notify_if(codes.iter().any(|code| *code > 0), 0, self.event(to, view.now()));
        Ok(Reply::array(codes.into_iter().map(Reply::Integer)))
    }

    fn check_type(self, view: &View<'_>) -> Result<(), CommandError> {
        match self {
            Self::Fields => view.hash(0).map(drop),
            Self::Members => view.set_of(0).map(drop),
        }
    }

    /// Returns `None` unless the element exists, and otherwise its expiry if it has one.
    fn expiry(self, view: &View<'_>, name: &[u8]) -> Result<Option<Option<UnixMillis>>, CommandError> {
        Ok(match self {
            Self::Fields => view.hash(0)?.and_then(|hash| hash.get(name, view.now())).map(|it| it.expires_at),
            Self::Members => view.set_of(0)?.and_then(|set| set.expiry(name)),
        })
    }

    /// Gives an existing element another expiry. A time that has come deletes it.
    fn retime(
        self,
        view: &mut View<'_>,
        name: &Bytes,
        expires_at: Option<UnixMillis>,
    ) -> Result<(), CommandError> {
        let now = view.now();
        match self {
            Self::Fields => {
                let hash = view.hash_mut(0)?;
                if let Some(field) = hash.get(name, now) {
                    hash.insert(name.clone(), Field { expires_at, ..field }, now);
                }
            }
            Self::Members if expires_at.is_some_and(|at| at.has_come(now)) => {
                _ = view.set_of_mut(0)?.remove(name)
            }
            Self::Members => _ = view.set_of_mut(0)?.insert_until(name.clone(), expires_at),
        }
        Ok(())
    }
}

/// A call that removes the expired fields of a hash or members of a set, and leaves any other key alone.
pub fn remove_expired_elements(key: Key) -> Call {
    let remove = Call::update(key, |view| {
        view.remove_expired_members(0)?;
        if view.has_expired_elements(0) {
            let now = view.now();
            view.hash_mut(0)?.remove_expired(now);
            view.notify(0, Event::FIELDS_EXPIRED);
        }
        Ok(Reply::OK)
    });
    remove.with_lookup(Lookup::Silent)
}

/// The expiry that a client has given for fields or members, with the name of the command that it was given to.
#[derive(Clone, Copy)]
pub(crate) struct Expiry {
    deadline: Deadline,
    command: &'static str,
}

impl Expiry {
    pub(crate) fn next(
        args: &mut Args,
        unit: Unit,
        base: Base,
        command: &'static str,
    ) -> Result<Self, CommandError> {
        let number = args.next_i64()?;
        if number < 0 {
            return Err(CommandError::text("ERR invalid expire time, must be >= 0"));
        }
        Ok(Self { deadline: Deadline::new(number, unit, base, command, args.clock())?, command })
    }

    /// Takes `EX`, `PX`, `EXAT` or `PXAT` and its number if one comes next.
    pub(crate) fn take(args: &mut Args, command: &'static str) -> Result<Option<Self>, CommandError> {
        let said = DEADLINES.into_iter().find(|(word, ..)| args.take_keyword(word));
        said.map(|(_, unit, base)| Self::next(args, unit, base, command)).transpose()
    }

    pub(crate) fn at(self, now: UnixMillis) -> Result<UnixMillis, CommandError> {
        let at = self.deadline.at(now);
        if at > EXPIRES_AT_MAX { Err(invalid_expire_time(self.command)) } else { Ok(at) }
    }
}
