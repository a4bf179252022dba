//! ResourceClaim and ResourceClaimTemplate: requests for devices in dynamic resource allocation (DRA).
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::read::{carry_over, items, owner_uids, text};
use super::{BuiltIn, Column, Ctx, Hooks, Index, Kind, OWNER_INDEX, Storage, Subresource, writable};
use crate::field::{Errors, Path};
use crate::meta;

mod spec;
mod status;

use spec::spec;

/// ResourceClaim of resource.k8s.io/v1.
pub static RESOURCE_CLAIM: Kind = Kind::built_in(&BuiltIn {
    group: "resource.k8s.io",
    kind: "ResourceClaim",
    list_kind: "ResourceClaimList",
    plural: "resourceclaims",
    singular: "resourceclaim",
    namespaced: true,
    subresources: &[Subresource {
        complete: status::drop_devices,
        ..Subresource::status("ResourceClaim", "io.k8s.api.resource.v1.ResourceClaim", writable::STATUS)
    }],
    type_name: "io.k8s.api.resource.v1.ResourceClaim",
    storage: Some(Storage { prefix: "resource.k8s.io/resourceclaims", other: None }),
    indexes: &[
        Index { name: OWNER_INDEX, values: owner_uids },
        Index {
            name: POOL_INDEX,
            values: |claim| items(claim, "/status/allocation/devices/results").iter().map(pool_of).collect(),
        },
    ],
    columns: &[
        NAME,
        Column::text("State", "The allocation state of the claim.", 0, |claim, _| state(claim).into()),
        AGE,
    ],
    hooks: Hooks {
        default: |claim| default(claim.get_mut("spec")),
        prepare_create: |claim, _: &Ctx| claim["status"] = json!({}),
        prepare_update: |new, old| carry_over(new, old, "status"),
        validate: |claim, errors| spec(&claim["spec"], &Path::new("spec"), errors),
        validate_ratcheted: status::validate_ratcheted,
        validate_update: keep_spec,
        validate_subresource: Some(|_, new, old, errors| status::validate(new, old, errors)),
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// ResourceClaimTemplate of resource.k8s.io/v1.
pub static RESOURCE_CLAIM_TEMPLATE: Kind = Kind::built_in(&BuiltIn {
    group: "resource.k8s.io",
    kind: "ResourceClaimTemplate",
    list_kind: "ResourceClaimTemplateList",
    plural: "resourceclaimtemplates",
    singular: "resourceclaimtemplate",
    namespaced: true,
    type_name: "io.k8s.api.resource.v1.ResourceClaimTemplate",
    storage: Some(Storage { prefix: "resource.k8s.io/resourceclaimtemplates", other: None }),
    hooks: Hooks {
        default: |template| default(template.pointer_mut("/spec/spec")),
        validate: |template, errors| {
            let outer = Path::new("spec");
            spec(&template["spec"]["spec"], &outer.child("spec"), errors);
        },
        validate_ratcheted: |template, errors| {
            let outer = Path::new("spec");
            let fields = super::read::entries(template, "/spec/metadata").map(|(field, _)| field);
            for field in fields.filter(|field| !["labels", "annotations"].contains(field)) {
                errors.forbidden(&outer.child("metadata").child(field), "cannot be set");
            }
        },
        validate_update: keep_spec,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// The finalizer that protects an allocated claim from deletion.
pub const FINALIZER: &str = "resource.kubernetes.io/delete-protection";

/// The index of claims and slices by device pool, as `<driver>/<pool>`.
pub const POOL_INDEX: &str = "pool";

/// Returns the [`POOL_INDEX`] key of an allocation result.
#[must_use]
pub fn pool_of(given: &Value) -> String {
    format!("{}/{}", text(given, "/driver"), text(given, "/pool"))
}

/// The annotation on a generated claim that holds its name in the pod's `resourceClaims`.
pub const POD_CLAIM_NAME: &str = "resource.kubernetes.io/pod-claim-name";

/// Resolves an entry of a pod's `spec.resourceClaims` to the name of the referenced or generated ResourceClaim.
#[must_use]
pub fn claim_of_pod<'a>(pod: &'a Value, pod_claim: &'a Value) -> Option<&'a str> {
    let name = |of: &'a Value| of.get("resourceClaimName").and_then(Value::as_str);
    let generated = || items(pod, "/status/resourceClaimStatuses").iter().find(|one| one["name"] == pod_claim["name"]);
    name(pod_claim).or_else(|| name(generated()?))
}

/// Returns [`claim_of_pod`] for all of a pod's `resourceClaims`, in one pass.
pub fn claims_of_pod<'a>(pod: &'a Value) -> impl Iterator<Item = &'a str> {
    let name = |of: &'a Value| of.get("resourceClaimName").and_then(Value::as_str);
    let generated = super::read::indexed(items(pod, "/status/resourceClaimStatuses"), "/name");
    let pod_claims = items(pod, "/spec/resourceClaims").iter();
    pod_claims.filter_map(move |entry| name(entry).or_else(|| name(generated.get(text(entry, "/name")).copied()?)))
}

/// Rejects any change to the spec, apart from differences in how earlier releases stored it.
fn keep_spec(new: &Value, old: &Value, errors: &mut Errors) {
    let [after, before] = [new, old].map(|object| {
        let mut spec = object["spec"].clone();
        remove_zero_counts(&mut spec);
        // Earlier releases did not fill in `devices`.
        let claim_spec = if spec.get("spec").is_some() { &mut spec["spec"] } else { &mut spec };
        super::read::child(claim_spec, "devices");
        spec
    });

    if after != before {
        errors.invalid(&Path::new("spec"), new["spec"].clone(), "field is immutable");
    }
}

/// `count: 0` equals an absent `count`. Earlier releases stored the zero if the client used protobuf.
fn remove_zero_counts(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_zero_counts),
        Value::Object(fields) => {
            if fields.contains_key("deviceClassName") && fields.get("count").is_some_and(|count| count == 0) {
                fields.remove("count");
            }
            fields.values_mut().for_each(remove_zero_counts);
        }
        _ => {}
    }
}

/// Formats the State cell as kubectl does: `pending`, `allocated`, `reserved` and `deleted`.
fn state(claim: &Value) -> String {
    let mut states = Vec::new();
    if meta::is_being_deleted(claim) {
        states.push("deleted");
    }

    match claim.pointer("/status/allocation") {
        Some(_) if items(claim, "/status/reservedFor").is_empty() => states.push("allocated"),
        Some(_) => states.extend(["allocated", "reserved"]),
        None if states.is_empty() => states.push("pending"),
        None => {}
    }

    states.join(",")
}

fn default(spec: Option<&mut Value>) {
    let requests = spec.and_then(|spec| spec.pointer_mut("/devices/requests")?.as_array_mut());
    for request in requests.into_iter().flatten() {
        if let Some(exactly) = request.get_mut("exactly") {
            default_count(exactly);
        }
        let alternatives = request.get_mut("firstAvailable").and_then(Value::as_array_mut);
        alternatives.into_iter().flatten().for_each(default_count);
    }
}

fn default_count(request: &mut Value) {
    let Some(fields) = request.as_object_mut() else { return };
    let mode = fields.entry("allocationMode").or_insert_with(|| "ExactCount".into());
    if mode == "ExactCount" {
        fields.entry("count").or_insert_with(|| 1.into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_devices_of_a_class() {
        let check = |request: Value, expect: &[&str]| {
            let mut claim = json!({ "spec": { "devices": { "requests": [request] } } });
            (RESOURCE_CLAIM.hooks().default)(&mut claim);
            let mut errors = Errors::new();
            (RESOURCE_CLAIM.hooks().validate)(&claim, &mut errors);
            let messages: Vec<String> = errors.0.iter().map(|error| error.field.clone()).collect();
            assert_eq!(messages, expect, "{claim}");
        };

        let rule = |text: &str| json!([{ "cel": { "expression": text } }]);
        let of = |rule: Value| json!({ "name": "a", "exactly": { "deviceClassName": "gpu", "selectors": rule } });
        check(of(rule("device.driver == 'x'")), &[]);
        check(of(rule("device.")), &["spec.devices.requests[0].exactly.selectors[0].cel.expression"]);
        check(of(rule("device.unknown")), &["spec.devices.requests[0].exactly.selectors[0].cel.expression"]);
        check(
            of(rule("'a' in device.attributes['x.com'] && device.capacity['x.com'].b.isGreaterThan(quantity('1'))")),
            &[],
        );
        check(json!({ "name": "a" }), &["spec.devices.requests[0]"]);

        let exactly = |change: Value| {
            let mut all = json!({ "deviceClassName": "gpu" });
            all.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            json!({ "name": "a", "exactly": all })
        };
        check(exactly(json!({ "allocationMode": "All", "count": 1 })), &["spec.devices.requests[0].exactly.count"]);
        check(exactly(json!({ "allocationMode": "Some" })), &["spec.devices.requests[0].exactly.allocationMode"]);

        let tolerations = json!([{ "operator": "Exists", "value": "x" }, { "operator": "Equal", "effect": "No" }]);
        let list = "spec.devices.requests[0].exactly.tolerations";
        let wrong = [format!("{list}[0].value"), format!("{list}[1].effect")];
        check(exactly(json!({ "tolerations": tolerations })), &wrong.each_ref().map(String::as_str));

        let capacity = json!({ "requests": { "a/b/c": "1" } });
        check(exactly(json!({ "capacity": capacity })), &["spec.devices.requests[0].exactly.capacity.requests"]);
    }

    #[test]
    fn a_stored_count_of_zero_equals_an_absent_count() {
        let claim = |exactly: Value| json!({ "spec": { "devices": { "requests": [{ "exactly": exactly }] } } });
        let stored = claim(json!({ "deviceClassName": "gpu", "count": 0 }));
        for (exactly, is_allowed) in
            [(json!({ "deviceClassName": "gpu" }), true), (json!({ "deviceClassName": "gpu", "count": 1 }), false)]
        {
            let mut errors = Errors::new();
            keep_spec(&claim(exactly), &stored, &mut errors);
            assert_eq!(errors.is_empty(), is_allowed);
        }
    }

    #[test]
    fn table_shows_claim_state() {
        let check = |status: Value, expect: &str| assert_eq!(state(&json!({ "status": status })), expect);
        check(json!({}), "pending");
        check(json!({ "allocation": {} }), "allocated");
        check(json!({ "allocation": {}, "reservedFor": [{ "name": "p" }] }), "allocated,reserved");
    }

    #[test]
    fn allocation_is_immutable_until_released() {
        let spec = || json!({ "devices": { "requests": [{ "name": "a", "exactly": { "deviceClassName": "gpu" } }] } });
        let claim = |status: Value| json!({ "spec": spec(), "status": status });
        let given = |device: &str| json!({ "devices": { "results": [{ "request": "a", "driver": "d", "pool": "p", "device": device }] } });
        let check = |new: Value, old: Value, expect: &[&str]| {
            let mut errors = Errors::new();
            status::validate(&claim(new), &claim(old), &mut errors);
            let messages: Vec<String> = errors.0.iter().map(|error| error.field.clone()).collect();
            assert_eq!(messages, expect);
        };

        let pod = json!([{ "resource": "pods", "name": "p", "uid": "u" }]);
        check(json!({ "allocation": given("x"), "reservedFor": pod }), json!({}), &[]);
        check(json!({ "allocation": given("y") }), json!({ "allocation": given("x") }), &["status.allocation"]);
        check(json!({}), json!({ "allocation": given("x") }), &[]);
        check(json!({ "reservedFor": pod }), json!({}), &["status.reservedFor"]);
        check(json!({ "allocation": given("no_name") }), json!({}), &["status.allocation.devices.results[0].device"]);

        let devices = json!([{ "driver": "d", "pool": "p", "device": "x" }]);
        check(json!({ "allocation": given("x"), "devices": devices }), json!({ "allocation": given("x") }), &[]);
        check(json!({ "devices": devices }), json!({}), &["status.devices[0]"]);

        let mut freed = claim(json!({ "devices": devices }));
        status::drop_devices(&mut freed, &claim(json!({ "allocation": given("x"), "devices": devices })));
        assert_eq!(freed["status"], json!({}));
    }
}
