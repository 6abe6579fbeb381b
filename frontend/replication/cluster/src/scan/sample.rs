//! Feeds a [survey of the space](tercet_coordinator::space) with [samples](tercet_monitoring::sample) from the workers.
//! One replica answers for each partition.

use std::collections::HashSet;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tercet_common::{Database, KeyHash, UnixMillis};
use tercet_coordinator::api::OpError;
use tercet_coordinator::space::{Survey, SurveyError};
use tercet_links::link::Link;
use tercet_monitoring::sample::{SamplePage, SamplePosition, SampleRequest};
use tercet_proto::v1;
use tercet_scheduler::Job;
use tonic::Code;

use super::pages::PAGE_TIMEOUT;
use super::{Scans, count};

/// The most blocks that a worker reads which has all keys. They hold up to about 150,000 small keys. Workers that have a
/// part of the keys read that part of the blocks.
const BLOCKS_MAX: usize = 4_096;
/// The most blocks that one step reads.
const STEP_BLOCKS: usize = 128;

/// Implements [`tercet_coordinator::engine::Listings::survey`].
pub(crate) async fn survey(
    scans: &Scans,
    database: Database,
    mut survey: Survey,
) -> Result<Survey, SurveyError> {
    // The time comes first, so that the workers have every renewal up to it.
    let now = UnixMillis::now();
    scans.transactor.applied().await?;
    let ring = scans.ring()?;
    let blank = SampleRequest {
        partitions: scans.context.partitions.iter().collect(),
        database,
        prefix: survey.prefix_for_source().to_vec(),
        now,
        blocks_max: (BLOCKS_MAX * ring.config.copies() / ring.links.len()) as u32,
        page_blocks: 0,
        from: SamplePosition::START,
    };
    let ask = |member: usize, mut request: SampleRequest| {
        let link = &ring.links[member];
        async move {
            let step = scans.context.hub.scheduler().step(Job::SpaceSurvey).await;
            request.page_blocks = step.size(STEP_BLOCKS) as u32;
            (member, page_at(link, &request).await, request)
        }
    };
    let (mut up, mut seen, mut asked) = (ring.up(), HashSet::new(), FuturesUnordered::new());
    let shares = count::shares(scans, &ring, &blank.partitions, &up).ok_or(OpError::ReadUnavailable)?;
    let begin = |(member, partitions)| ask(member, SampleRequest { partitions, ..blank.clone() });
    asked.extend(shares.into_iter().map(begin));
    while let Some((member, page, request)) = asked.next().await {
        match page {
            Ok(page) => {
                asked.extend(page.next.map(|from| ask(member, SampleRequest { from, ..request.clone() })));
                add(&mut survey, &mut seen, page, request.from.weight());
            }
            Err(cause) => {
                up[member] = false;
                // Another replica would sample other keys, which would come on top of this one's estimates.
                let others = count::shares(scans, &ring, &request.partitions, &up)
                    .filter(|_| request.from.weight() == 1);
                let worker = ring.config.members[member].id.to_string();
                asked.extend(others.ok_or(SurveyError::Worker { worker, cause })?.into_iter().map(begin));
            }
        }
    }
    Ok(survey)
}

/// Adds the keys of a page to a survey, unless an earlier page has named them.
fn add(survey: &mut Survey, seen: &mut HashSet<KeyHash>, page: SamplePage, weight: u32) {
    if weight > 1 {
        survey.note_sampling();
    }
    seen.extend(page.deleted);
    for (_, key) in page.keys.iter().filter(|(hash, _)| seen.insert(*hash)) {
        survey.add(key, weight.into());
    }
}

/// Asks a worker for a page. The error is a clause that says why there is none.
async fn page_at(link: &Link, request: &SampleRequest) -> Result<SamplePage, String> {
    let mut client = link.client().ok_or("it is not connected")?;
    let call = client.sample(link.authorize(v1::SampleRequest::from(request)));
    let reply = tokio::time::timeout(PAGE_TIMEOUT, call).await.map_err(|_| "it does not answer in time")?;
    let reply = reply.map_err(|status| match status.code() {
        Code::Unimplemented => "it runs an earlier release, so finish the upgrade first".to_owned(),
        _ => status.message().to_owned(),
    })?;
    SamplePage::try_from(reply.into_inner()).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use tercet_common::DataType;
    use tercet_monitoring::sample::SizedKey;

    use super::*;

    #[test]
    fn the_first_page_that_names_a_key_decides_about_it() {
        let key = |nth: u8, bytes| (KeyHash([nth; 16]), SizedKey::new(&[nth], DataType::String, bytes));
        let (mut survey, mut seen) = (Survey::new(b"", None), HashSet::new());
        let newest = SamplePage { keys: vec![key(1, 1_000)], deleted: vec![key(2, 0).0], next: None };
        add(&mut survey, &mut seen, newest, 1);
        let table = SamplePage { keys: vec![key(1, 7), key(2, 7), key(3, 10)], ..SamplePage::default() };
        add(&mut survey, &mut seen, table, 8);
        let space = survey.finish();
        assert_eq!((space.total.keys, space.total.bytes, space.is_estimate), (9, 1_080, true));
    }
}
