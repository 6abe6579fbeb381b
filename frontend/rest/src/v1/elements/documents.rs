//! JSON documents, and values within them.

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use serde::Deserialize;
use utoipa::IntoParams;

use super::{Collection, found, text};
use crate::body::respond;
use crate::json::JSON;
use crate::path;
use crate::problem::Problem;

/// Unknown parameters are refused: with a misspelled `path`, a write would hit the whole document.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct PathQuery {
    /// A JSONPath such as `$.tags[*]`, or a path to one value such as `.name`. By default the whole document.
    #[param(example = "$.name")]
    path: Option<String>,
    /// The number of the database, 0 by default.
    #[serde(rename = "db")]
    _database: Option<u16>,
}

impl Collection {
    fn path(&self) -> Result<Bytes, Problem> {
        let path = path::query::<PathQuery>(&self.target)?.path.unwrap_or_default();
        // Without the dot, JSON.GET could take a name for an option.
        Ok(if path.starts_with(['$', '.']) { path } else { format!(".{path}") }.into())
    }

    async fn write(mut self, command: &'static str, body: Body) -> Result<StatusCode, Problem> {
        let (path, body) = (self.path()?, self.caller.receive(body).await?);
        found(self.run(command, vec![path, body.value]).await?).map(|_| StatusCode::NO_CONTENT)
    }
}

/// Read a document or a part of it
///
/// As `JSON.GET`: a path that begins with `$` gives an array of its matches.
#[utoipa::path(get, path = "/v1/json/{key}", tag = "JSON", params(PathQuery),
    responses((status = 200, description = "The value", body = serde_json::Value), (status = 404), (status = 409)))]
pub(crate) async fn get_json(mut document: Collection) -> Result<Response, Problem> {
    let value = found(document.run("json.get", vec![document.path()?]).await?)?;
    Ok(respond(HeaderValue::from_static(JSON), text(value).0, document.held))
}

/// Set a document or a part of it
///
/// As `JSON.SET`: the last name in the path may be new.
#[utoipa::path(put, path = "/v1/json/{key}", tag = "JSON", params(PathQuery), request_body = serde_json::Value,
    responses((status = 204, description = "Stored"), (status = 404), (status = 409)))]
pub(crate) async fn put_json(document: Collection, body: Body) -> Result<StatusCode, Problem> {
    document.write("json.set", body).await
}

/// Merge a patch into a document
///
/// As `JSON.MERGE`, which follows RFC 7396: a null removes a member.
#[utoipa::path(patch, path = "/v1/json/{key}", tag = "JSON", params(PathQuery),
    request_body(content = serde_json::Value, content_type = "application/merge-patch+json"),
    responses((status = 204, description = "Merged"), (status = 404), (status = 409)))]
pub(crate) async fn patch_json(document: Collection, body: Body) -> Result<StatusCode, Problem> {
    document.write("json.merge", body).await
}

/// Delete a document or a part of it
#[utoipa::path(delete, path = "/v1/json/{key}", tag = "JSON", params(PathQuery),
    responses((status = 204, description = "Deleted"), (status = 404), (status = 409)))]
pub(crate) async fn delete_json(mut document: Collection) -> Result<StatusCode, Problem> {
    found(document.run("json.del", vec![document.path()?]).await?).map(|_| StatusCode::NO_CONTENT)
}
