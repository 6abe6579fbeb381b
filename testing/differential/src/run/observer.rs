//! Compares which keys a command counts as written in Redis and in Tercet. A second client watches and tracks the
//! command's keys, and must see the same aborted transaction and the same invalidations from both.

use super::connection::Connection;
use super::{Run, all_keys, blocks, takes_steps, words};
use crate::comparison::{INVALIDATED, WATCHED};
use crate::generator::Command;

impl Run {
    pub(super) fn observed(&mut self, observer: &mut Connection) -> anyhow::Result<bool> {
        let command = self.draw(|name| !blocks(name) && !takes_steps(name));
        let keys: Command =
            all_keys().filter(|key| command.iter().any(|word| word == key)).map(Vec::from).collect();
        if keys.is_empty() {
            return Ok(true);
        }
        // The second time, a command often has nothing left to change.
        if self.generator.one_in(3) && !self.sort(command.clone())? {
            return Ok(false);
        }
        let on_keys = |name| [words(&[name]), keys.clone()].concat();
        let tracking = |mode| words(&["CLIENT", "TRACKING", mode]);
        // The first read makes Redis delete expired keys, which it would count as a write.
        observer.ask(&[on_keys("EXISTS"), tracking("ON"), on_keys("EXISTS"), on_keys("WATCH")])?;
        let sound = self.sort(command.clone())?;
        let executed = observer.ask(&[words(&["MULTI"]), words(&["EXEC"])])?;
        observer.ask(&[tracking("OFF")])?;
        let invalidated = observer.take_invalidated();
        Ok(sound
            && self.compare_effect(WATCHED, &command, &executed)
            && self.compare_effect(INVALIDATED, &command, &invalidated))
    }
}
