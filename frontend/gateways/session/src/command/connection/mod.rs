//! Commands about the connection itself.

mod auth;
mod client;
mod hello;
mod ping;
mod quit;
mod select;

use tercet_commands::{Category, Flag};

use super::Spec;

pub static COMMANDS: &[&Spec] = &[
    &auth::AUTH,
    &client::CLIENT,
    &hello::HELLO,
    &ping::ECHO,
    &ping::PING,
    &quit::QUIT,
    &quit::RESET,
    &select::SELECT,
];

/// The default fields for the table rows of connection commands.
static ROW: Spec = Spec {
    flags: &[Flag::NoScript, Flag::Loading, Flag::Stale],
    ..Spec::template("connection", &[Category::Connection])
};
