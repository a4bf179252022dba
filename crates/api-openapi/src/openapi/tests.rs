//! Tests of the documents as kubectl and client generators use them.

use std::collections::BTreeSet;

use super::*;

/// Returns all built-in resources.
fn served() -> Vec<Resource<'static>> {
    api::kinds::KINDS.iter().map(|kind| Resource::from(*kind)).collect()
}

fn group(group: &str, version: &str) -> Vec<Resource<'static>> {
    served().into_iter().filter(|one| one.group == group && one.version == version).collect()
}

/// Asserts the value at a pointer in the core group's v3 document.
fn check(pointer: &str, expect: Value) {
    let document = v3(&group("", "v1"), "v1");
    assert_eq!(document.pointer(pointer), Some(&expect), "{pointer}");
}

#[test]
fn schemas_include_fields_that_clients_need() {
    let schema = "/components/schemas/io.k8s.api.core.v1";
    let meta = "/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1";
    check(
        &format!("{schema}.ConfigMap/x-kubernetes-group-version-kind"),
        json!([{ "group": "", "version": "v1", "kind": "ConfigMap" }]),
    );
    check(&format!("{schema}.ServiceAccount/properties/secrets/x-kubernetes-patch-strategy"), json!("merge"));
    check(&format!("{schema}.ServiceAccount/properties/secrets/x-kubernetes-patch-merge-key"), json!("name"));
    check(&format!("{schema}.ServiceAccount/properties/secrets/x-kubernetes-list-map-keys"), json!(["name"]));
    check(&format!("{meta}.ObjectMeta/properties/finalizers/x-kubernetes-list-type"), json!("set"));
    check(&format!("{meta}.OwnerReference/x-kubernetes-map-type"), json!("atomic"));
    check(
        &format!("{schema}.ConfigMap/properties/metadata/allOf"),
        json!([{ "$ref": "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta" }]),
    );
    check(&format!("{schema}.ConfigMapList/required"), json!(["items"]));
    check("/components/schemas/io.k8s.apimachinery.pkg.api.resource.Quantity/oneOf/1/type", json!("number"));
}

#[test]
fn metadata_is_not_a_required_field() {
    let document = v3(&group("", "v1"), "v1");
    let config_map = &document["components"]["schemas"]["io.k8s.api.core.v1.ConfigMap"];
    assert!(config_map["description"].is_string() && config_map.get("required").is_none(), "{config_map}");
}

#[test]
fn empty_parameter_lists_are_omitted_as_in_go() {
    let document = v3(&group("", "v1"), "v1");
    assert!(document["paths"]["/api/v1/configmaps"]["get"].is_object());
    assert!(!document.to_string().contains(r#""parameters":[]"#));
}

#[test]
fn writes_list_their_query_parameters() {
    let document = v3(&group("", "v1"), "v1");
    for (path, method, expected) in [
        (
            "/api/v1/namespaces/{namespace}/configmaps/{name}",
            "patch",
            vec!["dryRun", "fieldManager", "fieldValidation", "force"],
        ),
        ("/api/v1/namespaces/{namespace}/configmaps/{name}", "put", vec!["dryRun", "fieldManager", "fieldValidation"]),
        ("/api/v1/namespaces/{namespace}/configmaps", "post", vec!["dryRun", "fieldManager", "fieldValidation"]),
        ("/api/v1/namespaces/{name}", "patch", vec!["dryRun", "fieldValidation"]),
        ("/api/v1/configmaps", "get", vec!["labelSelector", "fieldSelector", "limit", "continue", "watch"]),
    ] {
        let operation = &document["paths"][path][method];
        let names: BTreeSet<&str> =
            operation["parameters"].as_array().into_iter().flatten().filter_map(|one| one["name"].as_str()).collect();
        for name in expected {
            assert!(names.contains(name), "{method} {path} lacks {name}: {names:?}");
        }
        assert!(operation["x-kubernetes-group-version-kind"]["kind"].is_string());
    }
}

#[test]
fn operations_are_named_as_generated_clients_expect() {
    let document = v2(&served(), "v1");
    for (path, method, id) in [
        ("/api/v1/configmaps", "get", "listCoreV1ConfigMapForAllNamespaces"),
        ("/api/v1/namespaces/{namespace}/configmaps", "delete", "deleteCoreV1CollectionNamespacedConfigMap"),
        ("/api/v1/nodes/{name}/status", "patch", "patchCoreV1NodeStatus"),
        ("/apis/rbac.authorization.k8s.io/v1/clusterroles/{name}", "get", "readRbacAuthorizationV1ClusterRole"),
    ] {
        assert_eq!(document["paths"][path][method]["operationId"], id);
    }
}

fn collect_references<'a>(value: &'a Value, found: &mut BTreeSet<&'a str>) {
    match value {
        Value::Object(map) => {
            found.extend(map.get("$ref").and_then(Value::as_str));
            map.values().for_each(|inner| collect_references(inner, found));
        }
        Value::Array(list) => list.iter().for_each(|inner| collect_references(inner, found)),
        _ => {}
    }
}

/// Returns all kinds that have a schema, including those that are not served yet.
fn everything() -> Vec<Resource<'static>> {
    let verbs = &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];
    let resource = |(group, version, kind)| Resource {
        group,
        version,
        kind,
        plural: kind,
        namespaced: true,
        verbs,
        subresources: Vec::new(),
        custom: None,
    };
    api::type_info::types().iter().filter_map(|ty| ty.kind).map(resource).collect()
}

