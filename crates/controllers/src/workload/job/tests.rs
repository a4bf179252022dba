//! Job tests: whole lifecycles, where each step uses only stored state, and single decisions.

use api::kinds::job::{INDEX, INDEX_FAILURES};
use api::kinds::read::{items, text};

use super::*;
use crate::Object;
use crate::world::World;

/// The maximum number of steps for a Job to converge.
const STEPS: usize = 40;

fn key() -> Key {
    Key::new("n", "j")
}

/// Returns a world with a Job that has `change` merged into its spec.
fn world(change: &Value) -> World {
    let pods = json!({ "restartPolicy": "Never", "containers": [{ "name": "c", "image": "a:1" }] });
    let mut spec = json!({ "template": { "spec": pods } });
    api::patch::merge(&mut spec, change.to_string().as_bytes()).expect("a valid patch");
    let mut world = World::default().at(1000);
    let mut job = json!({ "metadata": { "name": "j", "uid": "u-j" }, "spec": spec });
    meta::set_generation(&mut job, 1);
    world.create(&JOB, "n", job);
    world
}

fn job(world: &World) -> Object {
    world.object(&JOB, "n", "j")
}

fn pods(world: &World) -> Vec<Object> {
    world.list(&POD, "n").collect()
}

/// Reconciles until nothing is left to do. Panics if a status write would fail validation.
fn settle(world: &mut World) -> Vec<String> {
    let mut actions = Vec::new();
    for _ in 0..STEPS {
        let before = job(world);
        let mut step_actions = world.step(&CONTROLLER, &key());
        let mut errors = api::field::Errors::new();
        (JOB.hooks().validate_subresource.expect("Jobs have subresource validation"))(
            "status",
            &job(world),
            &before,
            &mut errors,
        );
        assert!(errors.is_empty(), "{errors}");
        if step_actions.is_empty() {
            return actions;
        }
        actions.append(&mut step_actions);
    }
    panic!("did not converge: {actions:?}");
}

/// Moves the matching pending pods to `phase` at the given time.
fn end(world: &mut World, phase: &str, only: impl Fn(&Value) -> bool, second: i64) {
    let at = Timestamp::from_second(second).expect("a time");
    for pod in pods(world).iter().filter(|pod| text(pod, "/status/phase") == "Pending" && only(pod)) {
        world.change(&POD, "n", meta::name(pod), |pod| {
            let code = i64::from(phase == "Failed");
            let ended = json!({ "exitCode": code, "finishedAt": meta::time(at) });
            pod["spec"]["nodeName"] = "node".into();
            pod["status"] =
                json!({ "phase": phase, "containerStatuses": [{ "name": "c", "state": { "terminated": ended } }] });
        });
    }
}

fn conditions(world: &World) -> Vec<String> {
    let describe = |one: &Value| format!("{}={} {}", text(one, "/type"), text(one, "/status"), text(one, "/reason"));
    items(&job(world), "/status/conditions").iter().map(describe).collect()
}

/// Returns the status counts: active, succeeded, failed.
fn counts(world: &World) -> [i64; 3] {
    ["active", "succeeded", "failed"].map(|field| api::kinds::workload::count(&job(world), &format!("/status/{field}")))
}

fn tracked(world: &World) -> usize {
    pods(world).iter().filter(|pod| is_tracked(Pod::of(pod))).count()
}

#[test]
fn runs_until_enough_completions() {
    let mut world = world(&json!({ "completions": 3, "parallelism": 2 }));
    settle(&mut world);
    assert_eq!((counts(&world), tracked(&world)), ([2, 0, 0], 2));
    end(&mut world, "Succeeded", |_| true, 1001);
    settle(&mut world);
    assert_eq!((counts(&world), tracked(&world)), ([1, 2, 0], 1));
    end(&mut world, "Succeeded", |_| true, 1002);
    let actions = settle(&mut world);
    assert_eq!((counts(&world), tracked(&world)), ([0, 3, 0], 0));
    let reason = "CompletionsReached";
    assert_eq!(conditions(&world), [format!("SuccessCriteriaMet=True {reason}"), format!("Complete=True {reason}")]);
    assert_eq!(actions.last().map(String::as_str), Some("event Completed: Job completed"));
    assert_eq!(job(&world)["status"]["uncountedTerminatedPods"], json!({}));
}

