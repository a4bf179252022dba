//! `metrics.k8s.io`: what nodes and pods use, asked of the nodes when somebody wants to know, and by nobody else. Main functions:
//! [`answer`] and [`read`]. Spec: <https://github.com/kubernetes/metrics/tree/master/pkg/apis/metrics/v1beta1>, as metrics-server has it.
//!
//! It steps back while an APIService names another server ([`crate::aggregation`]). There is none of its own: whoever installs
//! metrics-server would find it in the way.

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

/// The group.
pub(crate) const GROUP: &str = "metrics.k8s.io";

/// Its version.
pub(crate) const VERSION: &str = "v1beta1";

/// A resource of the group.
struct Row {
    /// As objects name it.
    kind: &'static str,
    /// As refusals name it.
    resource: &'static str,
    /// Of which kind it tells.
    of: &'static Kind,
    /// What is known of such an object.
    find: fn(&Told, &Record) -> Option<Value>,
}

const ROWS: &[Row] = &[
    Row { kind: "NodeMetrics", resource: "nodemetrics", of: &NODE, find: Told::node },
    Row { kind: "PodMetrics", resource: "podmetrics", of: &POD, find: Told::pod },
];

/// Whether a path leads to what is told here, unless somebody else answers for it.
pub(crate) fn is_here(segments: &[String]) -> bool {
    matches!(segments, [root, group, version, _, ..] if root == "apis" && group == GROUP && version == VERSION)
}

/// As discovery tells it.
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

/// Answers a request.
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

/// What is asked for, for one who may have it.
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

/// What a node told, under the name and with the labels of the object that it is about.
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
