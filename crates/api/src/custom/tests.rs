//! Tests of compiling CRDs into kinds, and of how those kinds process objects.

use api_json::json;

use super::*;
use crate::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;

/// Builds an established CRD with one version that has this schema.
fn definition(schema: &Value) -> Value {
    let names = json!({
        "plural": "crontabs", "singular": "crontab", "kind": "CronTab", "listKind": "CronTabList", "shortNames": ["ct"],
    });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": { "name": "crontabs.stable.example.com" },
        "spec": {
            "group": "stable.example.com", "scope": "Namespaced", "names": names,
            "versions": [{
                "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema },
                "subresources": { "status": {}, "scale": {
                    "specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.labels",
                } },
                "additionalPrinterColumns": [{ "name": "Spec", "type": "string", "jsonPath": ".spec.cronSpec" }],
            }],
        },
        "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] },
    })
}

fn crontab() -> Value {
    json!({
        "type": "object",
        "properties": { "spec": {
            "type": "object", "required": ["cronSpec"],
            "properties": {
                "cronSpec": { "type": "string", "pattern": "^\\S+ \\S+$" },
                "size": { "type": "integer", "minimum": 1, "maximum": 10, "default": 1 },
                "mode": { "type": "string", "enum": ["fast", "slow"] },
                "port": { "x-kubernetes-int-or-string": true },
                "free": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
                "none": { "type": "string", "nullable": true },
                "labels": { "type": "object", "additionalProperties": { "type": "string" } },
                "hosts": {
                    "type": "array", "maxItems": 2, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
                    "items": { "type": "object", "required": ["name"], "properties": { "name": { "type": "string" } } },
                },
            },
        } },
    })
}

fn kind() -> Kind {
    kinds(&definition(&crontab())).remove(0)
}

#[test]
fn compiles_version_into_kind() {
    let kind = kind();
    assert_eq!(
        (kind.group(), kind.version(), kind.kind(), kind.plural()),
        ("stable.example.com", "v1", "CronTab", "crontabs")
    );
    assert_eq!(kind.subresources().iter().map(|part| part.name).collect::<Vec<_>>(), ["status", "scale"]);
    assert!(kind.is(&self::kind()), "the same content is the same kind");

    let mut pending = definition(&crontab());
    pending["status"]["conditions"] = json!([]);
    assert!(kinds(&pending).is_empty());

    assert_eq!(kind.schema().unwrap().child("spec").child("hosts").keys(), ["name"]);
}

#[test]
fn a_changed_definition_is_another_kind_and_no_cache_key_repeats() {
    let mut changed = definition(&crontab());
    changed["metadata"]["generation"] = 2.into();
    assert!(!kinds(&changed)[0].is(&kind()));

    // The first kind is freed before the second is compiled, so both may have the same address.
    let first = kind().cache_key();
    assert_ne!(first, kind().cache_key());
}

