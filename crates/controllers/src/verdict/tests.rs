//! Tables of workloads and their verdicts. All objects were created at second 0.

use api::kinds::Kind;
use api::kinds::cron_job::CRON_JOB;
use api::kinds::daemon_set::DAEMON_SET;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::ingress::INGRESS;
use api::kinds::job::JOB;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use api::kinds::stateful_set::STATEFUL_SET;
use api::kinds::storage_class::{LOCAL, STORAGE_CLASS};
use api_json::{Value, json};
use ingress_core::Name;

use super::sockets::{ClosedPort, Listener, Transport};
use super::*;
use crate::world::World;

const START: &str = "1970-01-01T00:00:00Z";
const PASSWORD: &str = "hunter2";

/// A second at which every grace period has ended.
const LATE: i64 = 1000;

fn merged(mut base: Value, patch: Value) -> Value {
    let Some(fields) = patch.as_object() else { return patch };
    for (key, value) in fields {
        base[key.as_str()] = merged(base[key.as_str()].clone(), value.clone());
    }
    base
}

fn owned_by(kind: &str, name: &str) -> Value {
    let owner = json!({ "kind": kind, "name": name, "uid": format!("u-{name}"), "controller": true });
    json!({ "metadata": { "ownerReferences": [owner] } })
}

fn with_condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
    json!({ "status": { "conditions": [{ "type": kind, "status": status, "reason": reason, "message": message }] } })
}

fn ready_pod() -> Value {
    let ports = json!([{ "name": "http", "containerPort": 8080 }]);
    let container = json!({ "name": "c", "image": "shop:1", "ports": ports, "readinessProbe": { "periodSeconds": 1 } });
    let status = json!({ "name": "c", "ready": true, "state": { "running": { "startedAt": START } } });

    json!({
        "metadata": { "creationTimestamp": START, "labels": { "app": "web" } },
        "spec": { "nodeName": "n1", "restartPolicy": "Always", "containers": [container] },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }], "containerStatuses": [status] },
    })
}

fn unready_pod(phase: &str, state: Value) -> Value {
    let last = json!({ "terminated": { "exitCode": 3, "message": PASSWORD } });
    let status = json!({ "name": "c", "restartCount": 2, "state": state, "lastState": last });

    let pod = merged(ready_pod(), with_condition("Ready", "False", "", PASSWORD));
    merged(pod, json!({ "status": { "phase": phase, "containerStatuses": [status] } }))
}

fn waiting(reason: &str) -> Value {
    unready_pod("Pending", json!({ "waiting": { "reason": reason, "message": PASSWORD } }))
}

fn unscheduled() -> Value {
    let pod = merged(waiting(""), with_condition("PodScheduled", "False", "Unschedulable", "Insufficient cpu."));
    on("", pod)
}

fn on(node: &str, pod: Value) -> Value {
    merged(pod, json!({ "spec": { "nodeName": node } }))
}

fn mounting(volume: Value, pod: Value) -> Value {
    let volume = merged(json!({ "name": "v" }), volume);
    let container = json!({ "name": "c", "volumeMounts": [{ "name": "v" }] });
    merged(pod, json!({ "spec": { "volumes": [volume], "containers": [container] } }))
}

fn claiming(claim: &str, pod: Value) -> Value {
    mounting(json!({ "persistentVolumeClaim": { "claimName": claim } }), pod)
}

fn terminating(pod: Value) -> Value {
    merged(pod, json!({ "metadata": { "deletionTimestamp": START } }))
}

