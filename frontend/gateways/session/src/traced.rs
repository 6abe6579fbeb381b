//! The span of a RESP command.

use tercet_commands::{CommandError, Reply};
use tercet_proto::trace::Command;
use tercet_runner::{Failure, Pending};

use super::state::Session;

/// Keeps the command's span open until its reply is ready.
pub(super) fn follow(command: Command, session: &Session, started: Result<Pending, CommandError>) -> Pending {
    command.span().set("client.address", session.client.peer.address().to_owned());
    command.span().set("db.namespace", session.database().get().to_string());
    Pending::later(async move {
        let answer = match started {
            Ok(pending) => command.run(pending).await,
            Err(error) => Err(Failure::from(error)),
        };
        match &answer {
            Ok(Reply::Error(line)) => command.span().fail(code(line)),
            Err(failure) => command.span().fail(code(&failure.line())),
            Ok(_) => {}
        }
        answer
    })
}

/// Returns the code at the start of an error line, such as `WRONGTYPE`, or `ERR` if it has none. The rest of the
/// line must stay out of traces, because it may quote the user's data.
fn code(line: &str) -> &str {
    let is_code =
        |word: &&str| (1..=16).contains(&word.len()) && word.bytes().all(|b| b.is_ascii_uppercase());
    line.split(' ').next().filter(is_code).unwrap_or("ERR")
}