/// A finished pod is recorded before its finalizer is removed, and counted afterwards.
#[test]
fn counts_pod_once_across_leader_changes() {
    let mut world = world(&json!({ "completions": 2, "parallelism": 1 }));
    settle(&mut world);
    end(&mut world, "Succeeded", |_| true, 1001);
    let noted = |world: &World| items(&job(world), "/status/uncountedTerminatedPods/succeeded").len();
    let seen = |world: &World| (noted(world), tracked(world).min(1), counts(world)[1]);
    let mut order = vec![seen(&world)];
    // Apply only one kind of action per step, as if the leader crashed before the rest.
    for _ in 0..STEPS {
        let plan = world.plan(&CONTROLLER, &key());
        let keep = |action: &Action| !matches!(action, Action::Then(..));
        plan.actions.into_iter().filter(keep).take(1).for_each(|action| world.apply(action));
        if order.last() != Some(&seen(&world)) {
            order.push(seen(&world));
        }
    }
    assert_eq!(order, [(0, 1, 0), (1, 1, 0), (1, 0, 0), (0, 0, 1)]);
}

#[test]
fn backoff_doubles_until_limit() {
    let mut world = world(&json!({ "backoffLimit": 2 }));
    settle(&mut world);
    for (failed, wait) in [(1, 10), (2, 20)] {
        let now = 1000 * failed;
        world = world.at(now);
        end(&mut world, "Failed", |_| true, now);
        settle(&mut world);
        assert_eq!(counts(&world), [0, 0, failed]);
        let woken = world.plan(&CONTROLLER, &key()).wake_at.expect("it waits");
        assert_eq!(woken.as_second(), now + wait);
        world = world.at(now + wait);
        settle(&mut world);
        assert_eq!(counts(&world), [1, 0, failed]);
    }
    world = world.at(9000);
    end(&mut world, "Failed", |_| true, 9000);
    let actions = settle(&mut world);
    assert_eq!(counts(&world), [0, 0, 3]);
    let reason = "BackoffLimitExceeded";
    assert_eq!(conditions(&world), [format!("FailureTarget=True {reason}"), format!("Failed=True {reason}")]);
    let step_actions = "event BackoffLimitExceeded: Job has reached the specified backoff limit";
    assert_eq!(actions.last().map(String::as_str), Some(step_actions));
}

#[test]
fn backoff_outlives_the_failed_pods() {
    let ignore = json!({ "action": "Ignore", "onExitCodes": { "operator": "In", "values": [1] } });
    let cases: [(Value, &[&str], &[i64]); 4] = [
        (json!({}), &["Evicted"; 8], &[10, 20, 40, 80, 160, 320, 600, 600]),
        (json!({}), &["Failed", "Evicted", "Succeeded", "Failed"], &[10, 20, 0, 10]),
        (json!({ "completionMode": "Indexed" }), &["Evicted", "Failed", "Succeeded", "Evicted"], &[10, 20, 0, 10]),
        (json!({ "podFailurePolicy": { "rules": [ignore] } }), &["Failed"; 3], &[10, 20, 40]),
    ];

    for (mut spec, endings, expected) in cases {
        spec["completions"] = 2.into();
        spec["backoffLimit"] = 20.into();
        let mut world = world(&spec);

        let mut delays = Vec::new();
        for (ending, now) in endings.iter().zip((1000..).step_by(1000)) {
            world = world.at(now);
            settle(&mut world);

            let name = meta::name(&pods(&world)[0]).to_owned();
            let time = meta::time(Timestamp::from_second(now).unwrap());
            world.change(&POD, "n", &name, |pod| meta::set_uid(pod, now.to_string()));
            match *ending {
                "Evicted" => world.change(&POD, "n", &name, |pod| meta::set_deletion_timestamp(pod, time)),
                phase => end(&mut world, phase, |_| true, now),
            }
            settle(&mut world);

            world = world.without(&POD, "n", &name);
            delays.push(world.plan(&CONTROLLER, &key()).wake_at.map_or(0, |at| at.as_second() - now));
        }
        assert_eq!(delays, expected, "{spec}");
    }
}

#[test]
fn reads_stored_failures_unless_they_are_copied_or_malformed() {
    let sample = r#"{"a":"1970-01-01T00:16:00Z","b":"1970-01-01T00:16:40Z"}"#;
    for (annotation, status, expected) in
        [(sample, json!({ "ready": 0 }), Some(1020)), (sample, json!({}), None), ("[", json!({ "ready": 0 }), None)]
    {
        let mut world = world(&json!({}));
        world.change(&JOB, "n", "j", |job| {
            job["metadata"]["annotations"]["mesh.dev/recent-failures"] = annotation.into();
            job["status"] = status;
        });
        settle(&mut world);

        assert_eq!(world.plan(&CONTROLLER, &key()).wake_at.map(|at| at.as_second()), expected, "{annotation}");
    }
}

