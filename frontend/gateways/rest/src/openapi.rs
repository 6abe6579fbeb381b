//! The OpenAPI document. Each handler describes itself; what all routes share is added here.

use std::sync::{Arc, LazyLock};

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use serde_json::{Value, json};
use utoipa::OpenApi;

use super::problem::ProblemDocument;
use super::v1::elements::{documents, hashes, lists, sets, streams, zsets};
use super::v1::{batch, changes, keys, list, outlines};
use super::{App, frontends, help, idempotency, jobs, kv, listing, scrub, space, upstash, workers};

#[derive(OpenApi)]
#[openapi(
    info(title = "Tercet", description = "A distributed key-value store. These routes serve the same \
        data that Redis clients see. If a password is set, send `Authorization: Bearer <password>`."),
    tags(
        (name = "Keys", description = "Whole values of any type."),
        (name = "Hashes"), (name = "Lists"), (name = "Sets"), (name = "Sorted sets"), (name = "Streams"),
        (name = "JSON"),
        (name = "Upstash", description = "Any Redis command, in the protocol of Upstash's client libraries."),
        (name = "Text", description = "Answers in plain text that name the replicas."),
        (name = "Cluster", description = "Health, metrics and workers."),
    ),
    paths(
        keys::get_value, keys::put_value, keys::delete_value,
        list::list_keys, batch::run_batch, changes::follow_changes, outlines::read_outlines, space::survey,
        hashes::list_fields, hashes::get_field, hashes::put_field, hashes::delete_field,
        lists::list_items, lists::push_items, lists::pop_item, lists::get_item, lists::put_item,
        sets::list_members, sets::has_member, sets::put_member, sets::delete_member,
        zsets::list_scores, zsets::get_score, zsets::put_score, zsets::delete_score,
        streams::list_entries, streams::add_entry, streams::get_entry, streams::delete_entry,
        documents::get_json, documents::put_json, documents::patch_json, documents::delete_json,
        upstash::command, upstash::pipeline, upstash::multi_exec,
        kv::read, kv::write, kv::delete, listing::list, workers::list, workers::drain, workers::stay,
        help::index, help::healthz, help::readyz, help::metrics, help::admin_status, frontends::failover,
        frontends::reshard,
        scrub::scrub, jobs::pause, jobs::resume,
    ),
    components(schemas(ProblemDocument)),
)]
struct Api;

pub(super) static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    let mut document = json!(Api::openapi());
    document["security"] = json!([{}, {"password": []}]);
    document["components"]["securitySchemes"] = json!({"password": {"type": "http", "scheme": "bearer"}});
    for (name, schema) in members(&mut other_schemas()) {
        document["components"]["schemas"][name] = schema.take();
    }
    add_text_writes(&mut document["paths"]);
    for (path, item) in members(&mut document["paths"]) {
        members(item).for_each(|(method, operation)| complete(path, method, operation));
    }
    let value = &mut document["paths"]["/v1/kv/{key}"];
    value["head"] = head_of(&value["get"]);
    document
});

/// Serves the OpenAPI document, with this cluster's number of databases filled in.
pub(super) async fn serve(State(app): State<Arc<App>>) -> Json<Value> {
    let mut document = DOCUMENT.clone();
    let operations = members(&mut document["paths"]).flat_map(|(_, item)| members(item));
    let parameters = operations.filter_map(|(_, operation)| operation["parameters"].as_array_mut()).flatten();
    for database in parameters.filter(|parameter| parameter["name"] == "db") {
        database["schema"]["maximum"] = json!(app.coordinator.databases() - 1);
    }
    Json(document)
}

/// Returns the OpenAPI schemas that utoipa cannot derive, as an object keyed by their names.
fn other_schemas() -> Value {
    let array = |items: Value| json!({"type": "array", "minItems": 1, "items": items});
    json!({
        "Problem": {
            "description": "An error, as RFC 9457 describes it.",
            "type": "object",
            "required": ["type", "status", "title", "detail"],
            "properties": {
                "type": {"type": "string", "description": "The path of a page that explains it."},
                "status": {"type": "integer"},
                "title": {"type": "string"},
                "detail": {"type": "string", "description": "What went wrong with this request."},
            },
        },
        "Score": {"anyOf": [{"type": "number"}, {"enum": ["inf", "-inf"]}]},
        "AnyValue": {
            "description": "By type: a string; a hash's fields; a list's items or a set's members; \
                a sorted set's scores; a stream's entries; a JSON document.",
            "anyOf": [
                schema("Text"),
                {"type": "object", "additionalProperties": schema("Text")},
                schema("Items"),
                {"type": "object", "additionalProperties": schema("Score")},
                {"type": "array", "items": schema("StreamEntry")},
                {"description": "Any JSON, for the type ReJSON-RL."},
                {"type": "object", "description": "A Bloom filter's settings and counts. It cannot be stored."},
            ],
        },
        "Items": array(schema("Text")),
        "Command": array(json!({})),
        "Commands": array(schema("Command")),
    })
}

