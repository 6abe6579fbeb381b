//! The API under `/v1`. `docs/rest.md` describes it for clients.
//!
//! The doc comments of handlers, parameters and bodies become the OpenAPI document.

pub(super) mod batch;
pub(super) mod changes;
mod done;
pub(super) mod elements;
pub(super) mod heads;
mod item;
pub(super) mod keys;
pub(super) mod list;
pub(super) mod media_types;
pub(super) mod outlines;
pub(super) mod resume;
mod store;
pub(crate) mod value;