#[test]
fn pod_finishes_with_its_last_sidecar() {
    let exited = |name: &str, at: &str| json!([{ "name": name, "state": { "terminated": { "finishedAt": at } } }]);
    let pod = Pod::from(json!({
        "spec": { "initContainers": [{ "name": "proxy", "restartPolicy": "Always" }] },
        "status": {
            "containerStatuses": exited("c", "1970-01-01T00:00:10Z"),
            "initContainerStatuses": exited("proxy", "1970-01-01T00:00:40Z"),
        },
    }));

    assert_eq!(backoff::finished(&pod).as_second(), 40);
}

#[test]
fn failing_job_stops_and_counts_active_pods() {
    let mut world = world(&json!({ "parallelism": 2, "completions": 2, "activeDeadlineSeconds": 60 }));
    settle(&mut world);
    let plan = world.plan(&CONTROLLER, &key());
    assert_eq!(plan.wake_at.map(|at| at.as_second()), Some(1060));
    world = world.at(1060);
    let actions = settle(&mut world);
    assert_eq!(conditions(&world)[0], "FailureTarget=True DeadlineExceeded");
    assert_eq!(actions.iter().filter(|one| one.starts_with("event SuccessfulDelete")).count(), 2);
    assert_eq!(pods(&world).len(), 0);
}

#[test]
fn indexed_job_has_one_pod_per_index() {
    let mut world = world(&json!({ "completionMode": "Indexed", "completions": 3, "parallelism": 3 }));
    settle(&mut world);
    let actions = |pod: &Object| {
        let env = text(pod, "/spec/containers/0/env/0/name").to_owned();
        (meta::annotation(pod, INDEX).map(str::to_owned), text(pod, "/spec/hostname").to_owned(), env)
    };
    let expect = |index: i64| (Some(index.to_string()), format!("j-{index}"), "JOB_COMPLETION_INDEX".to_owned());
    assert_eq!(pods(&world).iter().map(actions).collect::<Vec<_>>(), (0..3).map(expect).collect::<Vec<_>>());
    assert!(pods(&world).iter().all(|pod| meta::label(pod, INDEX) == meta::annotation(pod, INDEX)));
    end(&mut world, "Succeeded", |pod| meta::annotation(pod, INDEX) == Some("1"), 1001);
    settle(&mut world);
    assert_eq!(job(&world)["status"]["completedIndexes"], "1");
    end(&mut world, "Succeeded", |_| true, 1002);
    settle(&mut world);
    assert_eq!((counts(&world), text(&job(&world), "/status/completedIndexes")), ([0, 3, 0], "0-2"));
    assert_eq!(conditions(&world).len(), 2);
}

#[test]
fn tracks_failures_per_index() {
    let spec = json!({ "completionMode": "Indexed", "completions": 2, "parallelism": 2, "backoffLimitPerIndex": 1 });
    let mut world = world(&spec);
    settle(&mut world);
    let is_one = |pod: &Value| meta::annotation(pod, INDEX) == Some("1");
    end(&mut world, "Failed", is_one, 1000);
    settle(&mut world);
    assert_eq!(tracked(&world), 2, "the failed pod is retained until its replacement has its failure count");
    assert_eq!(world.plan(&CONTROLLER, &key()).wake_at.map(|at| at.as_second()), Some(1010));
    world = world.at(1010);
    settle(&mut world);
    let second = pods(&world).into_iter().find(|pod| is_one(pod) && is_tracked(Pod::of(pod))).expect("another");
    assert_eq!(meta::annotation(&second, INDEX_FAILURES), Some("1"));
    end(&mut world, "Failed", is_one, 1020);
    settle(&mut world);
    assert_eq!(job(&world)["status"]["failedIndexes"], "1");
    end(&mut world, "Succeeded", |_| true, 1030);
    settle(&mut world);
    assert_eq!((counts(&world), conditions(&world)[1].as_str()), ([0, 1, 2], "Failed=True FailedIndexes"));
}

#[test]
fn success_policy_completes_job_early() {
    let rules = json!({ "rules": [{ "succeededIndexes": "0,2", "succeededCount": 1 }] });
    let mut world =
        world(&json!({ "completionMode": "Indexed", "completions": 3, "parallelism": 3, "successPolicy": rules }));
    settle(&mut world);
    end(&mut world, "Succeeded", |pod| meta::annotation(pod, INDEX) == Some("2"), 1001);
    settle(&mut world);
    assert_eq!(conditions(&world), ["SuccessCriteriaMet=True SuccessPolicy", "Complete=True SuccessPolicy"]);
    assert_eq!((counts(&world), pods(&world).len()), ([0, 1, 0], 1));
}