#[test]
fn every_reference_resolves() {
    for document in [v3(&everything(), "v1"), v2(&everything(), "v1"), v2(&served(), "v1")] {
        let mut found = BTreeSet::new();
        collect_references(&document, &mut found);
        assert!(found.len() > 20);
        for reference in found {
            assert!(document.pointer(reference.trim_start_matches('#')).is_some(), "{reference}");
        }
    }
}

/// Validation would reject a field that is in k8s-openapi's schema but not in the built-in type table. The reverse is
/// checked too.
#[test]
fn type_table_and_schemas_agree_on_fields() {
    let document = v3(&everything(), "v1");
    let schemas = document["components"]["schemas"].as_object().expect("an object");

    let mut compared = 0;
    for (name, schema) in schemas.iter().filter(|(name, _)| !name.ends_with("List")) {
        let Some(ty) = api::type_info::ty(name) else { continue };
        let known: BTreeSet<&str> = ty.fields.iter().map(|field| field.name).collect();
        let documented: BTreeSet<&str> =
            schema["properties"].as_object().into_iter().flatten().map(|(key, _)| key.as_str()).collect();
        assert_eq!(known, documented, "{name}");
        compared += 1;
    }
    assert!(compared > 400, "{compared}");
}

#[test]
fn documents_are_reproducible_and_the_index_names_them() {
    let render = || serde_json::to_string(&v3(&group("", "v1"), "v1")).expect("JSON");
    assert_eq!(render(), render());

    let index = index([(path("", "v1"), "ABC".to_owned()), (path("apps", "v1"), "DEF".to_owned())]);
    assert_eq!(index["paths"]["api/v1"]["serverRelativeURL"], "/openapi/v3/api/v1?hash=ABC");
    assert_eq!(index["paths"]["apis/apps/v1"]["serverRelativeURL"], "/openapi/v3/apis/apps/v1?hash=DEF");
}

#[test]
fn custom_kinds_have_common_fields() {
    let definitions = |schema: Value| {
        let names = json!({ "kind": "Note", "listKind": "NoteList", "plural": "notes", "singular": "note" });
        let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } });
        let kinds = api::custom::kinds(&json!({
            "spec": { "group": "example.com", "scope": "Cluster", "names": names, "versions": [version] },
            "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] },
        }));
        let resources = [Resource::from(&kinds[0])];
        let two = v2(&resources, "v1");
        let three = v3(&resources, "v1");
        [&two["definitions"], &three["components"]["schemas"]].map(|all| all["com.example.v1.Note"].clone())
    };

    for schema in definitions(json!({ "type": "object", "properties": { "text": { "type": "string" } } })) {
        let about = |field: &str| schema["properties"][field]["description"].as_str().unwrap_or_default();
        assert!(about("apiVersion").starts_with("APIVersion defines"), "{schema}");
        assert!(about("metadata").starts_with("Standard object's metadata"), "{schema}");
        assert_eq!(schema["properties"]["text"], json!({ "type": "string" }));
    }

    let [mut two, three] = definitions(json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true }));
    two.as_object_mut().unwrap().remove("x-kubernetes-group-version-kind");
    assert_eq!(two, json!({ "type": "object" }));
    assert!(three["properties"]["metadata"]["allOf"].is_array(), "{three}");
}
