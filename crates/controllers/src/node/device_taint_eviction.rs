//! Evicts pods whose devices have NoExecute taints that their claims do not tolerate, or no longer tolerate.
//! Spec:
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#device-taints-and-tolerations>.
//!
//! A taint comes from the device's ResourceSlice or from a DeviceTaintRule.

use api::kinds::device_taint_rule::{DEVICE_TAINT_RULE, EFFECT_INDEX, selects};
use api::kinds::resource_claim::{POOL_INDEX, RESOURCE_CLAIM, pool_of};
use api::kinds::resource_slice::RESOURCE_SLICE;
use api::meta;
use api_views::{
    DeviceRequestAllocationResult, DeviceTaint, DeviceTaintRule, Pod, ResourceClaim, ResourceClaimConsumerReference,
    ResourceSlice, Taint, Toleration,
};
use jiff::{SignedDuration, Timestamp};

use crate::resource_ext::ResourceExt;
use crate::taint_eviction::{Evictor, evict};
use crate::{Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod rule_status;

pub use rule_status::RULE_STATUS;

/// The device taint eviction controller.
pub const CONTROLLER: Controller = Controller {
    name: "device-taint-eviction-controller",
    account: "device-taint-eviction-controller",
    watches: &[
        Watch { kinds: Kinds::One(&RESOURCE_CLAIM), keys: change::itself },
        Watch { kinds: Kinds::One(&RESOURCE_SLICE), keys: of_slices },
        Watch { kinds: Kinds::One(&DEVICE_TAINT_RULE), keys: of_rules },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const MANAGER: Evictor = Evictor {
    event: "DeviceTaintManagerEviction",
    component: "device-taint-eviction",
    reason: "DeletionByDeviceTaintManager",
    message: "Device Taint manager: deleting due to NoExecute taint",
};

const NO_EXECUTE: &str = "NoExecute";

fn evicts(taint: &&DeviceTaint) -> bool {
    taint.effect() == NO_EXECUTE
}

fn allocated_devices(claim: &ResourceClaim) -> &[DeviceRequestAllocationResult] {
    claim.status().allocation().devices().results()
}

fn selects_any(rule: &DeviceTaintRule, claim: &ResourceClaim) -> bool {
    allocated_devices(claim).iter().any(|device| selects(rule, device.into()))
}

/// Enqueues the claims with a device that a new or changed NoExecute rule selects.
fn of_rules(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(rule) = change.after_as::<DeviceTaintRule>().filter(|rule| evicts(&rule.spec().taint())) else { return };
    if change.before_as::<DeviceTaintRule>().is_some_and(|before| before.spec() == rule.spec()) {
        return;
    }

    // A rule has no namespace, so this lists the claims of all namespaces.
    let claims = change.list::<ResourceClaim>();
    let tainted = claims.iter().filter(|claim| selects_any(&rule, claim));
    keys.extend(tainted.map(|claim| Key::new(claim.namespace(), claim.name())));
}

/// Enqueues the claims with devices in the slice's pool, if a device in the slice has a NoExecute taint.
fn of_slices(change: &dyn Change, keys: &mut Vec<Key>) {
    let Some(slice) = change.after_as::<ResourceSlice>() else { return };
    let devices = slice.spec().devices();
    if !devices.iter().any(|device| device.taints().iter().any(|taint| evicts(&taint))) {
        return;
    }

    let pool = format!("{}/{}", slice.spec().driver(), slice.spec().pool().name());
    let claims = change.indexed::<ResourceClaim>(POOL_INDEX, &pool);
    keys.extend(claims.iter().map(|claim| Key::new(claim.namespace(), claim.name())));
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let Some(claim) = view.resource_claims().get(&key.namespace, &key.name) else { return plan };
    let consumers = claim.status().reserved_for();
    if consumers.is_empty() {
        return plan;
    }

    let rules: Vec<_> = view.device_taint_rules().by_index(EFFECT_INDEX, NO_EXECUTE).collect();
    let until = allocated_devices(&claim).iter().filter_map(|device| eviction_time(view, device, &rules, now)).min();
    match until {
        Some(at) if at <= now => {
            let pods = consumers.iter().filter_map(|consumer| pod_of(view, &key.namespace, consumer));
            let pods = pods.filter(|pod| !pod.is_being_deleted());
            plan.actions = pods.flat_map(|pod| evict(&pod, now, &MANAGER)).collect();
        }
        until => plan.wake_at = until,
    }
    plan
}

/// Returns the pod that a consumer refers to. A reservation can outlive its pod, and another pod can have the name.
fn pod_of(view: &dyn View, namespace: &str, consumer: &ResourceClaimConsumerReference) -> Option<Pod> {
    if !consumer.api_group().is_empty() || consumer.resource() != "pods" {
        return None;
    }

    view.pods().get(namespace, consumer.name()).filter(|pod| pod.uid() == consumer.uid())
}

/// Returns when the claim stops tolerating the allocated device's taints.
fn eviction_time(
    view: &dyn View,
    allocated: &DeviceRequestAllocationResult,
    rules: &[DeviceTaintRule],
    now: Timestamp,
) -> Option<Timestamp> {
    let slices: Vec<_> = view.resource_slices().by_index(POOL_INDEX, &pool_of(allocated.as_value())).collect();
    let generation = |slice: &ResourceSlice| slice.spec().pool().generation();
    let newest = slices.iter().map(generation).max();
    let current = slices.iter().filter(|slice| Some(generation(slice)) == newest);
    let device = current.flat_map(|slice| slice.spec().devices()).find(|device| device.name() == allocated.device());

    // A rule applies even if the driver no longer publishes the device.
    let published = device.into_iter().flat_map(|device| device.taints());
    let added = rules.iter().filter(|rule| selects(rule, allocated.into())).map(|rule| rule.spec().taint());
    published.chain(added).filter(evicts).filter_map(|taint| tolerated_until(view, allocated, taint, now)).min()
}

/// Returns when the claim stops tolerating one taint, or `None` if it never does.
fn tolerated_until(
    view: &dyn View,
    allocated: &DeviceRequestAllocationResult,
    taint: &DeviceTaint,
    now: Timestamp,
) -> Option<Timestamp> {
    // The taints and tolerations of devices have the same fields as those of nodes and pods.
    let taint = Taint::of(taint.as_value());
    let tolerations = allocated.tolerations().iter().map(|toleration| Toleration::of(toleration.as_value()));
    let matching = tolerations.filter(|toleration| toleration.tolerates(taint.into()));

    // Upstream's rule differs from the one for nodes: any unlimited toleration wins, and otherwise the shortest.
    let limits: Vec<i64> = matching.map(Toleration::toleration_seconds_opt).collect::<Option<_>>()?;
    let Some(seconds) = limits.into_iter().min() else { return Some(Timestamp::MIN) };

    // The API sets `timeAdded` on every device taint.
    let added = meta::parse_time(taint.time_added()).map_or(now, |at| view.rebase(at));
    Some(added.checked_add(SignedDuration::from_secs(seconds.max(0))).unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use api::kinds::pod::POD;
    use api_json::{Value, json};

    use super::*;
    use crate::world::World;

    fn slice(effect: &str) -> Value {
        let taint = json!({ "key": "k", "effect": effect, "timeAdded": "1970-01-01T00:00:00Z" });
        let devices = json!([{ "name": "0" }, { "name": "1", "taints": [taint] }]);
        json!({ "spec": { "driver": "d", "pool": { "name": "p", "generation": 1 }, "devices": devices } })
    }

    /// Returns a world with the pod `a`, whose UID is `u-a`, and a claim on the tainted device.
    fn world(effect: &str, tolerations: Value, consumer: Value) -> World {
        let result = json!({ "driver": "d", "pool": "p", "device": "1", "tolerations": tolerations });
        let allocation = json!({ "devices": { "results": [result] } });
        let claim = json!({ "status": { "allocation": allocation, "reservedFor": [consumer] } });

        World::default().with(&RESOURCE_SLICE, "", "s", slice(effect)).with(&RESOURCE_CLAIM, "n", "c", claim).with(
            &POD,
            "n",
            "a",
            json!({}),
        )
    }

    fn check(effect: &str, tolerations: Value, evicted: bool, wake: Option<i64>) {
        let world = world(effect, tolerations, json!({ "resource": "pods", "name": "a", "uid": "u-a" }));

        let plan = world.plan(&CONTROLLER, &Key::new("n", "c"));
        let wake = wake.map(|at| Timestamp::from_second(at).unwrap());
        assert_eq!((plan.actions.len(), plan.wake_at), (if evicted { 2 } else { 0 }, wake));

        let woken = world.enqueued(&CONTROLLER, &RESOURCE_SLICE, "", "s", None, Some(slice(effect)));
        assert_eq!(woken.len(), usize::from(effect == "NoExecute"));
    }

    #[test]
    fn evicts_when_toleration_expires() {
        let exists = |seconds: Value| json!([{ "key": "k", "operator": "Exists", "tolerationSeconds": seconds }]);
        check("NoSchedule", json!([]), false, None);
        check("NoExecute", json!([]), true, None);
        check("NoExecute", exists(Value::Null), false, None);
        check("NoExecute", exists(json!(5)), false, Some(5));
    }

    #[test]
    fn rule_evicts_from_the_devices_that_it_selects() {
        let tolerate =
            |seconds: Option<i64>| json!([{ "key": "r", "operator": "Exists", "tolerationSeconds": seconds }]);
        // The effect, the selector, the claim's tolerations, and when the pod is evicted.
        let cases = [
            ("NoExecute", json!({}), json!([]), Some(0)),
            ("NoExecute", json!({ "driver": "d", "pool": "p", "device": "1" }), json!([]), Some(0)),
            ("NoExecute", json!({ "device": "0" }), json!([]), None),
            ("NoExecute", Value::Null, json!([]), None),
            ("NoExecute", json!({}), tolerate(None), None),
            ("NoExecute", json!({}), tolerate(Some(5)), Some(7)),
            ("NoSchedule", json!({}), json!([]), None),
            ("None", json!({}), json!([]), None),
        ];

        for (effect, selector, tolerations, expected) in cases {
            let taint = json!({ "key": "r", "effect": effect, "timeAdded": "1970-01-01T00:00:02Z" });
            let rule = json!({ "spec": { "deviceSelector": selector, "taint": taint } });
            let world = world("None", tolerations, json!({ "resource": "pods", "name": "a", "uid": "u-a" }));
            let world = world.with(&DEVICE_TAINT_RULE, "", "r", rule.clone());
            let evicted_at = |world: &World| {
                let plan = world.plan(&CONTROLLER, &Key::new("n", "c"));
                if plan.actions.is_empty() { plan.wake_at.map(Timestamp::as_second) } else { Some(0) }
            };

            let woken = |before| world.enqueued(&CONTROLLER, &DEVICE_TAINT_RULE, "", "r", before, Some(rule.clone()));
            assert!(expected.is_none() || woken(None) == [Key::new("n", "c")], "{rule}");
            assert_eq!(woken(Some(rule.clone())), [], "{rule}");

            assert_eq!(evicted_at(&world), expected, "{rule}");
            let world = world.without(&RESOURCE_SLICE, "", "s");
            assert_eq!(evicted_at(&world), expected, "without the slice: {rule}");
            assert_eq!(evicted_at(&world.without(&DEVICE_TAINT_RULE, "", "r")), None, "after deleting {rule}");
        }
    }

    #[test]
    fn spares_a_pod_that_only_has_the_consumers_name() {
        let consumers = [
            json!({ "resource": "pods", "name": "a", "uid": "u-earlier" }),
            json!({ "resource": "services", "name": "a", "uid": "u-a" }),
            json!({ "apiGroup": "example.com", "resource": "pods", "name": "a", "uid": "u-a" }),
        ];

        for consumer in consumers {
            let plan = world("NoExecute", json!([]), consumer.clone()).plan(&CONTROLLER, &Key::new("n", "c"));
            assert!(plan.actions.is_empty(), "{consumer}");
        }
    }

    #[test]
    fn unlimited_toleration_wins_and_otherwise_the_shortest() {
        let exists = |seconds: Option<i64>| json!({ "key": "k", "operator": "Exists", "tolerationSeconds": seconds });

        check("NoExecute", json!([exists(Some(5)), exists(None)]), false, None);
        check("NoExecute", json!([exists(Some(9)), exists(Some(5))]), false, Some(5));
    }
}
