//! The section "Keys": its form, and the chosen key's copies side by side, as each replica has it. The script
//! adds the list of keys and the value.

use http::Uri;
use tercet_common::{DataType, Key, Row, UnixMillis, WorkerId};
use tercet_coordinator::inspect::{ReplicaCopy, copies};

use super::{Escaped, Html, duration, grouped, html, paragraph, preview};
use crate::caller::Caller;
use crate::problem::Problem;
use crate::{collection, path};

const PREVIEW_BYTES: usize = 400;

/// Returns the key that the status page's lookup form names in the query parameter `key`, if any. Fails if
/// the caller may not read that key.
pub(super) fn wanted(caller: &Caller, target: &Uri) -> Result<Option<Key>, Problem> {
    let Some(name) = path::parameter(target, "key")? else { return Ok(None) };
    let key = path::key(caller.app.database(target)?, name)?;
    caller.permit("get", Some(&key))?;
    Ok(Some(key))
}

pub(super) async fn render(out: &mut Html, caller: &Caller, wanted: &Result<Option<Key>, Problem>) {
    let key = wanted.as_ref().ok().and_then(Option::as_ref);
    let is_unserved = caller.app.coordinator.shards().is_some() && caller.guard().is_none();
    let held = match (key, caller.coordinator().engine().inspect()) {
        (Some(key), Some(workers)) if !is_unserved => {
            copies(&*workers, &caller.coordinator().numbering().stored_key(key.clone())).await
        }
        _ => Vec::new(),
    };
    let newest = held.iter().filter_map(|(_, copy)| row_of(copy)).max_by_key(|row| row.ballot);
    let (mut section, now) = (Html::default(), UnixMillis::now());
    html!(section, "<div id='copies' data-now='{}'", now.0);
    if held.iter().any(|(_, copy)| !matches!(copy, ReplicaCopy::NoAnswer)) {
        outline(&mut section, newest, now);
    }
    html!(section, ">");
    match wanted {
        Err(problem) => paragraph(&mut section, &problem.detail),
        Ok(Some(_)) if is_unserved => {
            html!(section, "<p>Keys cannot be looked up until the first shard is served again.</p>")
        }
        Ok(Some(key)) if !held.is_empty() && caller.may("info", None) => {
            cards(&mut section, caller, key, &held, newest, now)
        }
        Ok(_) => {}
    }
    html!(section, "</div>");
    out.append(format_args!(
        include_str!("keys.html"),
        key = Escaped(&String::from_utf8_lossy(key.map_or(&[], Key::as_bytes))),
        last_database = caller.app.coordinator.databases() - 1,
        database = key.map_or_default(Key::database),
        copies = section.0,
    ));
}

/// Returns the name that the search form has for a type. TYPE gives some types the names of Redis's modules.
fn type_name(data_type: DataType) -> &'static str {
    match data_type {
        DataType::Json => "json",
        DataType::Bloom => "bloom",
        other => other.name(),
    }
}

fn row_of(copy: &ReplicaCopy) -> Option<&Row> {
    if let ReplicaCopy::Row(row) = copy { Some(row) } else { None }
}

/// Writes the attributes by which the script keeps the value and the list of keys in step with the newest copy. A key
/// that does not exist has an empty version, and no type.
fn outline(out: &mut Html, newest: Option<&Row>, now: UnixMillis) {
    let living = newest.filter(|row| row.content.expires_at().is_none_or(|at| at > now));
    let Some((row, data_type)) = living.and_then(|row| Some((row, row.content.data_type()?))) else {
        return html!(out, " data-version=''");
    };
    html!(out, " data-version='{}' data-type='{}'", row.ballot, type_name(data_type));
    row.content.expires_at().iter().for_each(|at| html!(out, " data-expires='{}'", at.0));
}

