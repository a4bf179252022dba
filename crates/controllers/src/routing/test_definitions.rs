//! Stand-ins for the CRDs of other projects.

use api::catalog::Catalog;
use api::kinds::Kind;
use api_json::{Value, json};

/// Returns an established CRD that accepts any fields.
pub(crate) fn definition(group: &str, kind: &str, plural: &str, scope: &str) -> Value {
    let names = json!({ "kind": kind, "listKind": format!("{kind}List"), "plural": plural });
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let version = json!({ "name": "v1", "served": true, "storage": true, "schema": schema });

    json!({
        "metadata": { "name": format!("{plural}.{group}") },
        "spec": { "group": group, "scope": scope, "names": names, "versions": [version] },
        "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] },
    })
}

/// Returns the kind that a CRD adds.
pub(crate) fn stored_kind(definition: &Value) -> Kind {
    let catalog = Catalog::with(api::custom::kinds(definition));
    catalog.stored().find(|kind| definition["spec"]["group"] == kind.group()).expect("the kind of the CRD").clone()
}
