//! Tests of failures and how they are reported, and of probes and resizes.

use super::*;
use crate::eviction::Eviction;
use crate::pod_history::PodFailure;

#[test]
fn missing_image_backs_off() {
    let mut one = container("a");
    one["image"] = "gone:1".into();
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
    world.run_to(1);
    assert_eq!(state(&world, "a"), "ErrImagePull 0 unready");
    world.run_to(5);
    assert_eq!(state(&world, "a"), "ImagePullBackOff 0 unready");
    let waiting = &world.status()["containerStatuses"][0]["state"]["waiting"];
    assert_eq!(waiting["message"], "Back-off pulling image \"gone:1\": ErrImagePull: not found");
    assert_eq!(
        world.events,
        [
            "0 Pulling spec.containers{a} Pulling image \"gone:1\"",
            "0 Failed spec.containers{a} Failed to pull image \"gone:1\": not found",
            "0 Failed spec.containers{a} Error: ErrImagePull",
            "2 BackOff spec.containers{a} Back-off pulling image \"gone:1\"",
            "2 Failed spec.containers{a} Error: ImagePullBackOff",
        ]
    );
    world.registry.insert("gone:1".into());
    world.run_to(11);
    assert_eq!(state(&world, "a"), "running 0 ready");
}

#[test]
fn unstartable_container_reports_reason() {
    let check = |change: fn(&mut Value), expect: &str, message: &str, event: &str| {
        let mut one = container("a");
        change(&mut one);
        let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
        world.config_map("cm", None);
        world.run_to(3);
        assert_eq!(state(&world, "a"), expect);
        assert_eq!(world.status()["containerStatuses"][0]["state"]["waiting"]["message"], message);
        assert!(world.events.iter().any(|one| one == event), "{:#?}", world.events);
        assert_eq!(world.status()["phase"], "Pending");
    };
    check(
        |one| one["envFrom"] = json!([{"configMapRef": {"name": "cm"}}]),
        "CreateContainerConfigError 0 unready",
        "configmap \"cm\" not found",
        "0 Failed spec.containers{a} Error: configmap \"cm\" not found",
    );
    check(
        |one| one["securityContext"] = json!({"runAsNonRoot": true}),
        "CreateContainerConfigError 0 unready",
        "container has runAsNonRoot and image will run as root (pod: \"p_n(u)\", container: a)",
        "0 Failed spec.containers{a} Error: container has runAsNonRoot and image will run as root (pod: \"p_n(u)\", container: a)",
    );
    check(
        |one| one["image"] = "A B".into(),
        "InvalidImageName 0 unready",
        "Failed to apply default image tag \"A B\": couldn't parse image name \"A B\": invalid reference format: repository name \
         (library/A B) must be lowercase",
        "0 Failed spec.containers{a} Error: InvalidImageName",
    );
    check(
        |one| one["image"] = "a b".into(),
        "InvalidImageName 0 unready",
        "Failed to apply default image tag \"a b\": couldn't parse image name \"a b\": invalid reference format",
        "0 Failed spec.containers{a} Error: InvalidImageName",
    );
    check(
        |one| {
            one["image"] = "x:1".into();
            one["imagePullPolicy"] = "Never".into();
        },
        "ErrImageNeverPull 0 unready",
        "Container image \"x:1\" is not present with pull policy of Never",
        "0 ErrImageNeverPull spec.containers{a} Container image \"x:1\" is not present with pull policy of Never",
    );
}

#[test]
fn waiting_reason_event_is_repeated() {
    let mut one = container("a");
    one["envFrom"] = json!([{"configMapRef": {"name": "cm"}}]);
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
    world.config_map("cm", None);
    world.run_to(10);
    let writes = world.writes;
    world.run_to(601);
    let reported: Vec<&String> = world.events.iter().filter(|one| one.contains("Failed")).collect();
    let again = |at: i64| format!("{at} Failed spec.containers{{a}} Error: configmap \"cm\" not found");
    assert_eq!(reported, [&again(0), &again(300), &again(600)]);
    assert_eq!(world.writes, writes, "the status is unchanged");
}

#[test]
fn missing_executable_is_a_start_error() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Unstartable);
    world.run_to(5);
    assert_eq!(state(&world, "a"), "CrashLoopBackOff 1 unready");
    let last = &world.status()["containerStatuses"][0]["lastState"]["terminated"];
    assert_eq!((&last["exitCode"], &last["reason"]), (&json!(128), &json!("StartError")));
    assert!(world.events.contains(&"0 Failed spec.containers{a} Error: exec: \"/no\": no such file".to_owned()));
}