fn cards(
    out: &mut Html,
    caller: &Caller,
    key: &Key,
    held: &[(WorkerId, ReplicaCopy)],
    newest: Option<&Row>,
    now: UnixMillis,
) {
    let name = preview(key.as_bytes(), PREVIEW_BYTES);
    let is_only_copy = caller.app.gateway.config.has_one_database;
    match is_only_copy {
        true => html!(out, "<p><code>{}</code> as it is stored:</p>", name),
        false => html!(
            out,
            "<p>The copies of <code>{}</code>, which belongs to partition {}:</p>",
            name,
            key.partition()
        ),
    }
    html!(out, "<div class='copies'>");
    for (worker, copy) in held {
        let (tone, state) = match copy {
            ReplicaCopy::NoAnswer => ("bad", "no answer"),
            _ if row_of(copy).map(|row| row.ballot) < newest.map(|row| row.ballot) => ("warn", "behind"),
            ReplicaCopy::Nothing => ("", "no such key"),
            ReplicaCopy::Row(_) => ("good", "newest"),
        };
        let place = if is_only_copy { "PostgreSQL" } else { worker.as_str() };
        html!(out, "<article class='card'><h3>{} <span class='badge {}'>{}</span></h3>", place, tone, state);
        if let Some(row) = row_of(copy) {
            match caller.permit_value(key, row.content.data_type()) {
                Ok(()) => version(out, row, now),
                Err(problem) => paragraph(out, &problem.detail),
            }
        }
        html!(out, "</article>");
    }
    html!(out, "</div>");
}

/// Whether bytes are not text: they are not UTF-8, or hold a control character other than white space.
fn is_binary(bytes: &[u8]) -> bool {
    str::from_utf8(bytes).is_err()
        || bytes.iter().any(|byte| byte.is_ascii_control() && !b"\t\n\r".contains(byte))
}

/// Formats the first `bytes_max` bytes in hexadecimal, as in `c3 a4 fe`, with an ellipsis if there are more.
fn hexadecimal(bytes: &[u8], bytes_max: usize) -> String {
    let pairs = bytes.iter().take(bytes_max).map(|byte| format!("{byte:02x}"));
    Vec::from_iter(pairs.chain((bytes.len() > bytes_max).then(|| "…".to_owned()))).join(" ")
}

fn version(out: &mut Html, row: &Row, now: UnixMillis) {
    match (row.content.data_type(), row.content.body().is_some() || row.content.root().is_some()) {
        (None, _) => html!(out, "<p>Deleted.</p>"),
        _ if row.content.expires_at().is_some_and(|at| at <= now) => {}
        (_, true) => html!(out, "<p>Too large to show.</p>"),
        _ => match collection::shown(row, now) {
            Ok(value) if is_binary(&value) => {
                html!(
                    out,
                    "<pre>{}</pre><small>In hexadecimal.</small>",
                    hexadecimal(&value, PREVIEW_BYTES / 4)
                )
            }
            Ok(value) => html!(out, "<pre>{}</pre>", preview(&value, PREVIEW_BYTES)),
            Err(_) => html!(
                out,
                "<p>Damaged. It is stored as:</p><pre>{}</pre>",
                preview(row.content.inline_data(), PREVIEW_BYTES)
            ),
        },
    }
    html!(out, "<dl>");
    if let (Some(data_type), Some(_)) = (row.content.data_type(), row.content.root()) {
        html!(out, "<dt>Type<dd>{}, in pages", type_name(data_type));
    } else if let Some(data_type) = row.content.data_type() {
        let len = row.content.data_len();
        let unit = if len == 1 { "byte" } else { "bytes" };
        html!(out, "<dt>Type<dd>{}, stored in {} {}", type_name(data_type), grouped(len), unit);
    }
    match row.content.expires_at() {
        Some(at) if at > now => html!(out, "<dt>Expires<dd>in {}", duration(at.0.abs_diff(now.0))),
        Some(at) => html!(out, "<dt>Expired<dd>{} ago", duration(at.0.abs_diff(now.0))),
        None => {}
    }
    html!(out, "<dt>Version<dd><code>{}</code></dl>", row.ballot);
}
