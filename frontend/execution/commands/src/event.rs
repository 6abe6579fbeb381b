//! Keyspace events, and the classes by which `notify-keyspace-events` selects them.

use std::fmt;
use std::str::FromStr;

/// A keyspace event: something that happened to a key, with the name and the class that Redis gives it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Event {
    pub class: EventClasses,
    pub name: &'static str,
}

impl Event {
    pub const DEL: Self = Self::generic("del");
    pub const EVICTED: Self = Self::of(b'e', "evicted");
    pub const EXPIRE: Self = Self::generic("expire");
    pub const EXPIRED: Self = Self::of(b'x', "expired");
    pub const FIELDS_EXPIRED: Self = Self::hash("hexpired");
    pub const MEMBERS_EXPIRED: Self = Self::set("sexpired");
    pub const MISS: Self = Self::of(b'm', "keymiss");
    pub const NEW: Self = Self::of(b'n', "new");
    pub const PERSIST: Self = Self::generic("persist");
    pub const SET: Self = Self::string("set");

    /// Creates an event of the class with this letter in `notify-keyspace-events`.
    pub const fn of(letter: u8, name: &'static str) -> Self {
        Self { class: EventClasses::of(letter), name }
    }

    pub const fn generic(name: &'static str) -> Self {
        Self::of(b'g', name)
    }

    pub const fn string(name: &'static str) -> Self {
        Self::of(b'$', name)
    }

    pub const fn list(name: &'static str) -> Self {
        Self::of(b'l', name)
    }

    pub const fn set(name: &'static str) -> Self {
        Self::of(b's', name)
    }

    pub const fn hash(name: &'static str) -> Self {
        Self::of(b'h', name)
    }

    pub const fn sorted_set(name: &'static str) -> Self {
        Self::of(b'z', name)
    }

    pub const fn stream(name: &'static str) -> Self {
        Self::of(b't', name)
    }

    /// Creates an event of the class `d`, which covers the data types that Redis implements in modules.
    pub const fn module(name: &'static str) -> Self {
        Self::of(b'd', name)
    }
}

/// The letters of `notify-keyspace-events`, in the order in which Redis prints them.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";

/// A value of `notify-keyspace-events`: one bit for each letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct EventClasses(pub u16);

impl EventClasses {
    /// The flag `K`, under which events are published on the channel `__keyspace@<db>__:<key>`.
    pub const KEYSPACE: Self = Self::of(b'K');
    /// The flag `E`, under which events are published on the channel `__keyevent@<db>__:<event>`.
    pub const KEYEVENT: Self = Self::of(b'E');
    /// The classes that `A` stands for: all letters before `n`.
    const USUAL: Self = Self(Self::of(b'n').0 - 1);

    const fn of(letter: u8) -> Self {
        let mut at = 0;
        while LETTERS[at] != letter {
            at += 1;
        }
        Self(1 << at)
    }

    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Whether the event is sent to at least one channel.
    pub fn selects(self, event: Event) -> bool {
        self.contains(event.class) && (self.contains(Self::KEYSPACE) || self.contains(Self::KEYEVENT))
    }
}

impl FromStr for EventClasses {
    type Err = &'static str;

    fn from_str(letters: &str) -> Result<Self, Self::Err> {
        letters.bytes().try_fold(Self::default(), |classes, letter| match letter {
            b'A' => Ok(Self(classes.0 | Self::USUAL.0)),
            _ if LETTERS.contains(&letter) => Ok(Self(classes.0 | Self::of(letter).0)),
            _ => Err("Invalid event class character. Use 'Ag$lshzxeKEtmdn'."),
        })
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rest = *self;
        if self.contains(Self::USUAL) {
            f.write_str("A")?;
            rest.0 &= !Self::USUAL.0;
        }
        let mut letters = LETTERS.iter().filter(|letter| rest.contains(Self::of(**letter)));
        letters.try_for_each(|letter| write!(f, "{}", char::from(*letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_are_printed_in_one_order() {
        for (given, shown) in [("", ""), ("KEA", "AKE"), ("Elg", "glE"), ("mg$lshzxetdK", "AKm")] {
            assert_eq!(given.parse::<EventClasses>().unwrap().to_string(), shown);
        }
        assert!("KQ".parse::<EventClasses>().is_err());
    }

    #[test]
    fn an_event_needs_its_class_and_a_channel() {
        let selects = |letters: &str, event| letters.parse::<EventClasses>().unwrap().selects(event);
        assert!(selects("K$", Event::SET) && selects("EA", Event::EXPIRED));
        assert!(!selects("A", Event::SET) && !selects("KEg", Event::SET));
        assert!(!selects("KEA", Event::NEW) && !selects("KEA", Event::MISS));
    }
}