#[test]
fn merge_behavior_follows_the_schema() {
    use crate::schema::Structure::{Fields, Keyed, Leaf, Set};

    let text = json!({ "type": "string" });
    let object = json!({ "type": "object", "properties": { "name": { "type": "string", "default": "a" } } });
    let set = json!({ "type": "array", "items": text, "x-kubernetes-list-type": "set" });
    let properties = json!({
        "text": text,
        "object": object,
        "atomic": { "type": "object", "additionalProperties": text, "x-kubernetes-map-type": "atomic" },
        "list": { "type": "array", "items": text },
        "set": set,
        "keyed": { "type": "array", "items": object, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"] },
        "sets": { "type": "object", "additionalProperties": set },
        "free": { "type": "object", "x-kubernetes-preserve-unknown-fields": true },
    });
    let kind = kinds(&definition(&json!({ "type": "object", "properties": properties }))).remove(0);
    let root = kind.schema().unwrap();

    for (path, structure, is_untyped) in [
        ("text", Leaf, false),
        ("object", Fields, false),
        ("object.unknown", Fields, true),
        ("atomic", Leaf, false),
        ("list", Leaf, false),
        ("set", Set, false),
        ("keyed", Keyed, false),
        ("sets", Fields, false),
        ("sets.any", Leaf, false),
        ("free", Fields, true),
        ("free.any", Fields, true),
        ("apiVersion", Leaf, false),
        ("metadata.finalizers", Set, false),
    ] {
        let at = path.split('.').fold(root, Cursor::child);
        assert_eq!((at.structure(), at.is_untyped()), (structure, is_untyped), "{path}");
    }

    assert!(root.declares("metadata") && root.child("object").declares("name") && !root.child("sets").declares("any"));
    assert_eq!(root.child("keyed").key_default("name"), Some("a".into()));
}

#[test]
fn prunes_unknown_fields_and_applies_defaults() {
    let check = |spec: Value, expect: Value, unknown: &[&str]| {
        let mut object = json!({ "metadata": { "name": "a" }, "spec": spec });
        let complaints = kind().conform(&mut object).unwrap();
        kind().default(&mut object);
        let messages: Vec<String> = unknown.iter().map(|path| format!("unknown field \"{path}\"")).collect();
        assert_eq!((&object["spec"], complaints), (&expect, messages));
    };

    check(json!({}), json!({ "size": 1 }), &[]);
    check(json!({ "size": 3, "other": 1 }), json!({ "size": 3 }), &["spec.other"]);
    check(json!({ "size": null, "none": null, "mode": null }), json!({ "size": 1, "none": null }), &[]);
    check(json!({ "size": 2, "free": { "a": [1] } }), json!({ "size": 2, "free": { "a": [1] } }), &[]);
    check(json!({ "size": 2, "labels": { "a": "b" } }), json!({ "size": 2, "labels": { "a": "b" } }), &[]);
    check(
        json!({ "size": 2, "hosts": [{ "name": "a", "x": 1 }] }),
        json!({ "size": 2, "hosts": [{ "name": "a" }] }),
        &["spec.hosts[0].x"],
    );
}

#[test]
fn rejects_invalid_values_with_upstream_messages() {
    let check = |spec: Value, expect: &[&str]| {
        let mut errors = Errors::new();
        kind().validate(&json!({ "spec": spec }), None, &mut errors);
        let messages: Vec<String> = errors.0.iter().map(|error| format!("{}: {}", error.field, error.body())).collect();
        assert_eq!(messages, expect);
    };

    check(json!({ "cronSpec": "* *", "port": "http" }), &[]);
    check(json!({}), &["spec.cronSpec: Required value"]);
    check(
        json!({ "cronSpec": "*" }),
        &[r#"spec.cronSpec: Invalid value: "*": spec.cronSpec in body should match '^\S+ \S+$'"#],
    );
    check(
        json!({ "cronSpec": "* *", "size": 11 }),
        &["spec.size: Invalid value: 11: spec.size in body should be less than or equal to 10"],
    );
    check(
        json!({ "cronSpec": "* *", "size": "x" }),
        &[
            r#"spec.size: Invalid value: "string": spec.size in body must be of type integer: "string""#,
            r#".spec.size: Invalid value: "x": should be a non-negative integer"#,
        ],
    );
    check(
        json!({ "cronSpec": "* *", "mode": "x" }),
        &[r#"spec.mode: Unsupported value: "x": supported values: "fast", "slow""#],
    );
    check(
        json!({ "cronSpec": "* *", "hosts": [{ "name": "a" }, {}, { "name": "b" }] }),
        &["spec.hosts: Too many: 3: must have at most 2 items", "spec.hosts[1].name: Required value"],
    );
    check(
        json!({ "cronSpec": "* *", "hosts": [{ "name": "a" }, { "name": "a" }] }),
        &[r#"spec.hosts[1]: Duplicate value: {"name":"a"}"#],
    );
}

#[test]
fn table_shows_printer_columns() {
    let object = json!({ "metadata": { "name": "a" }, "spec": { "cronSpec": "* *" } });
    assert_eq!(kind().cells(&object, jiff::Timestamp::UNIX_EPOCH), [json!("a"), json!("* *")]);
    assert_eq!(kind().columns().len(), 2);
}

#[test]
fn scale_uses_configured_paths() {
    let mut object = json!({ "spec": { "size": 3 }, "status": { "size": 2, "labels": "a=b" } });
    let view = scale::of(&kind(), &object);
    assert_eq!(
        (&view["spec"], &view["status"]),
        (&json!({ "replicas": 3 }), &json!({ "replicas": 2, "selector": "a=b" }))
    );

    scale::apply(&kind(), &mut object, &json!({ "spec": { "replicas": 5 } }));
    assert_eq!(object["spec"], json!({ "size": 5 }));
}

#[test]
fn rejects_non_structural_schema() {
    let check = |schema: Value, expect: &[&str]| {
        let mut errors = Errors::new();
        CUSTOM_RESOURCE_DEFINITION.validate(&definition(&schema), None, &mut errors);
        let messages: Vec<String> = errors.0.iter().map(|error| format!("{}: {}", error.field, error.body())).collect();
        let at = "spec.validation.openAPIV3Schema";
        assert_eq!(messages, expect.iter().map(|one| format!("{at}.{one}")).collect::<Vec<_>>());
    };

    check(crontab(), &[]);
    check(json!({}), &["type: Required value: must not be empty at the root"]);
    check(json!({ "type": "string" }), &[r#"type: Invalid value: "string": must be object at the root"#]);
    check(
        json!({ "type": "object", "properties": { "a": {} } }),
        &["properties[a].type: Required value: must not be empty for specified object fields"],
    );
    check(
        json!({ "type": "object", "properties": { "a": { "type": "array" } } }),
        &["properties[a].items: Required value: must be specified"],
    );
    check(
        json!({ "type": "object", "properties": { "a": { "type": "object" } }, "anyOf": [{ "properties": { "a": { "type": "object" } } }] }),
        &["anyOf[0].properties[a].type: Forbidden: must be empty to be structural"],
    );
}

#[test]
fn validates_embedded_resources() {
    let resource = json!({ "type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true });
    let schema = json!({ "type": "object", "properties": { "all": { "type": "array", "items": resource } } });
    let kind = kinds(&definition(&schema)).remove(0);

    let cases = [
        (json!({ "apiVersion": "v1", "kind": "Pod" }), vec![]),
        (json!({}), vec!["all[0].apiVersion", "all[0].kind"]),
        (json!({ "apiVersion": "a/b/c", "kind": 1 }), vec!["all[0].apiVersion", "all[0].kind"]),
        (json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": ".." } }), vec!["all[0].metadata.name"]),
    ];
    for (embedded, expected) in cases {
        let object = json!({ "all": [embedded] });
        let fields = |old: Option<&Value>| {
            let mut errors = Errors::new();
            kind.validate(&object, old, &mut errors);
            errors.0.into_iter().map(|error| error.field).collect::<Vec<_>>()
        };
        assert_eq!(fields(None), expected, "{object}");
        assert_eq!(fields(Some(&object)), [""; 0], "a stored object can still be updated");
    }
}
