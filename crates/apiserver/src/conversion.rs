//! Conversion webhooks for custom resources. See
//! <https://kubernetes.io/docs/tasks/extend-kubernetes/custom-resources/custom-resource-definition-versioning/#webhook-conversion>.
//!
//! Write decisions are pure, so they cannot call a webhook. A decision records the conversions that it needs, and is
//! retried after the write loop has fetched them. Responses are converted before they are sent.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::read::{items, text};
use api::meta;
use api_json::{Value, json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use store::{Freshness, Record};

use crate::egress::{ExternalServer, TlsOptions};
use crate::object;
use crate::request::conversions::{Conversions, needs_conversion};
use crate::request::{Change, Object, Payload, Reply};
use crate::state::ServerState;
use crate::status::ApiError;

/// Webhook timeout, in seconds.
const TIMEOUT_SECONDS: u64 = 30;

/// Supported ConversionReview versions, preferred first.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

impl Conversions {
    /// Calls the webhook for the pending conversions.
    ///
    /// # Errors
    /// Fails if a conversion fails.
    pub(crate) async fn fetch(&self, shared: &ServerState) -> Result<(), ApiError> {
        let Some(cache) = &self.0 else { return Ok(()) };
        let pending = std::mem::take(&mut cache.lock().pending);
        for (kind, object) in &pending {
            let converted = convert(shared, kind, vec![object.clone()]).await?.pop().unwrap_or_default();
            let mut cache = cache.lock();

            // Also cache the reverse conversion, which yields the original object.
            let source_version =
                object.pointer("/apiVersion").and_then(Value::as_str).and_then(|version| version.rsplit('/').next());
            let known_versions = [kind.version(), kind.stored().version()];
            if let Some(source) = known_versions.into_iter().find(|version| Some(*version) == source_version) {
                cache.done.insert((source.to_owned(), converted.to_string()), object.clone());
            }

            cache.done.insert((kind.version().to_owned(), object.to_string()), converted);
        }
        Ok(())
    }
}

/// Converts the objects in a reply to the requested version.
pub(crate) async fn reply(shared: &ServerState, kind: &Kind, mut reply: Reply) -> Result<Reply, ApiError> {
    match &mut reply.payload {
        Payload::Object(Object::Stored(record)) => convert_in_place(shared, kind, vec![record]).await?,
        Payload::List(items) => convert_in_place(shared, kind, items.records.iter_mut().collect()).await?,
        _ => {}
    }
    Ok(reply)
}

/// Converts the objects in watch events to the requested version. If that fails, the batch becomes one error event.
pub(crate) async fn changes(shared: &ServerState, kind: &Kind, mut changes: Vec<Change>) -> Vec<Change> {
    let changed = changes.iter_mut().filter_map(|change| match change {
        Change::Added(record) | Change::Modified(record) | Change::Deleted(record, _) => Some(record),
        _ => None,
    });
    match convert_in_place(shared, kind, changed.collect()).await {
        Ok(()) => changes,
        Err(error) => vec![Change::Failed(error)],
    }
}

/// Returns the records in `kind`'s version, ready to be matched against a field selector.
///
/// A selector is matched against a record's `fields`, which were extracted from the stored version. They are therefore
/// extracted again from the converted object.
///
/// # Errors
/// Fails if a conversion fails.
pub(crate) async fn convert_for_selection(
    shared: &ServerState,
    kind: &Kind,
    mut records: Vec<Arc<Record>>,
) -> Result<Vec<Arc<Record>>, ApiError> {
    convert_in_place(shared, kind, records.iter_mut().collect()).await?;
    for record in &mut records {
        let object = object::served(kind, record);
        let body = object::encode(&object);
        let fields = object::fields(kind, &object);
        *record = Arc::new(Record { body, fields, ..Record::clone(record) });
    }
    Ok(records)
}

/// Replaces each record that needs conversion to `kind`'s version with a converted copy, in one webhook call. Does
/// nothing for a kind without a conversion webhook.
async fn convert_in_place(shared: &ServerState, kind: &Kind, records: Vec<&mut Arc<Record>>) -> Result<(), ApiError> {
    if kind.custom().is_none_or(|custom| !custom.converts) {
        return Ok(());
    }

    let (slots, objects): (Vec<&mut Arc<Record>>, Vec<Value>) = records
        .into_iter()
        .map(|record| (object::decode(record), record))
        .filter(|(object, _)| needs_conversion(kind, object))
        .map(|(object, record)| (record, object))
        .unzip();
    if objects.is_empty() {
        return Ok(());
    }

    for (slot, object) in slots.into_iter().zip(convert(shared, kind, objects).await?) {
        *slot = Arc::new(Record { body: object::encode(&object), ..Record::clone(slot) });
    }
    Ok(())
}

/// Calls the conversion webhook of the kind's CustomResourceDefinition, and returns the objects in `kind`'s version and
/// in the same order. `objects` must not be empty.
async fn convert(shared: &ServerState, kind: &Kind, objects: Vec<Value>) -> Result<Vec<Value>, ApiError> {
    let source = format!("{}, Kind={}", text(&objects[0], "/apiVersion"), kind.kind());
    let failed = |why: String| ApiError::internal(format!("conversion webhook for {source} failed: {why}"));

    let view = shared.storage.read(Freshness::Any).await?;
    let definition = view.get(&object::key(&CUSTOM_RESOURCE_DEFINITION, "", &kind.group_resource()));
    let definition = definition.map(|record| object::decode(record)).unwrap_or_default();
    let webhook = &definition["spec"]["conversion"]["webhook"];

    let supported = items(webhook, "/conversionReviewVersions")
        .iter()
        .find_map(|version| REVIEW_VERSIONS.iter().find(|known| version == **known));
    let review_version =
        supported.ok_or_else(|| failed("the webhook supports no known ConversionReview version".to_owned()))?;

    let uid = uuid::Uuid::new_v4().to_string();
    let review_request = json!({
        "apiVersion": format!("apiextensions.k8s.io/{review_version}"), "kind": "ConversionReview",
        "request": { "uid": uid, "desiredAPIVersion": kind.api_version(), "objects": objects },
    });

    let ca_bundle = STANDARD.decode(text(webhook, "/clientConfig/caBundle")).unwrap_or_default();
    let trust = TlsOptions { ca_bundle: &ca_bundle, ..TlsOptions::default() };
    let server = ExternalServer::of(&webhook["clientConfig"]);
    let body = server.post_json(shared, trust, TIMEOUT_SECONDS, &review_request).await.map_err(failed)?;
    parse_response(&body, &uid, kind, objects).map_err(failed)
}

/// Parses the webhook's response. Of the metadata, only labels and annotations may change.
fn parse_response(body: &[u8], uid: &str, kind: &Kind, objects: Vec<Value>) -> Result<Vec<Value>, String> {
    let mut review: Value =
        serde_json::from_slice(body).map_err(|error| format!("cannot parse the response: {error}"))?;
    let mut response = review["response"].take();

    if response["uid"] != uid {
        return Err(format!("expected response.uid={uid:?}, got {}", response["uid"]));
    }
    if response["result"]["status"] != "Success" {
        return Err(response["result"]["message"].as_str().unwrap_or_default().to_owned());
    }

    let converted = match response.get_mut("convertedObjects").map(Value::take) {
        Some(Value::Array(returned)) if returned.len() == objects.len() => returned,
        other => {
            let count = other.as_ref().and_then(Value::as_array).map_or(0, Vec::len);
            return Err(format!("it returned {count} objects, expected {}", objects.len()));
        }
    };

    converted
        .into_iter()
        .zip(objects)
        .enumerate()
        .map(|(index, (new, old))| {
            validate_converted(kind, new, old).map_err(|why| format!("invalid object at index {index}: {why}"))
        })
        .collect()
}

/// Checks that the webhook returned the same object in the requested version. Returns `new` with the metadata of `old`,
/// except for the labels and annotations, which a webhook may change.
fn validate_converted(kind: &Kind, mut new: Value, mut old: Value) -> Result<Value, String> {
    if text(&new, "/apiVersion") != kind.api_version() || text(&new, "/kind") != kind.kind() {
        return Err(format!("it is {} of {}", text(&new, "/kind"), text(&new, "/apiVersion")));
    }

    for field in ["name", "namespace", "uid"] {
        let value_in = |object| meta::get(object).and_then(|meta| meta.get(field)).cloned();
        if value_in(&new) != value_in(&old) {
            return Err(format!("it changed metadata.{field}"));
        }
    }

    for field in ["labels", "annotations"] {
        meta::set(&mut old, field, meta::get(&new).and_then(|meta| meta.get(field)).cloned());
    }
    new["metadata"] = old["metadata"].take();
    Ok(new)
}

#[cfg(test)]
mod tests {
    use api::kinds::config_map::CONFIG_MAP;

    use super::*;

    #[test]
    fn response_may_change_labels_but_not_names() {
        let old = || json!({ "apiVersion": "v0", "kind": "ConfigMap", "metadata": { "name": "a", "uid": "u", "labels": { "a": "b" } } });
        let read = |status: &str, objects: Value| {
            let result = json!({ "status": status, "message": "no" });
            let review = json!({ "response": { "uid": "x", "result": result, "convertedObjects": objects } });
            parse_response(review.to_string().as_bytes(), "x", &CONFIG_MAP, vec![old()])
        };
        let new = |name: &str| json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": name, "uid": "u", "finalizers": ["f"] }, "data": {} });
        let made = read("Success", json!([new("a")])).unwrap();
        assert_eq!(
            made,
            [json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "a", "uid": "u" }, "data": {} })]
        );
        assert_eq!(read("Failure", json!([])), Err("no".to_owned()));
        assert_eq!(read("Success", json!([])), Err("it returned 0 objects, expected 1".to_owned()));
        assert_eq!(read("Success", json!([old()])), Err("invalid object at index 0: it is ConfigMap of v0".to_owned()));
        assert_eq!(
            read("Success", json!([new("b")])),
            Err("invalid object at index 0: it changed metadata.name".to_owned())
        );
    }
}
