//! CustomResourceDefinition. [`crate::custom`] compiles one into kinds.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/extend-resources/custom-resource-definition-v1/>.

use std::collections::BTreeSet;

use api_json::{Value, json};

use super::api_service::name_of;
use super::read::{child, is_true, items, owner_uids, text};
use super::{
    ALL_VERBS, Ctx, Hooks, Index, Kind, NameRule, OWNER_INDEX, Storage, Subresource, columns, workload, writable,
};
use crate::custom::definition;

/// The index of CRDs by group version, in the form of an APIService name: `v1.example.com`.
pub const VERSION_INDEX: &str = "spec.versions";

/// The index of CRDs by requested and accepted names, qualified by group: `tabs.example.com`, `Tab.example.com`.
pub const NAMES_INDEX: &str = "spec.names";

const TYPE: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition";

/// CustomResourceDefinition of apiextensions.k8s.io/v1.
pub static CUSTOM_RESOURCE_DEFINITION: Kind = Kind {
    group: "apiextensions.k8s.io",
    version: "v1",
    kind: "CustomResourceDefinition",
    list_kind: "CustomResourceDefinitionList",
    plural: "customresourcedefinitions",
    singular: "customresourcedefinition",
    short_names: &["crd", "crds"],
    categories: &["api-extensions"],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[Subresource {
        complete: refill_stored_versions,
        ..Subresource::status("CustomResourceDefinition", TYPE, writable::STATUS_AND_METADATA)
    }],
    type_name: TYPE,
    storage: Some(Storage { prefix: "apiextensions.k8s.io/customresourcedefinitions", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: &[
        Index { name: OWNER_INDEX, values: owner_uids },
        Index { name: VERSION_INDEX, values: versions },
        Index { name: NAMES_INDEX, values: names },
    ],
    columns: columns::DEFAULT,
    hooks: Hooks {
        default,
        prepare_create,
        prepare_update,
        validate: definition::check,
        validate_ratcheted: definition::ratcheted::check,
        validate_update: definition::check_update,
        // As upstream, a status update may list any stored versions. The next update of the spec checks them.
        validate_subresource: Some(|_, _, _, _| {}),
        warnings: definition::warnings::of,
        warns_on_update: definition::warnings::has_new,
        cleanup: definition::FINALIZER,
        unconditional_update: false,
        ..Hooks::NONE
    },
};

fn versions(definition: &Value) -> Vec<String> {
    let name = |version: &Value| name_of(text(definition, "/spec/group"), text(version, "/name"));
    items(definition, "/spec/versions").iter().map(name).collect()
}

/// Returns all requested and accepted names of a CRD, qualified by its group.
#[must_use]
pub fn names(definition: &Value) -> Vec<String> {
    let of = |names: &Value| {
        let short = items(names, "/shortNames").iter().filter_map(Value::as_str);
        let named = ["/plural", "/singular", "/kind", "/listKind"].map(|field| text(names, field));
        let all = named.into_iter().chain(short).filter(|name| !name.is_empty());
        all.map(|name| format!("{name}.{}", text(definition, "/spec/group"))).collect::<Vec<_>>()
    };

    let both = ["/spec/names", "/status/acceptedNames"].into_iter().filter_map(|at| definition.pointer(at));
    both.flat_map(of).collect::<BTreeSet<_>>().into_iter().collect()
}

fn default(definition: &mut Value) {
    let kind = text(definition, "/spec/names/kind").to_owned();
    let Some(spec) = definition.get_mut("spec") else { return };

    if let Some(names) = child(spec, "names").filter(|_| !kind.is_empty()) {
        names.entry("singular").or_insert_with(|| kind.to_lowercase().into());
        names.entry("listKind").or_insert_with(|| format!("{kind}List").into());
    }

    if spec.get("conversion").is_none()
        && let Some(conversion) = child(spec, "conversion")
    {
        conversion.insert("strategy", "None".into());
    }
    if let Some(Value::Object(service)) = spec.pointer_mut("/conversion/webhook/clientConfig/service") {
        service.entry("port").or_insert_with(|| 443.into());
    }
}

fn stored_version(definition: &Value) -> Option<&str> {
    items(definition, "/spec/versions")
        .iter()
        .find(|version| is_true(version, "/storage"))
        .map(|one| text(one, "/name"))
}

fn prepare_create(definition: &mut Value, _: &Ctx) {
    let stored: Vec<&str> = stored_version(definition).into_iter().collect();
    let status = json!({ "acceptedNames": { "kind": "", "plural": "" }, "conditions": null, "storedVersions": stored });
    workload::prepare_create(definition, status);
}

fn prepare_update(new: &mut Value, old: &Value) {
    workload::prepare_update(new, old);
    record_stored_version(new);
}

/// Adds the storage version to `status.storedVersions`. Earlier versions stay listed until a client removes them.
fn record_stored_version(new: &mut Value) {
    let Some(stored) = stored_version(new).map(Value::from) else { return };
    if items(new, "/status/storedVersions").contains(&stored) {
        return;
    }

    if let Some(status) = child(new, "status")
        && let Some(all) = status.entry("storedVersions").or_insert_with(|| json!([])).as_array_mut()
    {
        all.push(stored);
    }
}

/// Refills `storedVersions` if a status update left it empty.
fn refill_stored_versions(new: &mut Value, _: &Value) {
    if items(new, "/status/storedVersions").is_empty() {
        record_stored_version(new);
    }
}
