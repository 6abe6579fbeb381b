//! Measures `tercet-vectors` on the calling thread. Rates are per second of its processor time.

use std::hint::black_box;
use std::path::PathBuf;

use anyhow::ensure;
use roaring::RoaringBitmap;
use serde::Deserialize;
use tercet_vectors::{Element, Hnsw, Metric, Neighbor, Query, Space, Vector, Vectors};

pub(super) const QUERIES: usize = 500;
pub(super) const RECALL: f64 = 0.95;
const K: usize = 10;
const TIMED_SECONDS: f64 = 1.0;

/// A file of unit vectors: first [`QUERIES`] queries, then the documents.
#[derive(Clone)]
pub(super) struct Data {
    pub(super) path: PathBuf,
    pub(super) dimensions: usize,
    pub(super) documents: usize,
}

/// The insert and query rates of a graph index, per second, at the least `ef` that reaches [`RECALL`].
#[derive(Debug, Deserialize)]
pub(super) struct Speed {
    pub(super) inserts: f64,
    pub(super) ef: usize,
    pub(super) recall: f64,
    pub(super) queries: f64,
}

/// The recall and query rate of searches under one condition, such as a filter.
#[derive(Debug)]
pub(super) struct Trial {
    pub(super) name: &'static str,
    pub(super) recall: f64,
    pub(super) queries: f64,
}

pub(super) struct Index {
    pub(super) vectors: Vectors,
    queries: Vec<Vector>,
    documents: Vec<Vector>,
    /// The time for parsing, inserting and linking all documents.
    build_seconds: f64,
}

impl Index {
    pub(super) fn build(data: &Data, hnsw: Option<Hnsw>) -> anyhow::Result<Self> {
        let space = Space { element: Element::Float32, dimensions: data.dimensions, metric: Metric::Cosine };
        let (bytes, begun) = (std::fs::read(&data.path)?, thread_seconds());
        let mut parsed = bytes.chunks(space.blob_len()).map(|blob| space.parse(blob));
        let queries = parsed.by_ref().take(QUERIES).collect::<Result<_, _>>()?;
        let documents: Vec<_> = parsed.take(data.documents).collect::<Result<_, _>>()?;
        ensure!(documents.len() == data.documents, "{} is too short", data.path.display());
        let mut vectors = Vectors::new(space, hnsw);
        for (id, vector) in (0..).zip(documents.chunks(1)) {
            vectors.insert(id, vector);
        }
        settle(&mut vectors);
        Ok(Self { vectors, queries, documents, build_seconds: thread_seconds() - begun })
    }

    pub(super) fn exact_rate(&self) -> f64 {
        rate(1, || self.search(Query { exact: true, ..Query::new(&self.queries[0]) }))
    }

    pub(super) fn speed(&self) -> Speed {
        let (truth, mut ef) = (self.answers(None, None), K);
        loop {
            let recall = recall(&self.answers(None, Some(ef)), &truth);
            if recall >= RECALL {
                let queries = rate(QUERIES, || self.answers(None, Some(ef)));
                return Speed {
                    inserts: self.documents.len() as f64 / self.build_seconds,
                    ef,
                    recall,
                    queries,
                };
            }
            ef += ef / 10;
        }
    }

    /// Searches with filters, without half of the documents, and after the removed vectors came
    /// back in other documents.
    pub(super) fn trials(mut self, ef: usize) -> [Trial; 4] {
        let every = |step| (0..self.documents.len() as u32).step_by(step).collect::<RoaringBitmap>();
        let half = every(2);
        let narrow = self.trial("filter of 1 %", Some(&every(100)), ef);
        let wide = self.trial("filter of 50 %", Some(&half), ef);
        half.iter().for_each(|id| self.vectors.remove(id));
        settle(&mut self.vectors);
        let removed = self.trial("half removed", None, ef);
        for (id, vector) in half.iter().rev().zip(self.documents.chunks(1).step_by(2)) {
            self.vectors.insert(id, vector);
        }
        settle(&mut self.vectors);
        [narrow, wide, removed, self.trial("half replaced", None, ef)]
    }

    fn trial(&self, name: &'static str, filter: Option<&RoaringBitmap>, ef: usize) -> Trial {
        let answers = || self.answers(filter, Some(ef));
        Trial {
            name,
            recall: recall(&answers(), &self.answers(filter, None)),
            queries: rate(QUERIES, answers),
        }
    }

    /// Returns the nearest neighbors of every query. Without `ef_runtime`, the search is exact.
    fn answers(&self, filter: Option<&RoaringBitmap>, ef_runtime: Option<usize>) -> Vec<Vec<Neighbor>> {
        let query = |vector| Query { filter, ef_runtime, exact: ef_runtime.is_none(), ..Query::new(vector) };
        self.queries.iter().map(|vector| self.search(query(vector))).collect()
    }

    fn search(&self, query: Query) -> Vec<Neighbor> {
        self.vectors.nearest(&query, K, &mut || false).expect("nothing stops it")
    }
}

fn settle(vectors: &mut Vectors) {
    while let Some(step) = vectors.plan() {
        vectors.apply(step);
    }
}

fn recall(answers: &[Vec<Neighbor>], truth: &[Vec<Neighbor>]) -> f64 {
    let hits =
        answers.iter().zip(truth).flat_map(|(found, truth)| found.iter().filter(|one| truth.contains(one)));
    hits.count() as f64 / truth.iter().flatten().count() as f64
}

fn rate<T>(operations: usize, action: impl Fn() -> T) -> f64 {
    let (begun, mut done) = (thread_seconds(), 0);
    while thread_seconds() - begun < TIMED_SECONDS {
        black_box(action());
        done += operations;
    }
    done as f64 / (thread_seconds() - begun)
}

fn thread_seconds() -> f64 {
    crate::machine::thread_time().expect("a thread may read its own clock").as_secs_f64()
}
