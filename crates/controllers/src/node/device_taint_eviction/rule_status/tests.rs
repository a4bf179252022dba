//! Tests of the condition that reports a DeviceTaintRule's evictions.

use api::kinds::resource_slice::RESOURCE_SLICE;
use api_json::Value;

use super::*;
use crate::world::World;

fn rule(effect: &str, selector: Value) -> Value {
    let taint = json!({ "key": "k", "effect": effect, "timeAdded": "1970-01-01T00:00:00Z" });
    json!({ "metadata": { "generation": 1 }, "spec": { "deviceSelector": selector, "taint": taint } })
}

fn claim(pod: &str, device: &str, tolerations: Value) -> Value {
    let result = json!({ "driver": "d", "pool": "p", "device": device, "tolerations": tolerations });
    let consumer = json!({ "resource": "pods", "name": pod, "uid": format!("u-{pod}") });
    json!({ "status": { "allocation": { "devices": { "results": [result] } }, "reservedFor": [consumer] } })
}

/// Returns a world with the rule `r` and five devices. Pod `a` has two of them, pod `b` in another namespace tolerates
/// the taint for a minute, and pod `c` tolerates it permanently.
fn world(rule: Value) -> World {
    let slice = |generation: i64, count: usize| {
        let devices: Vec<Value> = (0..count).map(|name| json!({ "name": name.to_string() })).collect();
        json!({ "spec": { "driver": "d", "pool": { "name": "p", "generation": generation }, "devices": devices } })
    };
    let tolerate =
        |seconds: Option<i64>| json!([{ "operator": "Exists", "effect": NO_EXECUTE, "tolerationSeconds": seconds }]);

    World::default()
        .with(&DEVICE_TAINT_RULE, "", "r", rule)
        .with(&RESOURCE_SLICE, "", "outdated", slice(1, 9))
        .with(&RESOURCE_SLICE, "", "current", slice(2, 5))
        .with(&RESOURCE_CLAIM, "n", "a0", claim("a", "0", json!([])))
        .with(&RESOURCE_CLAIM, "n", "a1", claim("a", "1", json!([])))
        .with(&RESOURCE_CLAIM, "m", "b", claim("b", "2", tolerate(Some(60))))
        .with(&RESOURCE_CLAIM, "n", "c", claim("c", "3", tolerate(None)))
        .with(&POD, "n", "a", json!({}))
        .with(&POD, "m", "b", json!({}))
        .with(&POD, "n", "c", json!({}))
}

/// Reconciles the rule, checks that this settles it, and returns its condition as `status reason: message`.
fn report(world: &mut World) -> String {
    let key = Key::new("", "r");
    world.step(&RULE_STATUS, &key);
    assert_eq!(world.planned(&RULE_STATUS, &key), [""; 0]);

    let rule = DeviceTaintRule::from(world.object(&DEVICE_TAINT_RULE, "", "r"));
    let condition = rule.condition(CONDITION).unwrap();
    assert_eq!(condition.observed_generation(), rule.metadata().generation());
    format!("{} {}: {}", condition.status(), condition.reason(), condition.message())
}

fn terminating(reason: &str) -> Value {
    json!({
        "metadata": { "deletionTimestamp": "1970-01-01T00:00:30Z" },
        "spec": { "resourceClaims": [{ "name": "gpu" }] },
        "status": { "conditions": [{ "type": "DisruptionTarget", "status": "True", "reason": reason }] },
    })
}

#[test]
fn describes_each_effect() {
    let preview = |counts: &str| {
        format!(
            "False NoEffect: {counts} if the effect was NoExecute. This information will not be updated again. \
             Recreate the DeviceTaintRule to trigger an update."
        )
    };
    let cases = [
        (
            NO_EXECUTE,
            json!({}),
            "True PodsPendingEviction: 2 pods need to be evicted in 2 different namespaces.".into(),
        ),
        (
            NO_EXECUTE,
            json!({ "device": "0" }),
            "True PodsPendingEviction: 1 pod needs to be evicted in 1 namespace.".into(),
        ),
        (NO_EXECUTE, json!({ "device": "3" }), "False NotStarted: ".into()),
        (NO_EXECUTE, Value::Null, "False NotStarted: ".into()),
        ("NoSchedule", json!({}), "False OtherEffect: Eviction only happens for the NoExecute effect.".into()),
        (
            "None",
            json!({}),
            preview(
                "5 published devices selected. 4 allocated devices selected. \
                 2 pods would be evicted in 2 different namespaces",
            ),
        ),
        (
            "None",
            json!({ "device": "2" }),
            preview("1 published device selected. 1 allocated device selected. 1 pod would be evicted in 1 namespace"),
        ),
        (
            "None",
            json!({ "driver": "other" }),
            preview(
                "0 published devices selected. 0 allocated devices selected. \
                 0 pods would be evicted in 0 different namespaces",
            ),
        ),
    ];

    for (effect, selector, expected) in cases {
        assert_eq!(report(&mut world(rule(effect, selector.clone()))), expected, "{effect} on {selector}");
    }
}

