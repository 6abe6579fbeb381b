//! The parts of the status page that are about the amount of data, and the box for entering commands.

use bytesize::ByteSize;
use tercet_coordinator::overview::{DataSize, NOT_COUNTED};
use tercet_coordinator::status::{CacheStatus, ClusterStatus};

use super::{Html, grouped, html};

pub(super) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

pub(super) fn size_tile(out: &mut Html, status: &ClusterStatus) {
    let (value, note) = match DataSize::of(status) {
        Some(data) => (size(data.bytes), format!("keys{}: {}", data.scope(), grouped(data.keys))),
        None => ("–".to_owned(), NOT_COUNTED.to_owned()),
    };
    html!(out, "<div class='card'><h2>Data size</h2><b>{}</b><small>{}</small></div>", value, note);
    status.cache.iter().for_each(|cache| cache_tile(out, cache));
}

fn cache_tile(out: &mut Html, cache: &CacheStatus) {
    html!(
        out,
        "<div class='card'><h2>Cache, not saved</h2><b>{}</b><small>of {} · database {} · keys: {} · hits: {}</small></div>",
        size(cache.bytes),
        size(cache.bytes_max),
        cache.databases,
        grouped(cache.keys),
        cache.hit_percent().map_or("–".to_owned(), |percent| format!("{percent:.1} %")),
    );
}

/// Renders the number of keys, for a page that shows their size against its limit.
pub(super) fn keys_tile(out: &mut Html, status: &ClusterStatus) {
    let (value, note) = match DataSize::of(status) {
        Some(data) => (grouped(data.keys), "in all durable databases, as counted a few seconds ago"),
        None => ("–".to_owned(), NOT_COUNTED),
    };
    html!(out, "<div class='card'><h2>Keys</h2><b>{}</b><small>{}</small></div>", value, note);
    status.cache.iter().for_each(|cache| cache_tile(out, cache));
}

/// Renders the section in which the script shows what takes the space.
pub(super) fn space(out: &mut Html) {
    html!(out, "<section class='card' id='space' data-kept hidden></section>");
}

/// Renders the status page's box for entering commands. Its script uses the ordinary routes, which check
/// permissions.
pub(super) fn command_box(out: &mut Html) {
    out.append(format_args!(include_str!("command.html")));
}