#[test]
fn applies_pod_failure_policy() {
    let check = |rule: Value, status: Value, limit: i64, failed: i64, expect: &[&str]| {
        let policy = json!({ "rules": [rule] });
        let mut world = world(&json!({ "podFailurePolicy": policy, "backoffLimit": limit }));
        settle(&mut world);
        let name = meta::name(&pods(&world)[0]).to_owned();
        world.change(&POD, "n", &name, |pod| {
            pod["spec"]["nodeName"] = "node".into();
            pod["status"] = status.clone();
        });
        settle(&mut world);
        assert_eq!(
            (counts(&world)[2], conditions(&world)),
            (failed, expect.iter().map(|one| (*one).to_owned()).collect())
        );
    };
    let exited = |code: i64| {
        let ended = json!({ "exitCode": code, "finishedAt": "1970-01-01T00:16:40Z" });
        json!({ "phase": "Failed", "containerStatuses": [{ "name": "c", "state": { "terminated": ended } }] })
    };
    let codes = |action: &str, operator: &str| json!({ "action": action, "onExitCodes": { "operator": operator, "values": [3] } });
    let fails = ["FailureTarget=True PodFailurePolicy", "Failed=True PodFailurePolicy"];
    check(codes("FailJob", "In"), exited(3), 6, 1, &fails);
    check(codes("FailJob", "In"), exited(4), 6, 1, &[]);
    check(codes("FailJob", "NotIn"), exited(4), 6, 1, &fails);
    check(codes("Ignore", "In"), exited(3), 0, 0, &[]);
    check(codes("Count", "In"), exited(3), 6, 1, &[]);
    let condition = json!([{ "type": "DisruptionTarget", "status": "True" }]);
    let ignore = json!({ "action": "Ignore", "onPodConditions": condition });
    check(ignore, json!({ "phase": "Failed", "conditions": condition }), 0, 0, &[]);
}

#[test]
fn suspends_and_resumes() {
    let mut world = world(&json!({ "parallelism": 2, "completions": 2 }));
    settle(&mut world);
    world.change(&JOB, "n", "j", |job| job["spec"]["suspend"] = true.into());
    let actions = settle(&mut world);
    assert!(actions.contains(&"event Suspended: Job suspended".to_owned()), "{actions:?}");
    assert_eq!((pods(&world).len(), counts(&world)), (0, [0, 0, 0]));
    assert_eq!(job(&world)["status"].get("startTime"), None);
    world = world.at(2000);
    world.change(&JOB, "n", "j", |job| job["spec"]["suspend"] = false.into());
    let actions = settle(&mut world);
    assert!(actions.contains(&"event Resumed: Job resumed".to_owned()), "{actions:?}");
    assert_eq!((counts(&world), conditions(&world)), ([2, 0, 0], vec!["Suspended=False JobResumed".to_owned()]));
    assert_eq!(text(&job(&world), "/status/startTime"), "1970-01-01T00:33:20Z");
}

#[test]
fn suspension_completes_a_work_queue_that_has_succeeded() {
    let mut world = world(&json!({ "parallelism": 2 }));
    settle(&mut world);
    let first = meta::name(&pods(&world)[0]).to_owned();
    end(&mut world, "Succeeded", |pod| meta::name(pod) == first, 1000);
    settle(&mut world);

    world.change(&JOB, "n", "j", |job| job["spec"]["suspend"] = true.into());
    settle(&mut world);
    assert_eq!(conditions(&world), ["SuccessCriteriaMet=True CompletionsReached", "Complete=True CompletionsReached"]);
}

#[test]
fn pod_that_a_success_policy_stops_is_released_before_it_can_fail() {
    let policy = json!({ "rules": [{ "succeededCount": 1 }] });
    let mut world =
        world(&json!({ "completionMode": "Indexed", "completions": 2, "parallelism": 2, "successPolicy": policy }));
    settle(&mut world);
    let [first, second] = [0, 1].map(|index| meta::name(&pods(&world)[index]).to_owned());
    end(&mut world, "Succeeded", |pod| meta::name(pod) == first, 1000);

    let actions = settle(&mut world);
    let verbs = actions.iter().filter(|action| action.contains(&format!("n/{second} ")));
    assert_eq!(verbs.filter_map(|action| action.split(' ').next()).collect::<Vec<_>>(), ["patch", "delete"]);
}