#[test]
fn preview_is_renewed_only_when_the_spec_changes() {
    let mut world = world(rule("None", json!({})));
    let first = report(&mut world);

    let mut world = world.without(&POD, "n", "a");
    assert_eq!(report(&mut world), first);

    world.change(&DEVICE_TAINT_RULE, "", "r", |rule| meta::set_generation(rule, 2));
    assert!(report(&mut world).contains("1 pod would be evicted"));
}

#[test]
fn counts_evicted_pods_after_they_are_gone() {
    // The second pod is evicted too, or is drained before its toleration expires.
    for (reason, total) in [(MANAGER.reason, "2 pods"), ("EvictionByEvictionAPI", "1 pod")] {
        let mut world = world(rule(NO_EXECUTE, json!({})));
        report(&mut world);

        let halfway =
            format!("True PodsPendingEviction: 1 pod needs to be evicted in 1 namespace. 1 pod{EVICTED_SUFFIX}");
        let mut world = world.with(&POD, "n", "a", terminating(MANAGER.reason));
        assert_eq!(report(&mut world), halfway);
        let mut world = world.without(&POD, "n", "a");
        assert_eq!(report(&mut world), halfway);

        let done = format!("False Completed: {total}{EVICTED_SUFFIX}");
        let mut world = world.with(&POD, "m", "b", terminating(reason));
        assert_eq!(report(&mut world), done);
        assert_eq!(report(&mut world.without(&POD, "m", "b")), done);
    }
}

#[test]
fn counts_a_pod_that_was_evicted_before_the_first_report() {
    let mut world = world(rule(NO_EXECUTE, json!({ "device": "0" }))).with(&POD, "n", "a", terminating(MANAGER.reason));
    assert_eq!(report(&mut world), format!("False Completed: 1 pod{EVICTED_SUFFIX}"));
}

#[test]
fn replaces_any_message_that_a_client_wrote() {
    let words = ["", " ", "1", "-1", "18446744073709551615", "99999999999999999999", "é", " pods", EVICTED_SUFFIX];
    for first in words {
        for second in words {
            for third in words {
                let message = format!("{first}{second}{third}");
                let written =
                    json!({ "type": CONDITION, "reason": PENDING, "message": message, "observedGeneration": 1 });
                let mut rule = rule(NO_EXECUTE, json!({}));
                rule["status"] = json!({ "conditions": [written] });

                let mut world = world(rule).with(&POD, "n", "a", terminating(MANAGER.reason));
                assert!(report(&mut world).starts_with("True PodsPendingEviction: 1 pod needs"), "{message:?}");
            }
        }
    }
}

#[test]
fn keeps_other_conditions_and_respects_their_limit() {
    for count in [CONDITIONS_MAX - 1, CONDITIONS_MAX] {
        let mut rule = rule("NoSchedule", json!({}));
        let others: Vec<Value> = (0..count).map(|index| json!({ "type": format!("Other{index}") })).collect();
        rule["status"] = json!({ "conditions": others });

        let mut world = world(rule);
        world.step(&RULE_STATUS, &Key::new("", "r"));
        let rule = DeviceTaintRule::from(world.object(&DEVICE_TAINT_RULE, "", "r"));
        assert_eq!(rule.status().conditions().len(), CONDITIONS_MAX);
    }
}

#[test]
fn claims_and_terminating_pods_enqueue_evicting_rules() {
    for (effect, expected) in [(NO_EXECUTE, 1), ("None", 0)] {
        let world = world(rule(effect, json!({ "device": "0" })));
        let count = |kind, before, after| world.enqueued(&RULE_STATUS, kind, "n", "x", before, after).len();
        let evicted = || Some(terminating(MANAGER.reason));

        assert_eq!(count(&RESOURCE_CLAIM, Some(claim("a", "0", json!([]))), None), expected);
        assert_eq!(count(&RESOURCE_CLAIM, None, Some(claim("a", "1", json!([])))), 0);
        assert_eq!(count(&POD, Some(json!({})), evicted()), expected);
        assert_eq!(count(&POD, evicted(), evicted()), 0);
    }
}
