//! The fuzz targets, one for each parser of bytes from outside. Each module says what its target checks, and how it
//! reads its input.

mod codec;
mod commands;
mod connection;
mod glob;
mod import;
mod json;
mod lua;
mod pages;
mod payload;
mod rest;
mod scanner;
mod search;
mod site;
mod wire;

use crate::{Corpus, Target};

pub const TARGETS: &[(&str, Target)] = &[
    ("codec", |input| keep(codec::fuzz, input)),
    ("commands", commands::fuzz),
    ("connection", connection::fuzz),
    ("expression", search::expression),
    ("file", |input| keep(import::file, input)),
    ("glob", |input| keep(glob::fuzz, input)),
    ("json", json::fuzz),
    ("lua", |input| keep(lua::fuzz, input)),
    ("manifest", |input| keep(import::manifest, input)),
    ("pages", |input| keep(pages::fuzz, input)),
    ("payload", |input| keep(payload::fuzz, input)),
    ("query", search::query),
    ("replication", |input| keep(import::replication, input)),
    ("rest", rest::fuzz),
    ("scanner", |input| keep(scanner::fuzz, input)),
    ("search", search::commands),
    ("site", |input| keep(site::fuzz, input)),
    ("wire", |input| keep(wire::fuzz, input)),
];

fn keep(target: fn(&[u8]), input: &[u8]) -> Corpus {
    target(input);
    Corpus::Keep
}

#[test]
fn every_target_passes_its_seeds() {
    for (name, target) in TARGETS {
        let seeds = std::fs::read_dir(format!("{}/seeds/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        let results = seeds.map(|seed| target(&std::fs::read(seed.unwrap().path()).unwrap()));
        assert!(results.filter(|result| *result == Corpus::Keep).count() > 0, "{name} rejects all its seeds");
    }
}
