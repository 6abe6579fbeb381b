//! Spans for the requests that a frontend traces, and for the commits that store them.

use tercet_common::{Ballot, ReplicaReply, ReplicaRequest};
use tercet_proto::BATCH_LEN_MAX;
use tercet_proto::trace::{Span, Table, describe};

use crate::store::{CommitBatch, CommitOutcome, RowAddress};

/// The unanswered traced requests, by caller and request id.
#[derive(Default)]
pub(crate) struct Traces(Table<(u64, u64), Traced>);

struct Traced {
    spans: Vec<Span>,
    /// The place and ballot of the version that the traced request writes, if it is a put.
    put: Option<(RowAddress, Ballot)>,
}

impl Traces {
    /// Starts a span for a newly arrived request under each of its trace parents. `name` is the request's caller and
    /// id. [`Self::answered`] must be called for the request later.
    pub(crate) fn arrived(&self, name: (u64, u64), request: &ReplicaRequest, traceparents: &[String]) {
        let Some((kind, key)) = describe(request) else { return };
        let parents = traceparents.iter().take(BATCH_LEN_MAX).filter_map(|parent| Span::remote(parent));
        let spans = parents.map(|parent| parent.serve(kind)).collect();
        let put = match request {
            ReplicaRequest::Put { row } => Some(((key.partition(), key.hash()), row.ballot)),
            _ => None,
        };
        self.0.with(|open| open.insert(name, Traced { spans, put }));
    }

    pub(crate) fn answered<'a>(&self, answers: impl IntoIterator<Item = ((u64, u64), &'a ReplicaReply)>) {
        let ended: Vec<_> = self.0.if_any(|open| {
            answers.into_iter().filter_map(|(name, reply)| Some((open.remove(&name)?, reply))).collect()
        });
        for (traced, reply) in ended {
            traced.spans.iter().for_each(|span| span.replied(reply));
        }
    }

    /// Starts a span for each traced put that this batch stores, by itself or merged into a later
    /// one.
    pub(super) fn commit(&self, batch: &CommitBatch) -> Commit {
        let is_stored = |(place, ballot): (RowAddress, Ballot)| {
            let found = batch.rows.binary_search_by_key(&place, |write| write.place);
            found.is_ok_and(|at| batch.rows[at].row.ballot >= ballot)
        };
        let spans: Vec<Span> = self.0.if_any(|open| {
            let stored = open.values().filter(|traced| traced.put.is_some_and(is_stored));
            stored.flat_map(|traced| &traced.spans).map(|span| span.call("commit")).collect()
        });
        spans.iter().for_each(|span| span.set("tercet.rows", batch.rows.len() as i64));
        Commit(spans)
    }
}

pub(super) struct Commit(Vec<Span>);

impl Commit {
    pub(super) fn ended(self, outcome: &CommitOutcome) {
        for span in self.0 {
            match outcome {
                CommitOutcome::Committed { journal_seq, .. } => {
                    span.set("tercet.journal_seq", journal_seq.cast_signed());
                }
                CommitOutcome::Aborted(error) | CommitOutcome::Unknown(error) => {
                    span.fail(&error.to_string())
                }
            }
        }
    }
}