#[test]
fn failed_indexes_is_empty_before_the_first_failure() {
    let mut world = world(&json!({ "completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 1 }));
    settle(&mut world);
    assert_eq!(job(&world)["status"]["failedIndexes"], "");
}

#[test]
fn lower_parallelism_deletes_pods_uncounted() {
    let mut world = world(&json!({ "parallelism": 3, "completions": 9 }));
    settle(&mut world);
    world.change(&JOB, "n", "j", |job| job["spec"]["parallelism"] = 1.into());
    settle(&mut world);
    assert_eq!((pods(&world).len(), counts(&world)), (1, [1, 0, 0]));
}

#[test]
fn applies_pod_replacement_policy() {
    let check = |policy: &str, active: i64, failed: i64| {
        let mut world = world(&json!({ "podReplacementPolicy": policy }));
        settle(&mut world);
        let name = meta::name(&pods(&world)[0]).to_owned();
        world.change(&POD, "n", &name, |pod| {
            pod["spec"]["nodeName"] = "node".into();
            pod["status"]["phase"] = "Running".into();
            pod["metadata"]["deletionTimestamp"] = "1970-01-01T00:00:01Z".into();
        });
        settle(&mut world);
        assert_eq!(counts(&world), [active, 0, failed], "{policy}");
    };
    check("TerminatingOrFailed", 1, 1);
    check("Failed", 0, 0);
}

#[test]
fn removes_finalizer_from_orphaned_pods() {
    let pod = |owner: &str, uid: &str| {
        let owner = json!([{ "kind": owner, "apiVersion": "batch/v1", "name": "j", "uid": uid, "controller": true }]);
        json!({ "metadata": { "finalizers": [TRACKING, "a.io/b"], "ownerReferences": owner } })
    };
    let check = |world: World, pod: Value, goes: bool| {
        let world = world.with(&POD, "n", "p", pod);
        let expect = ["patch pods n/p {\"metadata\":{\"finalizers\":[\"a.io/b\"]}}"];
        assert_eq!(world.planned(&CONTROLLER, &orphan_key("n", "p")), expect[..usize::from(goes)]);
    };
    check(World::default(), pod("Job", "u-j"), true);
    check(world(&json!({})), pod("Job", "u-j"), false);
    check(world(&json!({})), pod("Job", "another"), true);
    check(World::default(), pod("Other", "u-j"), false);
    check(World::default(), json!({ "metadata": { "finalizers": [TRACKING, "a.io/b"] } }), true);
    check(world(&json!({ "managedBy": "a.io/b" })), pod("Job", "u-j"), false);
    let old = pod("Job", "u-j");
    let keys =
        World::default().with(&POD, "n", "p", old.clone()).enqueued(&CONTROLLER, &JOB, "n", "j", Some(json!({})), None);
    assert_eq!(keys, [key(), orphan_key("n", "p")], "a deleted Job enqueues its pods");
    assert_eq!(World::keys(&CONTROLLER, &POD, "n", "p", None, Some(old)), [key(), orphan_key("n", "p")]);
}

#[test]
fn adopts_matching_pods() {
    let labels = json!({ "app": "x" });
    let spec = json!({ "manualSelector": true, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels } } });
    let mut world = world(&spec).with(
        &POD,
        "n",
        "p",
        json!({ "metadata": { "labels": labels }, "status": { "phase": "Succeeded" } }),
    );
    settle(&mut world);
    assert_eq!((pods(&world).len(), counts(&world)), (1, [0, 1, 0]));
}

#[test]
fn ignores_externally_managed_jobs() {
    assert_eq!(world(&json!({ "managedBy": "a.io/b" })).planned(&CONTROLLER, &key()), Vec::<String>::new());
}

#[test]
fn waits_count_from_the_correction_of_a_clock_that_was_ahead() {
    const AHEAD: i64 = 30 * 86_400;

    for (spec, has_failed, wakes_at) in [(json!({ "activeDeadlineSeconds": 60 }), false, 160), (json!({}), true, 110)] {
        let mut world = world(&spec).at(AHEAD);
        settle(&mut world);
        if has_failed {
            end(&mut world, "Failed", |_| true, AHEAD);
            settle(&mut world);
        }

        let plan = world.set_back_to(100).plan(&CONTROLLER, &key());
        assert_eq!(plan.wake_at.map(Timestamp::as_second), Some(wakes_at), "{spec}");
    }
}
