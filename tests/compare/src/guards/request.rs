//! Builds the request of a case.

use serde_json::{Value, json};

use super::case::{Case, Verb};
use crate::json::text;
use crate::server::{APPLY, JSON, JSON_PATCH, MERGE_PATCH, Request, STRATEGIC_PATCH};

/// The values of a case on one server, without placeholders.
#[derive(Debug)]
pub(super) struct Inputs<'a> {
    pub(super) collection: &'a str,
    /// The subject as the scenario has it.
    pub(super) subject: &'a Value,
    /// What a get of the case's path returns, or null if there is nothing to get.
    pub(super) current: &'a Value,
    pub(super) change: &'a Value,
    pub(super) query: Option<String>,
}

/// Returns the path of the subject, or of one of its subresources.
pub(super) fn path(collection: &str, subject: &Value, subresource: &str) -> String {
    let path = format!("{collection}/{}", text(&subject["metadata"]["name"]));
    if subresource.is_empty() { path } else { format!("{path}/{subresource}") }
}

pub(super) fn build(case: &Case, inputs: &Inputs<'_>) -> Request {
    let Inputs { collection, subject, current, .. } = *inputs;
    let path = path(collection, subject, &case.subresource);
    let change = if inputs.change.is_null() { &json!({}) } else { inputs.change };
    let changed = |base: &Value| {
        let mut object = base.clone();
        json_patch::merge(&mut object, change);
        object
    };

    let name = text(&subject["metadata"]["name"]);
    let selector = inputs.query.clone().unwrap_or_else(|| format!("fieldSelector=metadata.name={name}"));
    let new = new_body(subject, &case.subresource);

    match case.verb {
        Verb::Get => Request::get(&path),
        Verb::List => Request::get(collection).query(&selector),
        Verb::Create if case.subresource.is_empty() => Request::write("POST", collection, JSON, &changed(&new)),
        Verb::Create => Request::write("POST", &path, JSON, &changed(&new)),
        Verb::UpdateAbsent => Request::write("PUT", &path, JSON, &changed(&new)),
        Verb::ApplyAbsent => Request::write("PATCH", &path, APPLY, &changed(&new)),
        Verb::Update => Request::write("PUT", &path, JSON, &changed(current)),
        Verb::MergePatch => Request::write("PATCH", &path, MERGE_PATCH, change),
        Verb::StrategicPatch => Request::write("PATCH", &path, STRATEGIC_PATCH, change),
        Verb::JsonPatch => {
            Request::write("PATCH", &path, JSON_PATCH, &json!(json_patch::diff(current, &changed(current))))
        }
        Verb::Apply => {
            let header = json!({"apiVersion": new["apiVersion"], "kind": new["kind"], "metadata": {"name": name}});
            Request::write("PATCH", &path, APPLY, &changed(&header)).query("force=true")
        }
        Verb::Delete => Request::write("DELETE", &path, JSON, change),
        Verb::DeleteCollection => Request::write("DELETE", collection, JSON, change).query(&selector),
    }
}

/// Returns a body that does not depend on a stored object.
fn new_body(subject: &Value, subresource: &str) -> Value {
    let metadata = json!({"name": subject["metadata"]["name"]});
    match subresource {
        "binding" => json!({"apiVersion": "v1", "kind": "Binding", "metadata": metadata, "target": {"name": "other"}}),
        "eviction" => json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": metadata}),
        "scale" => json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": metadata}),
        "token" => json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": {}}),
        _ => subject.clone(),
    }
}
