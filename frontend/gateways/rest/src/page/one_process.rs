//! The tiles of the status page for `tercet serve`.

use tercet_coordinator::one_process::{self, Fact};
use tercet_coordinator::status::ClusterStatus;

use super::{Html, data, html, prose};

pub(super) fn tiles(out: &mut Html, status: &ClusterStatus) {
    match &status.size_limit {
        Some(limit) => {
            let fact = one_process::fullness(status, limit);
            begin_tile(out, "How full", &fact);
            html!(out, "<meter value='{}' max='{}'></meter>", limit.bytes, limit.bytes_max);
            html!(out, "<small>{} of {}; ", data::size(limit.bytes), data::size(limit.bytes_max));
            prose(out, &fact.detail);
            html!(out, "</small></div>");
        }
        None => {
            html!(out, "<div class='card'><h2>How full</h2><b>–</b><small>not measured yet</small></div>")
        }
    }
    data::keys_tile(out, status);
    for (title, fact) in [
        ("Standby", one_process::standby(status)),
        ("Database", one_process::database(status)),
        ("Vacuum", one_process::vacuum(status)),
    ] {
        begin_tile(out, title, &fact);
        html!(out, "<small>");
        prose(out, &fact.detail);
        html!(out, "</small></div>");
    }
}

fn begin_tile(out: &mut Html, title: &str, Fact { is_fine, short, .. }: &Fact) {
    let mut short = short.clone();
    if let Some(first) = short.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    html!(out, "<div class='card {}'><h2>{}</h2><b>{}</b>", if *is_fine { "" } else { "warn" }, title, short);
}
