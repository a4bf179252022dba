//! Property tests for every served kind: apply is idempotent, and protobuf round-trips JSON.
//!
//! Objects are generated from the built-in schemas with fixed seeds. Untyped content such as CRD schemas is not
//! covered.

mod generate;

use api::apply::apply;
use api::kinds::{KINDS, Kind};
use api::managed::{Scope, Writer};
use api::protobuf;
use api::type_info::{self, Type};
use api_json::{Value, json};
use generate::Random;

/// The number of objects generated per kind.
const SEEDS: u64 = 12;

/// The number of applies to one object.
const STEPS: usize = 6;

const MANAGERS: [&str; 3] = ["a", "b", "c"];

fn ty(kind: &Kind) -> &'static Type {
    type_info::ty(kind.type_name()).expect("every kind has a type")
}

/// Generates an object of this kind. `include` selects the fields that may be set.
fn random_object(kind: &Kind, random: &mut Random, include: fn(&type_info::Field) -> bool) -> Value {
    let mut object = generate::object(ty(kind), random, include);
    object["apiVersion"] = kind.api_version().into();
    object["kind"] = kind.kind().into();
    object
}

#[test]
fn protobuf_round_trips_json() {
    for ty in type_info::types() {
        let Some((group, version, kind)) = ty.kind else { continue };
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };

        for seed in 0..SEEDS {
            let mut object = generate::object(ty, &mut Random::new(seed), |field| field.number.is_some());
            object["apiVersion"] = api_version.as_str().into();
            object["kind"] = kind.into();
            let body = protobuf::encode(&object).unwrap_or_else(|| panic!("{api_version} {kind} is not known"));
            assert_eq!(protobuf::decode(&body), Ok(object), "{api_version} {kind} from seed {seed}");
        }
    }
}

/// Every served kind needs a built-in schema to be encoded in protobuf.
#[test]
fn every_served_kind_encodes_as_protobuf() {
    let check = |group: &str, version: &str, kind: &str| {
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        assert!(
            protobuf::encode(&json!({ "apiVersion": api_version, "kind": kind })).is_some(),
            "{api_version} {kind}"
        );
    };

    for kind in KINDS {
        check(kind.group(), kind.version(), kind.kind());
        for part in kind.subresources().iter().filter(|part| !part.type_name.is_empty()) {
            let (group, version) =
                if part.version.is_empty() { (kind.group(), kind.version()) } else { (part.group, part.version) };
            check(group, version, part.kind);
        }
    }

    for kind in ["Status", "APIVersions", "APIGroup", "APIGroupList", "APIResourceList"] {
        check("", "v1", kind);
    }
}

/// Removes empty objects. As upstream, if a manager gives up all fields of an object but still specifies it as `{}`,
/// the first apply removes it and the second restores it.
fn drop_empty(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.values_mut().for_each(drop_empty);
            fields.retain(|_, value| *value != json!({}));
        }
        Value::Array(items) => items.iter_mut().for_each(drop_empty),
        _ => {}
    }
}

#[test]
fn apply_is_idempotent() {
    for kind in KINDS.iter().filter(|kind| kind.is_stored()) {
        for seed in 0..SEEDS {
            let random = &mut Random::new(seed);
            let mut live: Option<Value> = None;
            for step in 0..STEPS {
                let mut config = random_object(kind, random, |field| field.name != "managedFields");
                drop_empty(&mut config);
                // The manager and the content are random; the name is fixed.
                config["metadata"]["name"] = "x".into();

                let manager = MANAGERS[random.below(MANAGERS.len())];
                let by = |time| Writer {
                    manager,
                    api_version: "v1",
                    subresource: "",
                    time,
                    scope: Scope::Except(&["status"]),
                };
                let what = format!("{} from seed {seed}, step {step}", kind.kind());
                let once = apply(live.as_ref(), &config, ty(kind).into(), &by("2026-01-01T00:00:00Z"), true);
                let once = once.unwrap_or_else(|status| panic!("{what}: {}", status.message));

                for force in [false, true] {
                    let twice = apply(Some(&once), &config, ty(kind).into(), &by("2026-01-01T00:00:01Z"), force);
                    let twice = twice.unwrap_or_else(|status| panic!("{what}: {}", status.message));
                    assert_eq!(twice, once, "{what}");
                }
                live = Some(once);
            }
        }
    }
}
