//! Recomputes ResourceQuota usage.
//! Spec: <https://kubernetes.io/docs/concepts/policy/resource-quotas/>.
//!
//! The API server increments usage within the write that it admits. This controller recomputes the total when a quota
//! is created or changed, or when usage may have dropped. Both write the whole total, conditional on the version they
//! read, so neither loses the other's update.

use api::kinds::Kind;
use api::kinds::device_class::DEVICE_CLASS;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::resource_claim::RESOURCE_CLAIM;
use api::kinds::resource_quota::RESOURCE_QUOTA;
use api::kinds::service::SERVICE;
use api::meta;
use api::quantity::{Format, Quantity};
use api::quota::{self, Amounts};
use api_json::{Value, json};
use api_views::ResourceQuota;
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::view::Object;
use crate::workload::{sooner, write_status};
use crate::{Change, Controller, Key, Kinds, Plan, View, Watch, change};

/// The ResourceQuota controller.
pub const CONTROLLER: Controller = Controller {
    name: "resource-quota",
    account: "resourcequota-controller",
    watches: &[
        Watch { kinds: Kinds::One(&RESOURCE_QUOTA), keys: change::itself },
        Watch { kinds: Kinds::Namespaced, keys: of_reduced_usage },
        Watch { kinds: Kinds::One(&DEVICE_CLASS), keys: of_device_class },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// Enqueues the quotas whose usage may have dropped: an object was deleted, a pod finished, a Service lost ports, or a
/// claim shrank.
fn of_reduced_usage(change: &dyn Change, keys: &mut Vec<Key>) {
    let kind = change.kind();
    let may_shrink = [&POD, &SERVICE, &PERSISTENT_VOLUME_CLAIM].into_iter().any(|other| kind.is(other));
    if kind.is(&RESOURCE_QUOTA) || !(change.removed() || may_shrink) {
        return;
    }

    for limit in change.list::<ResourceQuota>() {
        let counts = limit.spec().hard().keys().any(|name| quota::tracks(kind, name));
        if counts && (change.removed() || shrank(change, &limit)) {
            keys.push(Key::new(change.namespace(), limit.name()));
        }
    }
}

/// Returns whether an update may have lowered an object's usage of a quota.
fn shrank(change: &dyn Change, limit: &ResourceQuota) -> bool {
    let Some(before) = change.before() else { return false };
    let Some(after) = change.after() else { return false };

    // A terminating pod stops counting at its deadline, so a wake-up must be scheduled.
    if !meta::is_being_deleted(&before) && meta::is_being_deleted(&after) {
        return true;
    }

    // An object may also leave the quota's scope.
    let kind = change.kind();
    let used = |object: &Value| {
        quota::in_scope(limit.as_value(), kind, object).then(|| quota::usage(kind, object, Timestamp::MIN))
    };
    used(&before) != used(&after)
}

/// Enqueues the quotas that count ResourceClaims, because a class decides which extended resource they count toward.
fn of_device_class(change: &dyn Change, keys: &mut Vec<Key>) {
    // A class has no namespace, so this lists the quotas of all namespaces.
    for limit in change.list::<ResourceQuota>() {
        if limit.spec().hard().keys().any(|name| quota::tracks(&RESOURCE_CLAIM, name)) {
            keys.push(Key::new(limit.namespace(), limit.name()));
        }
    }
}

/// Looks up objects in the reconciler's view.
struct Snapshot<'a>(&'a dyn View);

impl quota::Lookup for Snapshot<'_> {
    fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Object> {
        self.0.get(kind, namespace, name)
    }

    fn list(&self, kind: &Kind, namespace: &str) -> Vec<Object> {
        self.0.list(kind, namespace).collect()
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(limit) = view.resource_quotas().get(&key.namespace, &key.name) else { return Plan::default() };
    let hard = Value::from(limit.spec().hard().clone());
    let names: Vec<&str> = limit.spec().hard().keys().map(String::as_str).collect();

    // Resources that no kind tracks get no usage entry.
    let mut used = Amounts::new();
    for &name in &names {
        if Kinds::Namespaced.each(view.catalog()).any(|kind| quota::tracks(kind, name)) {
            used.insert(name.to_owned(), Quantity::from_nanos(0, Format::DecimalSi));
        }
    }

    let mut wake_at = None;
    for kind in Kinds::Namespaced.each(view.catalog()) {
        let tracked: Vec<&str> = names.iter().copied().filter(|name| quota::tracks(kind, name)).collect();
        if tracked.is_empty() {
            continue;
        }

        for object in view.list(kind, &key.namespace).filter(|object| quota::in_scope(limit.as_value(), kind, object)) {
            let usage = quota::total_usage(&Snapshot(view), kind, &object, now);
            for (name, amount) in tracked.iter().filter_map(|name| usage.get_key_value(*name)) {
                let sum = used[name].plus(amount);
                used.insert(name.clone(), sum);
            }

            // A terminating pod stops counting at a time when nothing is written, so no watch would trigger that run.
            if kind.is(&POD) {
                wake_at = sooner(wake_at, quota::usage_end(&object).filter(|end| *end > now));
            }
        }
    }

    let status = json!({ "hard": hard, "used": quota::to_json(&used) });
    Plan { actions: write_status(&RESOURCE_QUOTA, &limit, status).into_iter().collect(), wake_at }
}

#[cfg(test)]
mod tests {
    use api::kinds::config_map::CONFIG_MAP;
    use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
    use api::kinds::secret::SECRET;

    use super::*;
    use crate::Action;
    use crate::world::World;

    fn limited(hard: Value, used: Value) -> World {
        let quota = json!({ "spec": { "hard": hard }, "status": { "hard": hard, "used": used } });
        World::default().with(&RESOURCE_QUOTA, "a", "q", quota)
    }

    fn pod(phase: &str) -> Value {
        let resources = json!({ "requests": { "cpu": "300m" } });
        json!({ "spec": { "containers": [{ "name": "c", "resources": resources }] }, "status": { "phase": phase } })
    }

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("a", "q")), expect);
    }

    #[test]
    fn sums_usage() {
        let world = limited(json!({ "pods": "4", "requests.cpu": "1", "secrets": "1" }), Value::Null)
            .with(&POD, "a", "p1", pod("Running"))
            .with(&POD, "a", "p2", pod("Pending"))
            .with(&POD, "a", "over", pod("Succeeded"))
            .with(&POD, "b", "elsewhere", pod("Running"))
            .with(&SECRET, "a", "s", json!({}));
        let plan = world.plan(&CONTROLLER, &Key::new("a", "q"));
        let [Action::Update { object, part: "status", .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!(object["status"]["used"], json!({ "pods": "2", "requests.cpu": "600m", "secrets": "1" }));
    }

    #[test]
    fn claims_count_toward_extended_resource_of_their_class() {
        let class = json!({ "spec": { "extendedResourceName": "example.com/gpu" } });
        let requests = json!([{ "exactly": { "deviceClassName": "gpu", "count": 2 } }]);
        let world = limited(json!({ "requests.example.com/gpu": "4" }), Value::Null)
            .with(&DEVICE_CLASS, "", "gpu", class.clone())
            .with(&RESOURCE_CLAIM, "a", "c", json!({ "spec": { "devices": { "requests": requests } } }));
        assert_eq!(world.enqueued(&CONTROLLER, &DEVICE_CLASS, "", "gpu", None, Some(class)), [Key::new("a", "q")]);
        let plan = world.plan(&CONTROLLER, &Key::new("a", "q"));
        let [Action::Update { object, part: "status", .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!(object["status"]["used"], json!({ "requests.example.com/gpu": "2" }));
    }

    #[test]
    fn skips_write_when_unchanged() {
        check(&limited(json!({ "pods": "1" }), json!({ "pods": "0" })), &[]);
        check(&World::default(), &[]);
    }

    #[test]
    fn only_reduced_usage_enqueues_quota() {
        let hard = json!({ "pods": "4" });
        let keys = |kind, before: Option<Value>, after: Option<Value>| {
            limited(hard.clone(), json!({})).enqueued(&CONTROLLER, kind, "a", "x", before, after)
        };
        let quota = [Key::new("a", "q")];
        assert_eq!(keys(&POD, Some(pod("Running")), None), quota);
        assert_eq!(keys(&POD, Some(pod("Running")), Some(pod("Failed"))), quota);
        assert_eq!(keys(&POD, Some(pod("Pending")), Some(pod("Running"))), []);
        assert_eq!(keys(&POD, None, Some(pod("Running"))), []);
        assert_eq!(keys(&CONFIG_MAP, Some(json!({})), None), []);
    }

    #[test]
    fn omits_untracked_resources() {
        let world = limited(json!({ "pods": "1", "count/events": "1", "count/things.example.com": "1" }), Value::Null);
        let plan = world.plan(&CONTROLLER, &Key::new("a", "q"));
        let [Action::Update { object, part: "status", .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!(object["status"]["used"], json!({ "pods": "0" }));
    }

    #[test]
    fn pod_leaving_scope_enqueues_quota() {
        let mut quota = json!({ "spec": { "hard": { "pods": "4" }, "scopes": ["NotTerminating"] } });
        quota["status"] = json!({ "hard": { "pods": "4" }, "used": { "pods": "1" } });
        let world = World::default().with(&RESOURCE_QUOTA, "a", "q", quota);
        let mut ends = pod("Running");
        ends["spec"]["activeDeadlineSeconds"] = 5.into();
        assert_eq!(world.enqueued(&CONTROLLER, &POD, "a", "x", Some(pod("Running")), Some(ends)), [Key::new("a", "q")]);
    }

    #[test]
    fn shrinking_claim_enqueues_quota() {
        let claim = |storage: &str| json!({ "spec": { "resources": { "requests": { "storage": storage } } } });
        let world = limited(json!({ "requests.storage": "4Gi" }), json!({})).with(
            &PERSISTENT_VOLUME_CLAIM,
            "a",
            "c",
            claim("1Gi"),
        );
        let keys = |before: &str, after: &str| {
            let before = Some(claim(before));
            let after = Some(claim(after));
            world.enqueued(&CONTROLLER, &PERSISTENT_VOLUME_CLAIM, "a", "c", before, after)
        };
        assert_eq!(keys("2Gi", "1Gi"), [Key::new("a", "q")]);
        assert_eq!(keys("1Gi", "1Gi"), []);
        let plan = world.plan(&CONTROLLER, &Key::new("a", "q"));
        let [Action::Update { object, part: "status", .. }] = plan.actions.as_slice() else { panic!("{plan:?}") };
        assert_eq!(object["status"]["used"], json!({ "requests.storage": "1Gi" }));
    }
}