/// Gives each writing operation of `/api/kv` its own entry and id in the OpenAPI paths. One handler serves
/// several methods and paths there, but operation ids must be unique.
fn add_text_writes(paths: &mut Value) {
    for method in ["post", "put", "delete"] {
        paths["/api/kv/{key}"][method]["operationId"] = json!(format!("{method}_text"));
        for (path, name) in [("/api/kv/workers", "workers"), ("/api/kv/worker/{id}", "worker")] {
            let mut operation = paths["/api/kv/{key}"][method].clone();
            operation["operationId"] = json!(format!("{method}_text_named_{name}"));
            operation["summary"] = json!("An ordinary key: no worker is changed");
            paths[path][method] = operation;
        }
    }
}

/// Completes the OpenAPI description of one operation. It adds the parameters in its path, the errors that
/// any route may answer, and the bodies of its errors.
fn complete(path: &str, method: &str, operation: &mut Value) {
    let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let mut declared = operation["parameters"].as_array().cloned().unwrap_or_default();
    for parameter in &mut declared {
        if matches!(parameter["name"].as_str(), Some("If-Match" | "If-None-Match")) {
            parameter["schema"] = json!({"anyOf": [
                {"type": "string", "enum": ["*"]},
                {"type": "string", "pattern": r#"^(W/)?"[ !#-~]*"( *, *(W/)?"[ !#-~]*")*$"#},
            ]});
        }
    }
    let is_repeatable = method != "get" && path.starts_with("/v1/") && path != "/v1/outlines";
    declared.extend(is_repeatable.then(|| json!({
        "name": idempotency::HEADER,
        "in": "header",
        "description": "Sent again with the same key within 24 hours, the request only gets its first answer.",
        "schema": {"type": "string", "pattern": "^[!-~]+$", "maxLength": idempotency::KEY_BYTES_MAX},
    })));
    operation["parameters"] = names.map(path_parameter).chain(declared).collect();

    let error = match operation["tags"][0] == "Upstash" {
        true => json!({"application/json": {"schema": schema("Answer")}}),
        false => json!({"application/problem+json": {"schema": schema("Problem")}}),
    };
    let mut common = vec!["400", "401", "403", "503"];
    common.extend(["410", "422"].into_iter().filter(|_| is_repeatable));
    common.extend((method != "get").then_some("504"));
    common.extend(matches!(method, "put" | "post" | "patch").then_some("507"));
    if let Some(body) = operation.get_mut("requestBody") {
        common.extend(["408", "413"]);
        let bytes = body["content"].get_mut("application/octet-stream");
        let may_be_empty = bytes.map(|bytes| bytes["schema"] = json!({"type": "string", "format": "binary"}));
        body["required"] = json!(may_be_empty.is_none());
    }
    let responses = &mut operation["responses"];
    for status in common {
        if responses[status].is_null() {
            responses[status] = json!({});
        }
    }
    for (status, response) in members(responses) {
        let status = status.parse::<StatusCode>().unwrap_or_default();
        if status >= StatusCode::BAD_REQUEST && response.get("content").is_none() {
            *response = json!({"description": status.canonical_reason(), "content": error});
        }
    }
}

fn path_parameter(name: &str) -> Value {
    let text = json!({"type": "string", "minLength": 1});
    let (description, schema) = match name {
        "index" => {
            ("From 0; negative ones count from the end.", json!({"type": "integer", "format": "int64"}))
        }
        "entry" => ("The entry's id.", json!({"type": "string", "pattern": "^[0-9]+-[0-9]+$"})),
        "name" => ("The job's name, such as `scrub`.", text),
        "id" => ("The worker's name.", text),
        _ => ("Any bytes, percent-encoded.", text),
    };
    json!({"name": name, "in": "path", "required": true, "description": description, "schema": schema})
}

fn head_of(get: &Value) -> Value {
    let mut head = get.clone();
    head["operationId"] = json!("head_value");
    head["summary"] = json!("Read a value's headers");
    head["description"] = json!("As `GET`, without the body.");
    for response in members(&mut head["responses"]).filter_map(|(_, response)| response.as_object_mut()) {
        response.remove("content");
    }
    head
}

fn schema(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}
