//! Deletes the contents of a terminating namespace, reports what remains, and finalizes it once it is empty.
//! Spec: <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/namespace-v1/#NamespaceStatus>.
//!
//! Pods are deleted first, before the policies, Secrets and volumes that they may still need.

use api::kinds::namespace::{FINALIZER, NAMESPACE};
use api::kinds::pod::POD;
use api::meta;
use api_json::Value;
use api_views::Namespace;
use jiff::{SignedDuration, Timestamp};

use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Controller, Key, Kinds, Plan, Preconditions, Propagation, Target, View, Watch, change};

mod aggregated;
mod conditions;

use aggregated::AggregatedApis;
use conditions::RemainingContent;

/// The namespace controller.
pub const CONTROLLER: Controller = Controller {
    name: "namespace",
    account: "namespace-controller",
    watches: &[
        Watch { kinds: Kinds::One(&NAMESPACE), keys: change::itself },
        Watch { kinds: Kinds::Namespaced, keys: of_removed },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The maximum number of deletions per run, to keep runs short.
const MAX_DELETES: usize = 500;

/// How often a namespace that waits for an aggregated API, or whose last run failed, is checked again.
const RECHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(5);

/// Returns whether an object is about to be deleted with its namespace.
pub(crate) fn is_in_terminating_namespace(view: &dyn View, object: &Value) -> bool {
    view.namespaces().get("", meta::namespace(object)).is_some_and(|namespace| namespace.is_being_deleted())
}

/// A terminating namespace accepts no new objects, so only removals matter.
fn of_removed(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() {
        keys.push(Key::new("", change.namespace()));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let terminating = view.namespaces().get("", &key.name).filter(|namespace| namespace.is_being_deleted());
    let Some(namespace) = terminating else { return Plan::default() };

    let has_pods = view.pods().list(&key.name).next().is_some();
    let (mut actions, remaining) = delete_contents(view, &key.name, has_pods);
    // There is more to delete than fits in this run, so the next one follows at once.
    let Some(mut remaining) = remaining else { return Plan { actions, wake_at: Some(now) } };

    let AggregatedApis { available, unavailable } =
        if has_pods { AggregatedApis::default() } else { AggregatedApis::of(view) };
    let delete_aggregated = (!available.is_empty())
        .then(|| Action::DeleteAggregated { namespace: key.name.clone(), api_services: available });
    remaining.unavailable_apis = unavailable;
    remaining.failure = view.failure().map(str::to_owned);

    // A deletion in this run may still fail or leave its object behind, so only a later run may finalize.
    let is_empty = actions.is_empty() && remaining.is_empty();
    let finalize = finalize(&namespace).filter(|_| is_empty);

    // An extension server can still keep the namespace from being finalized, so its failure is reported regardless.
    if finalize.is_none() || (delete_aggregated.is_some() && remaining.failure.is_some()) {
        actions.extend(update_conditions(&namespace, &remaining, now));
    }
    actions.extend(match (delete_aggregated, finalize) {
        (Some(delete), Some(finalize)) => Some(delete.then(finalize)),
        (delete, finalize) => delete.or(finalize),
    });

    let needs_recheck = !remaining.unavailable_apis.is_empty() || remaining.failure.is_some();
    Plan { actions, wake_at: needs_recheck.then(|| now + RECHECK_INTERVAL) }
}

/// Returns the deletions, and the objects that will remain for a while after deletion. Those are unknown if
/// there is more to delete than fits in one run.
fn delete_contents(view: &dyn View, namespace: &str, has_pods: bool) -> (Vec<Action>, Option<RemainingContent>) {
    let mut deletes = Vec::new();
    let mut remaining = RemainingContent::default();

    // No other kind is deleted until all pods are gone.
    for kind in Kinds::Namespaced.each(view.catalog()).filter(|kind| !has_pods || kind.is(&POD)) {
        for object in view.list(kind, namespace) {
            let is_terminating = meta::is_being_deleted(&object);
            if is_terminating || meta::finalizers(&object).next().is_some() {
                remaining.add(kind, &object);
            }
            if is_terminating {
                continue;
            }

            if deletes.len() == MAX_DELETES {
                return (deletes, None);
            }
            deletes.push(Action::Delete {
                target: Target::of(kind, &object),
                only: Preconditions::uid(&object),
                propagation: Some(Propagation::Background),
            });
        }
    }
    (deletes, Some(remaining))
}

/// Removes this controller's finalizer, if present.
fn finalize(namespace: &Namespace) -> Option<Action> {
    let finalizers = namespace.spec().finalizers();
    let others: Vec<Value> = finalizers.iter().filter(|finalizer| *finalizer != FINALIZER).cloned().collect();
    if others.len() == finalizers.len() {
        return None;
    }

    let mut object = namespace.clone();
    object.spec_mut().set_finalizers(others);
    Some(Action::Update { kind: NAMESPACE.clone(), part: "finalize", object: object.into() })
}

/// Updates the status conditions if anything blocks or has blocked the deletion.
fn update_conditions(namespace: &Namespace, remaining: &RemainingContent, now: Timestamp) -> Option<Action> {
    if remaining.is_empty() && remaining.failure.is_none() && namespace.status().conditions().is_empty() {
        return None;
    }

    let mut object = namespace.clone();
    conditions::set_all(object.status_mut().as_value_mut(), &remaining.conditions(), now);
    (object != *namespace).then_some(Action::Update { kind: NAMESPACE.clone(), part: "status", object: object.into() })
}

#[cfg(test)]
mod tests {
    use api::kinds::api_service::API_SERVICE;
    use api::kinds::config_map::CONFIG_MAP;
    use api::kinds::secret::SECRET;
    use api_json::json;

    use super::*;
    use crate::world::{World, dying};

    fn world(finalizers: &Value) -> World {
        let mut object = dying(&[]);
        object["spec"] = json!({ "finalizers": finalizers });
        World::default().with(&NAMESPACE, "", "a", object)
    }

    fn check(world: &World, expect: &[&str]) {
        assert_eq!(world.planned(&CONTROLLER, &Key::new("", "a")), expect);
    }

    #[test]
    fn ignores_active_namespace() {
        let full = World::default().with(&NAMESPACE, "", "a", json!({})).with(&SECRET, "a", "s", json!({}));
        check(&full, &[]);
        check(&World::default().with(&SECRET, "a", "s", json!({})), &[]);
    }

    #[test]
    fn empties_and_finalizes_terminating_namespace() {
        let ours = json!([FINALIZER]);
        let full = world(&ours).with(&SECRET, "a", "s", json!({})).with(&CONFIG_MAP, "a", "c", json!({})).with(
            &SECRET,
            "b",
            "s",
            json!({}),
        );
        check(&full, &["delete configmaps a/c Background", "delete secrets a/s Background"]);
        check(&world(&ours), &["update namespaces/finalize a"]);
        check(&world(&json!([])), &[]);
        check(&world(&json!(["example.com/other"])), &[]);
    }

    /// A deleted pod is not removed at once, so nothing else would start the next run.
    #[test]
    fn continues_at_once_after_a_full_batch() {
        for (pods, continues) in [(MAX_DELETES, false), (MAX_DELETES + 1, true)] {
            let full =
                (0..pods).fold(world(&json!([])), |world, name| world.with(&POD, "a", &name.to_string(), json!({})));
            let plan = full.plan(&CONTROLLER, &Key::new("", "a"));
            assert_eq!((plan.actions.len(), plan.wake_at.is_some()), (MAX_DELETES, continues));
        }
    }

    #[test]
    fn deletes_pods_first() {
        let full = |pod| world(&json!([])).with(&SECRET, "a", "s", json!({})).with(&POD, "a", "p", pod);
        check(&full(json!({})), &["delete pods a/p Background"]);
        check(&full(dying(&[])), &["update namespaces/status a"]);
        check(&full(json!({})).without(&POD, "a", "p"), &["delete secrets a/s Background"]);
    }

    #[test]
    fn reports_remaining_content_once() {
        let stuck = || dying(&["example.com/f"]);
        let ours = json!([FINALIZER]);
        let first = world(&ours).with(&CONFIG_MAP, "a", "c", stuck());
        check(&first, &["update namespaces/status a"]);
        let plan = first.plan(&CONTROLLER, &Key::new("", "a"));
        let [Action::Update { object, .. }] = &plan.actions[..] else { panic!("{plan:?}") };
        let message = |at: usize| object["status"]["conditions"][at]["message"].as_str().unwrap_or_default();
        assert_eq!(message(3), "Some resources are remaining: configmaps. has 1 resource instances");
        let finalizers =
            "Some content in the namespace has finalizers remaining: example.com/f in 1 resource instances";
        assert_eq!(message(4), finalizers);
        check(&World::default().with(&NAMESPACE, "", "a", object.clone()).with(&CONFIG_MAP, "a", "c", stuck()), &[]);
        check(&World::default().with(&NAMESPACE, "", "a", object.clone()), &["update namespaces/finalize a"]);
    }

    /// The terminating namespace `a`, and an aggregated API whose server is in `server_namespace`.
    fn with_api(group: &str, server_namespace: &str, available: &str) -> World {
        let api_service = json!({
            "spec": { "group": group, "service": { "namespace": server_namespace, "name": "server" } },
            "status": { "conditions": [{ "type": "Available", "status": available }] },
        });
        let world = world(&json!([FINALIZER])).with(&NAMESPACE, "", "servers", json!({}));
        world.with(&API_SERVICE, "", &format!("v1.{group}"), api_service)
    }

    /// Returns the message of a condition in the planned status, and checks that the namespace is reconciled again.
    fn planned_message(world: &World, condition: &str) -> Value {
        let plan = world.plan(&CONTROLLER, &Key::new("", "a"));
        let Some(Action::Update { part: "status", object, .. }) = plan.actions.first() else { panic!("{plan:?}") };

        assert!(plan.wake_at.is_some() && api::condition::holds(object, condition));
        api::condition::of(object, condition).unwrap()["message"].clone()
    }

    #[test]
    fn deletes_aggregated_objects_after_pods_and_before_finalizing() {
        const DELETE: &str = "delete aggregated a v1.notes.test";
        let served = || with_api("notes.test", "servers", "True");

        check(&served().with(&POD, "a", "p", json!({})), &["delete pods a/p Background"]);
        check(&served().with(&SECRET, "a", "s", json!({})), &["delete secrets a/s Background", DELETE]);
        check(&served(), &[DELETE, "update namespaces/finalize a"]);

        let plan = served().plan(&CONTROLLER, &Key::new("", "a"));
        assert!(matches!(plan.actions[..], [Action::Then(..)]), "{plan:?}");
    }

    #[test]
    fn reports_the_aggregated_api_that_blocks_the_deletion() {
        let down = with_api("notes.test", "servers", "False");
        check(&down, &["update namespaces/status a"]);
        assert!(planned_message(&down, "NamespaceDeletionDiscoveryFailure").to_string().contains("v1.notes.test"));

        let failing = with_api("notes.test", "servers", "True").failed("no database");
        assert!(planned_message(&failing, "NamespaceDeletionContentFailure").to_string().contains("no database"));
    }

    #[test]
    fn does_not_wait_for_metrics_adapters_or_deleted_servers() {
        for (group, server_namespace) in [
            ("metrics.k8s.io", "servers"),
            ("custom.metrics.k8s.io", "servers"),
            ("external.metrics.k8s.io", "servers"),
            ("notes.test", "a"),
            ("notes.test", "gone"),
        ] {
            for available in ["True", "False"] {
                check(&with_api(group, server_namespace, available), &["update namespaces/finalize a"]);
            }
        }
    }

    #[test]
    fn limits_deletions_per_run() {
        let many = 0..MAX_DELETES + 10;
        let full = many.fold(world(&json!([])), |world, at| world.with(&SECRET, "a", &format!("s{at}"), json!({})));
        assert_eq!(full.planned(&CONTROLLER, &Key::new("", "a")).len(), MAX_DELETES);
    }

    #[test]
    fn only_removals_enqueue_namespace() {
        let keys = |old, new| World::keys(&CONTROLLER, &SECRET, "a", "s", old, new);
        assert_eq!(keys(Some(json!({})), None), [Key::new("", "a")]);
        assert_eq!(keys(None, Some(json!({}))), []);
        assert_eq!(World::keys(&CONTROLLER, &NAMESPACE, "", "a", None, Some(json!({}))), [Key::new("", "a")]);
    }
}
