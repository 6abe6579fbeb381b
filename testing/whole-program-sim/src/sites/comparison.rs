//! Checks that a second site becomes equal to its source, by comparing the dumps and expiry times of their keys.

use std::collections::BTreeSet;

use super::importer::Importer;
use super::site::{BUSY_LISTS, Site, filled_keys};
use super::{Sites, deadline};
use crate::clients::connection::Reply;
use crate::clients::data::key_name;
use crate::clients::databases::is_further_filler;
use crate::clients::recovery::retry;
use crate::history::TAGS;

/// Waits until the importer's source and target have the same keys, values and expiry times, and fails if they do not
/// by the deadline. Only a lasting difference counts, since slow commands and expiry still change keys.
pub(super) async fn await_equality(sites: &Sites, importer: &Importer) -> Result<(), String> {
    let databases = 0..=usize::from(sites.run.scenario.clients.swap && !sites.story().is_drill());
    let deadline = deadline(&sites.run);
    for database in databases {
        let equal = retry(deadline, || compare(&importer.source, &importer.target, database)).await;
        equal.map_err(|why| importer.explain(why))?;
    }
    Ok(())
}

async fn compare(source: &Site, site: &Site, database: usize) -> Result<(), String> {
    // KEYS may need more than the seed's `slow-timeout`, so the keys that are known to be in use are compared even if
    // it fails.
    let mut names = BTreeSet::from_iter(filled_keys());
    names.extend(BUSY_LISTS.map(String::from));
    names.extend((0..TAGS.len()).flat_map(|group| [key_name(group, 0), key_name(group, 1)]));
    let (own, others) = tokio::join!(list(site, database), list(source, database));
    names.extend(own.into_iter().chain(others).flatten());
    names.retain(|name| !is_further_filler(name));
    let commands =
        Vec::from_iter(names.iter().flat_map(|name| [format!("DUMP {name}"), format!("PEXPIRETIME {name}")]));
    let (expected, found) =
        tokio::try_join!(read(source, database, &commands), read(site, database, &commands))?;
    match commands.iter().zip(expected.iter().zip(&found)).find(|(_, (expected, found))| expected != found) {
        Some((command, (expected, found))) => {
            let [expected, found] = [expected, found].map(|reply| format!("{reply:?}"));
            Err(format!(
                "in database {database}, `{command}` gives {expected:.100} at {source}, but {found:.100} at {site}"
            ))
        }
        None => Ok(()),
    }
}

async fn list(site: &Site, database: usize) -> Option<Vec<String>> {
    let Reply::Array(names) = read(site, database, &["KEYS *".to_owned()]).await.ok()?.pop()? else {
        return None;
    };
    names.into_iter().map(|name| if let Reply::Text(name) = name { Some(name) } else { None }).collect()
}

/// Sends the commands to a database of a site as one pipeline, and returns their replies. Fails if any reply is an
/// error.
async fn read(site: &Site, database: usize, commands: &[String]) -> Result<Vec<Reply>, String> {
    let (mut connection, mut replies) = (site.connect().await?, Vec::new());
    connection.send(&[&[format!("SELECT {database}")], commands].concat()).await;
    for _ in 0..=commands.len() {
        match connection.reply().await {
            reply if reply.numbers().is_some() => replies.push(reply),
            reply => return Err(format!("a read at {site} gave {reply:?}")),
        }
    }
    Ok(replies.split_off(1))
}
