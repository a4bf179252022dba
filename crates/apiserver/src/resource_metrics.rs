//! A built-in `metrics.k8s.io` API, compatible with metrics-server. Usage is fetched from the nodes only on demand. See
//! <https://github.com/kubernetes/metrics/tree/master/pkg/apis/metrics/v1beta1>.
//!
//! An APIService for another server takes precedence. The built-in API has no APIService of its own, because that would
//! conflict with installing metrics-server.

mod nodes;

use std::sync::Arc;

use api::{
    kinds::{Kind, node::NODE, pod::POD},
    status::{GroupResource, Status},
};
use auth::attributes::RequestInfo;
use http::Response;
use jiff::Timestamp;
use serde_json::{Value, json};
use store::{Freshness, Record};

use crate::{
    http::{accept::Format, body::ReplyBody, query::Query},
    object,
    request::{head::Head, selectors::Selection},
    response::{compress, indent, plain, render},
    state::{ServerState, catalog::Offer, resource_metrics::Told},
    status::ApiError,
};

pub(crate) const GROUP: &str = "metrics.k8s.io";

pub(crate) const VERSION: &str = "v1beta1";

/// A resource in the group.
struct Row {
    /// The kind of its objects.
    kind: &'static str,
    /// The resource name in error messages.
    resource: &'static str,
    /// The kind that it measures.
    of: &'static Kind,
    /// Returns the usage of an object of that kind.
    find: fn(&Told, &Record) -> Option<Value>,
}

const ROWS: &[Row] = &[
    Row { kind: "NodeMetrics", resource: "nodemetrics", of: &NODE, find: Told::node },
    Row { kind: "PodMetrics", resource: "podmetrics", of: &POD, find: Told::pod },
];

/// Returns whether a path belongs to this API, unless an extension server takes precedence.
pub(crate) fn is_here(segments: &[String]) -> bool {
    matches!(segments, [root, group, version, _, ..] if root == "apis" && group == GROUP && version == VERSION)
}

/// Returns the discovery data.
pub(crate) fn offer() -> Offer {
    let told = |row: &Row| {
        json!({
            "name": row.of.plural, "singularName": "", "namespaced": row.of.namespaced, "kind": row.kind,
            "verbs": ["get", "list"],
        })
    };
    let resources = Some(ROWS.iter().map(told).collect());
    Offer { group: GROUP.to_owned(), version: VERSION.to_owned(), resources, document: None }
}

/// Handles a metrics request.
pub(crate) async fn answer(
    shared: &Arc<ServerState>,
    head: &Head,
    info: &RequestInfo,
    format: Option<Format>,
) -> Result<Response<ReplyBody>, ApiError> {
    let encoding = format.ok_or_else(ApiError::not_acceptable)?.encoding;
    let body = ReplyBody::Full(render::encode(encoding, &read(shared, info, &head.query).await?));
    Ok(compress::maybe(head, indent::maybe(head, plain(200, encoding.media_type(), body))))
}

/// Serves an authorized get or list.
pub(crate) async fn read(shared: &Arc<ServerState>, info: &RequestInfo, query: &Query) -> Result<Value, ApiError> {
    let row = ROWS.iter().find(|row| row.of.plural == info.resource && info.subresource.is_empty());
    let row = row.filter(|row| row.of.namespaced || info.namespace.is_empty()).ok_or_else(ApiError::no_such_path)?;
    let now = clock::now();
    match info.verb.as_str() {
        "list" => list(shared, row, (info, query), now).await,
        "get" if !row.of.namespaced || !info.namespace.is_empty() => one(shared, row, info, now).await,
        "get" => Err(ApiError::no_such_path()),
        _ => Err(ApiError::method_not_allowed()),
    }
}

async fn list(
    shared: &Arc<ServerState>,
    row: &Row,
    (info, query): (&RequestInfo, &Query),
    now: Timestamp,
) -> Result<Value, ApiError> {
    let wanted = Selection::of(row.of, &info.namespace, query)?;
    let told = shared.usage.of_nodes(shared).await?;
    let view = shared.storage.read(Freshness::Any).await?;
    let records = view.range(&wanted.scope.prefix, None).filter(|record| wanted.takes(record));
    let items: Vec<Value> = records.filter_map(|record| Some(whole((row.find)(&told, record)?, record, now))).collect();
    let (kind, version) = (format!("{}List", row.kind), format!("{GROUP}/{VERSION}"));
    Ok(json!({ "kind": kind, "apiVersion": version, "metadata": {}, "items": items }))
}

async fn one(shared: &Arc<ServerState>, row: &Row, info: &RequestInfo, now: Timestamp) -> Result<Value, ApiError> {
    let told = shared.usage.of_nodes(shared).await?;
    let view = shared.storage.read(Freshness::Any).await?;
    let named = match info.namespace.as_str() {
        "" => info.name.clone(),
        namespace => format!("{namespace}/{}", info.name),
    };
    let record = view.get(&object::key(row.of, &info.namespace, &info.name));
    let record = record.ok_or_else(|| ApiError::not_found(row.of, &named))?;
    let found = (row.find)(&told, record);
    let found =
        found.ok_or_else(|| ApiError::from(Status::not_found(GroupResource::new(GROUP, row.resource), &named)))?;
    let mut whole = whole(found, record, now);
    (whole["kind"], whole["apiVersion"]) = (row.kind.into(), format!("{GROUP}/{VERSION}").into());
    Ok(whole)
}

/// Adds the measured object's name, namespace and labels to its usage.
fn whole(mut told: Value, record: &Record, now: Timestamp) -> Value {
    let Some(at) = api::key::parse(&record.key) else { return told };
    let mut metadata = json!({ "name": at.name, "creationTimestamp": api::meta::time(now) });
    if !at.namespace.is_empty() {
        metadata["namespace"] = at.namespace.into();
    }
    if !record.labels.is_empty() {
        let labels = record.labels.iter().map(|(key, value)| (key.to_string(), Value::from(&**value)));
        metadata["labels"] = Value::Object(labels.collect());
    }
    told["metadata"] = metadata;
    told
}
