//! A built-in `metrics.k8s.io` API, compatible with metrics-server. Usage is fetched from the nodes only on demand. See
//! <https://github.com/kubernetes/metrics/tree/master/pkg/apis/metrics>.
//!
//! An APIService for another server takes precedence. The built-in API has no APIService of its own, because that would
//! conflict with installing metrics-server.

mod nodes;

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::status::{GroupResource, Status};
use api_json::{Value, json};
use auth::attributes::RequestInfo;
use http::Response;
use jiff::Timestamp;
use store::{Freshness, Record};

use crate::http::accept::Format;
use crate::http::body::ReplyBody;
use crate::http::query::Query;
use crate::object;
use crate::request::head::Head;
use crate::request::selectors::Selection;
use crate::response::{compress, indent, plain, render};
use crate::state::ServerState;
use crate::state::catalog::GroupDiscovery;
use crate::state::resource_metrics::ClusterUsage;
use crate::status::ApiError;

pub(crate) const GROUP: &str = "metrics.k8s.io";

/// The versions in order of preference. They have the same schema.
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

/// A resource in the group.
struct MetricsResource {
    /// The kind of its objects.
    kind: &'static str,
    /// The resource name in error messages.
    resource: &'static str,
    /// The kind that it measures.
    of: &'static Kind,
    /// Returns the usage of an object of that kind.
    find: fn(&ClusterUsage, &Record) -> Option<Value>,
}

const RESOURCES: &[MetricsResource] = &[
    MetricsResource { kind: "NodeMetrics", resource: "nodemetrics", of: &NODE, find: ClusterUsage::node },
    MetricsResource { kind: "PodMetrics", resource: "podmetrics", of: &POD, find: ClusterUsage::pod },
];

/// Returns whether a path belongs to this API, unless an extension server takes precedence.
pub(crate) fn is_metrics_path(segments: &[String]) -> bool {
    let [root, group, version, _, ..] = segments else { return false };
    root == "apis" && group == GROUP && VERSIONS.contains(&version.as_str())
}

/// Returns the discovery data of the versions that the `extensions` do not replace.
pub(crate) fn discovery(extensions: &[GroupDiscovery]) -> Vec<GroupDiscovery> {
    let describe = |entry: &MetricsResource| {
        json!({
            "name": entry.of.plural(), "singularName": "", "namespaced": entry.of.namespaced(), "kind": entry.kind,
            "verbs": ["get", "list"],
        })
    };
    let offer = |version: &str| GroupDiscovery {
        group: GROUP.to_owned(),
        version: version.to_owned(),
        resources: Some(RESOURCES.iter().map(describe).collect()),
        is_addition: version == "v1",
        document: None,
    };

    // Clients prefer `v1`. Beside a server that has only `v1beta1`, it would hide that server's metrics from them.
    let replaced: Vec<&str> =
        extensions.iter().filter(|offer| offer.group == GROUP).map(|offer| offer.version.as_str()).collect();
    let is_offered = |version: &&str| !replaced.contains(version) && !replaced.contains(&"v1beta1");
    VERSIONS.into_iter().filter(is_offered).map(offer).collect()
}

/// Handles a metrics request.
pub(crate) async fn handle(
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
    let entry = RESOURCES.iter().find(|entry| entry.of.plural() == info.resource && info.subresource.is_empty());
    let entry =
        entry.filter(|entry| entry.of.namespaced() || info.namespace.is_empty()).ok_or_else(ApiError::no_such_path)?;
    let now = clock::now();
    match info.verb.as_str() {
        "list" => list(shared, entry, info, query, now).await,
        "get" if !entry.of.namespaced() || !info.namespace.is_empty() => get(shared, entry, info, now).await,
        "get" => Err(ApiError::no_such_path()),
        _ => Err(ApiError::method_not_allowed()),
    }
}

async fn list(
    shared: &Arc<ServerState>,
    entry: &MetricsResource,
    info: &RequestInfo,
    query: &Query,
    now: Timestamp,
) -> Result<Value, ApiError> {
    let selection = Selection::of(entry.of, &info.namespace, query)?;
    let usage = shared.usage.get(shared).await?;
    let view = shared.storage.read(Freshness::Any).await?;

    let records = view.range(&selection.scope.prefix, None).filter(|record| selection.matches(record));
    let items: Vec<Value> =
        records.filter_map(|record| Some(with_metadata((entry.find)(&usage, record)?, record, now))).collect();

    let kind = format!("{}List", entry.kind);
    let version = format!("{GROUP}/{}", info.version);
    Ok(json!({ "kind": kind, "apiVersion": version, "metadata": {}, "items": items }))
}

async fn get(
    shared: &Arc<ServerState>,
    entry: &MetricsResource,
    info: &RequestInfo,
    now: Timestamp,
) -> Result<Value, ApiError> {
    let usage = shared.usage.get(shared).await?;
    let view = shared.storage.read(Freshness::Any).await?;

    let display_name = match info.namespace.as_str() {
        "" => info.name.clone(),
        namespace => format!("{namespace}/{}", info.name),
    };
    let record = view.get(&object::key(entry.of, &info.namespace, &info.name));
    let record = record.ok_or_else(|| ApiError::not_found(entry.of, &display_name))?;
    let found = (entry.find)(&usage, record);
    let found = found
        .ok_or_else(|| ApiError::from(Status::not_found(GroupResource::new(GROUP, entry.resource), &display_name)))?;

    let mut object = with_metadata(found, record, now);
    object["kind"] = entry.kind.into();
    object["apiVersion"] = format!("{GROUP}/{}", info.version).into();
    Ok(object)
}

/// Adds the measured object's name, namespace and labels to its usage.
fn with_metadata(mut usage: Value, record: &Record, now: Timestamp) -> Value {
    let Some(key) = api::key::parse(&record.key) else { return usage };

    let mut metadata = json!({ "name": key.name, "creationTimestamp": api::meta::time(now) });
    if !key.namespace.is_empty() {
        metadata["namespace"] = key.namespace.into();
    }
    if !record.labels.is_empty() {
        let labels = record.labels.iter().map(|(key, value)| (key.to_string(), Value::from(&**value)));
        metadata["labels"] = Value::Object(labels.collect());
    }

    usage["metadata"] = metadata;
    usage
}