#[test]
fn failed_sandbox_is_retried() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Serve);
    world.broken.insert("RunSandbox");
    world.run_to(20);
    assert_eq!(world.events[0], "0 FailedCreatePodSandBox  Failed to create pod sandbox: it is broken");
    let tries: Vec<&String> = world.steps.iter().filter(|step| step.ends_with("RunSandbox")).collect();
    assert_eq!(tries, ["0 RunSandbox", "1 RunSandbox", "3 RunSandbox", "7 RunSandbox", "15 RunSandbox"]);
    world.broken.clear();
    world.run_to(30);
    assert_eq!(state(&world, "a"), "running 0 ready");
}

#[test]
fn rejected_pod_fails_and_never_runs() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Serve);
    world.refused = Some(PodFailure { reason: "NodeAffinity".into(), message: "Pod was rejected: no".into() });
    world.run_to(5);
    assert_eq!((&world.status()["phase"], &world.status()["reason"]), (&json!("Failed"), &json!("NodeAffinity")));
    assert_eq!((&world.status()["containerStatuses"], &world.status()["podIP"]), (&json!(null), &json!(null)));
    assert!(world.observed.sandboxes.is_empty());
}

#[test]
fn evicted_pod_terminates_quickly_and_stays_failed() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::IgnoreSignals);
    world.run_to(10);
    let message = "Usage of EmptyDir volume \"v\" exceeds the limit \"1Mi\". ";
    world.evicted = Some(Eviction { uid: "u".into(), reason: "Evicted", message: message.into(), grace_seconds: 1 });
    world.run_to(30);
    let status = world.status();
    assert_eq!(
        (&status["phase"], &status["reason"], &status["message"]),
        (&json!("Failed"), &json!("Evicted"), &json!(message))
    );
    assert!(!conditions(&world).contains(&"DisruptionTarget=True".to_owned()), "the pod itself is at fault");
    assert_eq!(state(&world, "a"), "Error 0 unready");
    assert!(world.observed.containers.is_empty(), "the writable layers are removed too");
    let reported: Vec<&String> = world.events.iter().filter(|event| event.starts_with("10 ")).collect();
    assert_eq!(reported, [&format!("10 Evicted  {message}"), "10 Killing spec.containers{a} Stopping container a"]);
    let ended = world.steps.iter().find(|step| step.ends_with("RemoveVolumes")).expect("the volumes are removed");
    assert!(["12 RemoveVolumes", "11 RemoveVolumes"].contains(&ended.as_str()), "{ended}");
}

#[test]
fn probes_set_readiness_and_restart_containers() {
    let mut one = container("a");
    one["readinessProbe"] = json!({"tcpSocket": {"port": 1}, "periodSeconds": 5, "initialDelaySeconds": 2});
    one["livenessProbe"] = json!({"tcpSocket": {"port": 1}, "periodSeconds": 10, "failureThreshold": 2});
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
    world.probes = |_, second| !(20..50).contains(&second);
    world.run_to(1);
    assert_eq!(state(&world, "a"), "running 0 unready");
    assert_eq!(world.status()["conditions"][2]["message"], "containers with unready status: [a]");
    world.run_to(3);
    assert_eq!(state(&world, "a"), "running 0 ready");
    world.run_to(31);
    assert_eq!(state(&world, "a"), "running 1 unready");
    let of = |reason: &str| world.events.iter().filter(|event| event.contains(reason)).cloned().collect::<Vec<_>>();
    assert_eq!(of("Killing"), ["30 Killing spec.containers{a} Container a failed liveness probe, will be restarted"]);
    assert!(of("Unhealthy").contains(&"20 Unhealthy spec.containers{a} Liveness probe failed: no".to_owned()));
    world.run_to(60);
    assert_eq!(state(&world, "a"), "running 1 ready");
}

#[test]
fn startup_probe_delays_other_probes() {
    let mut one = container("a");
    one["startupProbe"] = json!({"exec": {"command": ["x"]}, "periodSeconds": 3, "failureThreshold": 10});
    one["livenessProbe"] = json!({"tcpSocket": {"port": 1}, "failureThreshold": 1});
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
    world.probes = |_, second| second >= 9;
    world.run_to(8);
    assert_eq!(world.status()["containerStatuses"][0]["started"], false);
    world.run_to(10);
    assert_eq!(
        (state(&world, "a").as_str(), &world.status()["containerStatuses"][0]["started"]),
        ("running 0 ready", &json!(true))
    );
}

#[test]
fn image_change_replaces_container() {
    let mut spec = spec(&[container("a")]);
    spec["restartPolicy"] = "Never".into();
    let mut world = World::new(spec, |_, _| Behavior::Serve);
    world.run_to(1);
    world.object.as_mut().unwrap()["spec"]["containers"][0]["image"] = "img:2".into();
    world.run_to(5);
    assert_eq!(
        (state(&world, "a").as_str(), &world.status()["containerStatuses"][0]["image"]),
        ("running 1 ready", &json!("reg/img:2"))
    );
    assert!(
        world
            .events
            .contains(&"1 Killing spec.containers{a} Container a definition changed, will be restarted".to_owned())
    );
}