fn base() -> World {
    let term = json!({ "matchExpressions": [{ "operator": "In", "values": ["dead"] }] });
    let pinned = json!({ "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } } });

    World::default()
        .with(&NODE, "", "n1", with_condition("Ready", "True", "", ""))
        .with(&NODE, "", "sick", with_condition("Ready", "False", "", ""))
        .with(&SECRET, "a", "present", json!({ "data": { "user": PASSWORD } }))
        .with(&STORAGE_CLASS, "", "late", json!({ "volumeBindingMode": "WaitForFirstConsumer" }))
        .with(&PERSISTENT_VOLUME, "", "pinned", pinned)
        .with(&PERSISTENT_VOLUME_CLAIM, "a", "pinned", json!({ "spec": { "volumeName": "pinned" } }))
        .with(&PERSISTENT_VOLUME_CLAIM, "a", "late", json!({ "spec": { "storageClassName": "late" } }))
        .with(&PERSISTENT_VOLUME_CLAIM, "a", "unbound", json!({}))
}

/// Returns a world with the workload `web`, whose pods are `p0`, `p1` and so on.
fn workload(kind: &Kind, object: Value, pods: Vec<Value>) -> World {
    let world = base().with(kind, "a", "web", object);
    let (mut world, owner) = match kind.kind() {
        "Deployment" => (world.with(&REPLICA_SET, "a", "child", owned_by(kind.kind(), "web")), "child"),
        "CronJob" if !pods.is_empty() => (world.with(&JOB, "a", "child", owned_by(kind.kind(), "web")), "child"),
        _ => (world, "web"),
    };

    for (index, pod) in pods.into_iter().enumerate() {
        world = world.with(&POD, "a", &format!("p{index}"), merged(pod, owned_by(kind.kind(), owner)));
    }
    world
}

fn replicas(count: i64) -> Value {
    json!({ "spec": { "replicas": count } })
}

fn deployment(pod: Value) -> World {
    workload(&DEPLOYMENT, replicas(1), vec![pod])
}

fn service(targets: &[Value]) -> Value {
    let port = |(index, target): (usize, &Value)| json!({ "name": format!("port{index}"), "port": index + 1, "targetPort": target });
    let ports: Vec<_> = targets.iter().enumerate().map(port).collect();
    json!({ "spec": { "selector": { "app": "web" }, "ports": ports } })
}

fn observations() -> Observations {
    let closed = |port, listener| ClosedPort { transport: Transport::Tcp, port, listener };
    let ports = BTreeSet::from([closed(80, Listener::Closed), closed(81, Listener::LoopbackOnly)]);

    Observations {
        lost_nodes: ["dead".to_owned()].into(),
        fenced_claims: [("n1".to_owned(), ["a/fenced".to_owned()].into())].into(),
        closed_ports: [("n1".to_owned(), [("u-p0".to_owned(), ports)].into())].into(),
        ..Observations::default()
    }
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Checks that the only verdict has all the words of `expected`.
#[track_caller]
fn expect(evaluation: &Evaluation, expected: &str) {
    let [verdict] = evaluation.verdicts.as_slice() else { panic!("{evaluation:#?}") };
    let text = format!("{}/{} {verdict:?}", verdict.serving, verdict.desired).replace("layer: ", "@");

    assert!(expected.split(' ').all(|word| text.contains(word)), "expected {expected:?} in {text}");
    assert!(!text.contains(PASSWORD), "{text}");
}

/// Checks the verdict shortly after the start, and again much later.
#[track_caller]
fn check(world: &World, early: &str, late: &str) {
    let first = evaluate(world, &observations(), &Evaluation::default(), at(5));
    expect(&first, early);

    let second = evaluate(world, &observations(), &first, at(LATE));
    expect(&second, late);

    assert!(first.verdicts == second.verdicts || first.valid_for.is_some(), "no timer leads to {late}");
    assert_eq!(second.valid_for, None, "{late}");
}

#[test]
fn fault_of_a_new_pod_is_reported_after_its_grace_period() {
    let creating = || waiting("ContainerCreating");
    let variable = json!({ "valueFrom": { "secretKeyRef": { "name": "present", "key": "token" } } });
    let needs_key = json!({ "spec": { "containers": [{ "name": "c", "env": [variable] }] } });
    let bad_image = json!({ "spec": { "containers": [{ "name": "c", "image": format!("u:{PASSWORD}@r/i") }] } });

    for (pod, expected) in [
        (waiting("CrashLoopBackOff"), "@Pod crash code 3"),
        (waiting("ImagePullBackOff"), "@Pod pull shop:1"),
        (merged(waiting("InvalidImageName"), bad_image), "@Pod invalid image"),
        (waiting("RunContainerError"), "@Pod started"),
        (merged(waiting("CreateContainerConfigError"), needs_key), "key token a/present"),
        (mounting(json!({ "secret": { "secretName": "gone" } }), creating()), "Secret a/gone"),
        (mounting(json!({ "configMap": { "name": "gone" } }), creating()), "ConfigMap a/gone"),
        (mounting(json!({ "configMap": { "name": "gone", "optional": true } }), creating()), "still waiting"),
        (unready_pod("Running", json!({ "running": { "startedAt": START } })), "@Pod readiness"),
        (mounting(json!({ "name": "unused", "configMap": { "name": "gone" } }), creating()), "still waiting"),
        (on("sick", creating()), "@Node sick"),
        (unscheduled(), "@Pod unschedulable cpu"),
        (claiming("late", unscheduled()), "@Pod unschedulable"),
        (claiming("unbound", unscheduled()), "@Volume a/unbound"),
        (claiming("gone", unscheduled()), "@Volume exist"),
        (terminating(ready_pod()), "@Pod terminating"),
    ] {
        check(&deployment(pod), "Progressing", &format!("Down 0/1 {expected}"));
    }
}

#[test]
fn lost_node_or_fence_counts_at_once_even_if_the_status_is_stale() {
    for (pod, expected) in [
        (on("dead", ready_pod()), "Down @Node dead"),
        (terminating(on("dead", ready_pod())), "Down @Node dead"),
        (claiming("pinned", unscheduled()), "Down @Node dead pinned"),
        (claiming("fenced", ready_pod()), "Down @Volume lease"),
        (claiming("late", waiting("VolumeFenced")), "Down @Volume lease"),
    ] {
        check(&workload(&STATEFUL_SET, replicas(1), vec![pod]), expected, expected);
    }
}

#[test]
fn fault_of_a_reachable_node_counts_for_the_pods_that_it_affects() {
    let host_network = merged(ready_pod(), json!({ "spec": { "hostNetwork": true } }));

    for (fault, pod, expected) in [
        (HostFault::BlockedForwarding, ready_pod(), "Down @Node forward"),
        (HostFault::BlockedForwarding, host_network, "Up"),
        (HostFault::BrokenOverlay, ready_pod(), "Degraded @Node reach"),
        (HostFault::HungDisk, claiming("pinned", ready_pod()), "Down @Node hangs"),
        (HostFault::HungDisk, ready_pod(), "Up"),
    ] {
        let local = json!({ "spec": { "csi": { "driver": LOCAL } } });
        let world = deployment(pod).with(&PERSISTENT_VOLUME, "", "pinned", local);

        let observations = Observations { host_faults: [("n1".into(), [fault].into())].into(), ..observations() };
        expect(&evaluate(&world, &observations, &Evaluation::default(), at(LATE)), expected);
    }
}

#[test]
fn node_is_not_blamed_after_its_return() {
    let world = deployment(waiting("PodInitializing"));
    let outage = Observations { lost_nodes: ["n1".to_owned()].into(), ..observations() };

    let during = evaluate(&world, &outage, &Evaluation::default(), at(5));
    expect(&during, "Down @Node");
    expect(&evaluate(&world, &observations(), &during, at(30)), "Progressing");
}

#[test]
fn removal_of_the_node_does_not_end_an_outage() {
    let outage = Observations { lost_nodes: ["n1".to_owned()].into(), ..observations() };
    let during = evaluate(&deployment(ready_pod()), &outage, &Evaluation::default(), at(5));

    let replaced = deployment(on("", waiting(""))).without(&NODE, "", "n1");
    expect(&evaluate(&replaced, &observations(), &during, at(10)), "Down @Node");
}

#[test]
fn remains_of_a_deleted_workload_have_no_verdict() {
    let dependent = |object, kind, name| {
        let mut object = merged(object, owned_by(kind, name));
        object["metadata"]["ownerReferences"][0]["apiVersion"] = "apps/v1".into();
        object
    };

    let set = dependent(replicas(1), "Deployment", "web");
    let pod = dependent(waiting("ErrImagePull"), "ReplicaSet", "child");
    let world = base().with(&REPLICA_SET, "a", "child", set).with(&POD, "a", "p0", pod);
    assert_eq!(evaluate(&world, &observations(), &Evaluation::default(), at(LATE)).verdicts, []);
}

#[test]
fn each_kind_has_one_verdict() {
    let dead = || on("dead", ready_pod());
    let failed = || merged(ready_pod(), json!({ "status": { "phase": "Failed" } }));
    let bare = |pod| base().with(&POD, "a", "p0", pod);
    let one_node = json!({ "status": { "desiredNumberScheduled": 1 } });

    for (world, expected) in [
        (deployment(ready_pod()), "Deployment Up 1/1"),
        (workload(&DEPLOYMENT, replicas(0), vec![dead()]), "Idle"),
        (workload(&DEPLOYMENT, replicas(1), vec![ready_pod(), terminating(dead()), failed()]), "Up 1/1"),
        (workload(&REPLICA_SET, replicas(2), vec![ready_pod(), dead()]), "ReplicaSet Degraded 1/2"),
        (workload(&DAEMON_SET, one_node, vec![ready_pod(), dead()]), "DaemonSet Degraded 1/2"),
        (workload(&JOB, json!({}), vec![ready_pod()]), "Job Up"),
        (workload(&JOB, json!({ "status": { "failed": 1 } }), vec![failed()]), "Progressing"),
        (workload(&JOB, with_condition("Complete", "True", "", ""), vec![]), "Idle"),
        (workload(&JOB, with_condition("Failed", "True", "", ""), vec![failed()]), "Idle"),
        (workload(&JOB, json!({ "spec": { "suspend": true } }), vec![]), "Idle"),
        (workload(&CRON_JOB, json!({}), vec![]), "CronJob Idle"),
        (workload(&CRON_JOB, json!({}), vec![dead()]), "CronJob Down"),
        (bare(ready_pod()), "Pod Up"),
        (bare(failed()), "Down evicted"),
        (bare(merged(failed(), json!({ "spec": { "restartPolicy": "Never" } }))), "Idle"),
        (bare(merged(dead(), owned_by("Database", "orders"))), "Database orders Down"),
    ] {
        check(&world, expected, expected);
    }
}

#[test]
fn cron_job_is_down_from_a_failed_run_until_one_succeeds() {
    let succeeded_later = json!({ "status": { "lastSuccessfulTime": meta::time(at(9)) } });

    for (cron_job, runs, expected) in [
        (json!({}), &["Failed"][..], "Down run0"),
        (json!({}), &["Complete", "Failed", "Failed"], "Down run2"),
        (json!({}), &["Failed", "Running"], "Down run0"),
        (json!({}), &["Failed", "Complete"], "Idle"),
        (succeeded_later, &["Failed"], "Idle"),
        (json!({ "spec": { "suspend": true } }), &["Failed"], "Idle"),
    ] {
        let mut world = workload(&CRON_JOB, cron_job, vec![]);
        for (second, ending) in (0..).zip(runs) {
            let job = merged(owned_by("CronJob", "web"), with_condition(ending, "True", "", PASSWORD));
            let job = merged(job, json!({ "metadata": { "creationTimestamp": meta::time(at(second)) } }));
            world = world.with(&JOB, "a", &format!("run{second}"), job);
        }

        expect(&evaluate(&world, &observations(), &Evaluation::default(), at(10)), expected);
    }
}

#[test]
fn rollout_raises_nothing_until_it_is_stuck() {
    let new = merged(waiting("ErrImagePull"), json!({ "metadata": { "labels": { "pod-template-hash": "2" } } }));
    let world = workload(&DEPLOYMENT, replicas(1), vec![ready_pod(), new]);
    expect(&evaluate(&world, &observations(), &Evaluation::default(), at(ROLLOUT_GRACE - 1)), "Progressing");
    check(&world, "Progressing", "Degraded 1/1 pull");

    let overdue = merged(replicas(1), with_condition("Progressing", "False", "ProgressDeadlineExceeded", ""));
    check(&workload(&DEPLOYMENT, overdue, vec![ready_pod()]), "Degraded stuck", "Degraded stuck");

    let rejected = merged(replicas(1), with_condition("ReplicaFailure", "True", "", &format!("webhook: {PASSWORD}")));
    check(&workload(&DEPLOYMENT, rejected, vec![]), "Progressing", "Down webhook");
}

#[test]
fn crash_loop_ends_only_when_a_container_keeps_running() {
    let mut restarted = ready_pod();
    restarted["status"]["containerStatuses"] = json!([{
        "state": { "running": { "startedAt": meta::time(at(LATE)) } },
        "lastState": { "terminated": { "startedAt": START, "finishedAt": meta::time(at(20)) } },
    }]);

    let mut evaluation = Evaluation::default();
    for (pod, second, expected) in [
        (restarted.clone(), 0, "Up"),
        (waiting("CrashLoopBackOff"), 0, "Down crash"),
        (restarted.clone(), 25, "Down crash"),
        (restarted, 30, "Up"),
    ] {
        evaluation = evaluate(&deployment(pod), &observations(), &evaluation, at(LATE + second));
        expect(&evaluation, expected);
    }
}

#[test]
fn follows_services_to_their_listeners() {
    let exposed = |service| deployment(ready_pod()).with(&SERVICE, "a", "web", service);
    let closed = || service(&[json!(80)]);
    let two_ports = || exposed(service(&[json!(80), json!(8080)]));
    let route = json!({ "spec": { "defaultBackend": { "service": { "name": "web", "port": { "number": 1 } } } } });

    for (world, early, late) in [
        (exposed(service(&[json!("http")])), "Up", "Up"),
        (exposed(closed()), "Progressing", "Down @Listener nothing 80"),
        (exposed(service(&[json!(81)])), "Progressing", "Down @Listener localhost"),
        (exposed(service(&[json!("htp")])), "Down", "Down @Service htp"),
        (exposed(service(&[json!("http"), json!("metrics")])), "Up", "Up"),
        (two_ports(), "Up", "Up"),
        (two_ports().with(&INGRESS, "a", "web", route), "Progressing", "Down @Listener"),
        (two_ports().with(&SERVICE, "a", "bad", closed()), "Progressing", "Degraded bad"),
        (two_ports().with(&SERVICE, "elsewhere", "bad", closed()), "Up", "Up"),
        (exposed(merged(closed(), json!({ "spec": { "clusterIP": "None" } }))), "Up", "Up"),
        (exposed(merged(closed(), json!({ "spec": { "selector": { "tier": "x" } } }))), "Up", "Down @Service selector"),
    ] {
        check(&world, early, late);
    }
}

#[test]
fn broken_route_counts_once_the_pods_serve() {
    let exposed = |pod| deployment(pod).with(&SERVICE, "a", "web", service(&[json!(8080)]));

    for (world, reason, expected) in [
        (exposed(ready_pod()), "ServicePortNotFound", "Down 1/1 @Route a/shop"),
        (exposed(ready_pod()), "CertificateInvalid", "Degraded @Route"),
        (exposed(ready_pod()), "NoEndpoints", "Up"),
        (exposed(waiting("CrashLoopBackOff")), "Refused", "Down @Pod"),
        (deployment(ready_pod()), "ServiceNotFound", "Down @Route"),
    ] {
        let fault = RouteFault { object: "Ingress a/shop".into(), reason: reason.into(), message: "broken".into() };
        let observations =
            Observations { route_faults: [(Name::new("a", "web"), vec![fault])].into(), ..observations() };
        expect(&evaluate(&world, &observations, &Evaluation::default(), at(LATE)), expected);
    }
}

#[test]
fn evaluates_thousands_of_pods_and_services_that_share_a_label() {
    let mut world = base();
    for index in 0..5000 {
        let name = format!("w{index}");
        let pod = merged(ready_pod(), json!({ "metadata": { "labels": { "name": name } } }));
        let service = merged(service(&[json!("http")]), json!({ "spec": { "selector": { "name": name } } }));
        world = world.with(&POD, "a", &name, pod).with(&SERVICE, "a", &name, service);
    }

    let verdicts = evaluate(&world, &observations(), &Evaluation::default(), at(LATE)).verdicts;
    assert_eq!(verdicts.len(), 5000);
    assert!(verdicts.iter().all(|verdict| verdict.state == State::Up && verdict.services.len() == 1));
}
