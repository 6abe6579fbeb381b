//! Checks SCAN and KEYS on keys that expire or are renewed while the loads run.
//!
//! No check depends on speed. A key has existed throughout a listing if PEXPIRE still finds it afterwards, since
//! nothing creates it again meanwhile. A key has expired before a listing if EXISTS has not found it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::bail;
use tercet_harness::resp::Reply;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Report;
use super::client::{Client, Route};

/// The number of keys that are renewed, and also of those that are left to expire.
const KEY_COUNT: usize = 12;
/// The times to live of the renewed keys. The next one is tried if the machine is too busy to renew any key in time.
const RENEWED_TTLS_MS: [u64; 4] = [600, 2_400, 9_600, 38_400];
/// The time to live, in milliseconds, of the keys that are left to expire. It is shorter than one [`SCAN_PAUSE`].
const EXPIRING_TTL_MS: u64 = 150;
const RENEWAL_INTERVAL: Duration = Duration::from_millis(100);
/// A scan pauses for this long after each page, so that it outlasts the first of [`RENEWED_TTLS_MS`].
const SCAN_PAUSE: Duration = Duration::from_millis(200);
/// The pattern of every listing, which leaves out the keys of the loads.
const PATTERN: &str = "ttl:*";

/// Checks over each route that listings show every renewed key and no expired one, and adds the results to `report`.
pub(super) async fn check_listings(routes: &[Route], report: &mut Report) -> anyhow::Result<()> {
    for route in routes {
        let checked_before = report.renewed_keys;
        for ttl_ms in RENEWED_TTLS_MS {
            check_route(route, ttl_ms, report).await?;
            if report.renewed_keys > checked_before {
                break;
            }
        }
    }
    Ok(())
}

/// Runs one SCAN and one KEYS, while another client keeps renewing its keys for `ttl_ms`.
async fn check_route(route: &Route, ttl_ms: u64, report: &mut Report) -> anyhow::Result<()> {
    let names = |kind| Vec::from_iter((0..KEY_COUNT).map(|n| format!("ttl:{kind}:{n}")));
    let (renewed, expiring) = (names("renewed"), names("expiring"));
    let mut sets = Vec::from_iter(renewed.iter().map(|key| format!("SET {key} 1 PX {ttl_ms}")));
    sets.extend(expiring.iter().map(|key| format!("SET {key} 1 PX {EXPIRING_TTL_MS}")));
    let renewals = Vec::from_iter(renewed.iter().map(|key| format!("PEXPIRE {key} {ttl_ms}")));
    let lookups = Vec::from_iter(expiring.iter().map(|key| format!("EXISTS {key}")));
    let (mut owner, mut lister) = (Client::connect(route).await?, Client::connect(route).await?);
    owner.ask_all(&sets).await?;
    let is_listed = CancellationToken::new();
    let renewing = async {
        while is_listed.run_until_cancelled(sleep(RENEWAL_INTERVAL)).await.is_some() {
            owner.ask_all(&renewals).await?;
        }
        owner.ask_all(&renewals).await
    };
    let listing = async {
        let scanned = scan(&mut lister).await?;
        let exist = lister.ask_all(&lookups).await?;
        let listed = keys_of(&lister.ask(&format!("KEYS {PATTERN}")).await?)?;
        is_listed.cancel();
        Ok((scanned, exist, listed))
    };
    let (last_renewals, (scanned, exist, listed)) = tokio::try_join!(renewing, listing)?;
    for (key, _) in renewed.iter().zip(last_renewals).filter(|(_, reply)| *reply == Reply::Integer(1)) {
        for (command, found) in [("SCAN", &scanned), ("KEYS", &listed)] {
            report.renewed_keys += 1;
            if !found.contains(key) {
                report.differences.push(format!("{command} {} misses {key}, which exists", route.name));
            }
        }
    }
    for (key, _) in expiring.iter().zip(exist).filter(|(_, reply)| *reply == Reply::Integer(0)) {
        report.expired_keys += 1;
        if listed.contains(key) {
            report.differences.push(format!("KEYS {} has {key}, which has expired", route.name));
        }
    }
    Ok(())
}

async fn scan(client: &mut Client) -> anyhow::Result<BTreeSet<String>> {
    let (mut found, mut cursor) = (BTreeSet::new(), "0".to_owned());
    loop {
        let reply = client.ask(&format!("SCAN {cursor} MATCH {PATTERN} COUNT 5")).await?;
        let Reply::Array(items) = &reply else { bail!("SCAN has answered {reply}") };
        let [Reply::Bulk(next), page] = &items[..] else { bail!("SCAN has answered {reply}") };
        let page = keys_of(page)?;
        if !page.is_empty() {
            sleep(SCAN_PAUSE).await;
        }
        found.extend(page);
        cursor = String::from_utf8_lossy(next).into_owned();
        if cursor == "0" {
            return Ok(found);
        }
    }
}

fn keys_of(reply: &Reply) -> anyhow::Result<BTreeSet<String>> {
    let Reply::Array(keys) = reply else { bail!("a listing has answered {reply}") };
    Ok(keys.iter().map(Reply::expect_text).collect())
}
