//! CustomResourceDefinition. [`crate::custom`] compiles one into kinds.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/extend-resources/custom-resource-definition-v1/>.

use std::collections::BTreeSet;

use api_json::{Value, json};
use api_views::{CustomResourceDefinition, CustomResourceDefinitionSpec};

use super::api_service::name_of;
use super::read::{child, owner_uids};
use super::{
    ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Index, Kind, NameRule, OWNER_INDEX, Storage, Subresource, columns,
    workload, writable,
};
use crate::condition;
use crate::custom::definition;

/// The index of CRDs by group version, in the form of an APIService name: `v1.example.com`.
pub const VERSION_INDEX: &str = "spec.versions";

/// The index of CRDs by requested and accepted names, qualified by group: `tabs.example.com`, `Tab.example.com`.
pub const NAMES_INDEX: &str = "spec.names";

const TYPE: &str = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.CustomResourceDefinition";

/// CustomResourceDefinition of apiextensions.k8s.io/v1.
pub static CUSTOM_RESOURCE_DEFINITION: Kind = Kind::built_in(&BuiltIn {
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
    columns: COLUMNS,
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
});

const COLUMNS: &[Column] = &[
    columns::NAME,
    Column::text("Scope", "Cluster or Namespaced.", 0, |definition, _| spec_of(definition).scope().into()),
    Column::text("Versions", "The served versions.", 0, |definition, _| served_versions(spec_of(definition)).into()),
    columns::CREATED_AT,
    Column::text("Group", "The API group.", 1, |definition, _| spec_of(definition).group().into()),
    Column::text("Kind", "The kind of the custom resources.", 1, |definition, _| {
        spec_of(definition).names().kind().into()
    }),
    Column::text("ShortNames", "The short names.", 1, |definition, _| {
        let names: Vec<&str> = spec_of(definition).names().short_names().iter().filter_map(Value::as_str).collect();
        names.join(",").into()
    }),
    Column {
        priority: 1,
        ..Column::flag("Established", "Whether the custom resources are served.", |definition, _| {
            condition::holds(definition, "Established").into()
        })
    },
];

fn spec_of(definition: &Value) -> &CustomResourceDefinitionSpec {
    CustomResourceDefinition::of(definition).spec()
}

/// Formats the served versions, such as `v1(storage),v1beta1`.
fn served_versions(spec: &CustomResourceDefinitionSpec) -> String {
    let served = spec.versions().iter().filter(|version| version.served());
    let mut labels: Vec<String> = served
        .map(|version| format!("{}{}", version.name(), if version.storage() { "(storage)" } else { "" }))
        .collect();

    labels.sort_unstable();
    labels.join(",")
}

fn versions(definition: &Value) -> Vec<String> {
    let spec = CustomResourceDefinition::of(definition).spec();
    spec.versions().iter().map(|version| name_of(spec.group(), version.name())).collect()
}

/// Returns all requested and accepted names of a CRD, qualified by its group.
#[must_use]
pub fn names(definition: &Value) -> Vec<String> {
    let definition = CustomResourceDefinition::of(definition);
    let group = definition.spec().group();

    let mut qualified = BTreeSet::new();
    for names in [definition.spec().names(), definition.status().accepted_names()] {
        let short = names.short_names().iter().filter_map(Value::as_str);
        let all = [names.plural(), names.singular(), names.kind(), names.list_kind()].into_iter().chain(short);
        qualified.extend(all.filter(|name| !name.is_empty()).map(|name| format!("{name}.{group}")));
    }
    qualified.into_iter().collect()
}

fn default(definition: &mut Value) {
    let kind = CustomResourceDefinition::of(definition).spec().names().kind().to_owned();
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
    let versions = CustomResourceDefinition::of(definition).spec().versions();
    Some(versions.iter().find(|version| version.storage())?.name())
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
    if CustomResourceDefinition::of(new).status().stored_versions().contains(&stored) {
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
    if CustomResourceDefinition::of(new).status().stored_versions().is_empty() {
        record_stored_version(new);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_matches_upstream() {
        let definition = json!({
            "metadata": { "name": "tabs.example.com", "creationTimestamp": "2026-01-01T00:00:00Z" },
            "spec": {
                "group": "example.com", "scope": "Cluster", "names": { "kind": "Tab", "shortNames": ["t", "tb"] },
                "versions": [
                    { "name": "v2", "served": true }, { "name": "v1", "served": true, "storage": true }, { "name": "v3" },
                ],
            },
            "status": { "conditions": [{ "type": "Established", "status": "True" }] },
        });

        let cells = CUSTOM_RESOURCE_DEFINITION.cells(&definition, jiff::Timestamp::UNIX_EPOCH);
        let row = COLUMNS.iter().zip(cells).map(|(column, cell)| json!([column.name, column.priority, cell]));
        let expect = json!([
            ["Name", 0, "tabs.example.com"],
            ["Scope", 0, "Cluster"],
            ["Versions", 0, "v1(storage),v2"],
            ["Created At", 0, "2026-01-01T00:00:00Z"],
            ["Group", 1, "example.com"],
            ["Kind", 1, "Tab"],
            ["ShortNames", 1, "t,tb"],
            ["Established", 1, true],
        ]);
        assert_eq!(row.collect::<Value>(), expect);
    }
}
