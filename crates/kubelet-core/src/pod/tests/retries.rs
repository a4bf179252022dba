//! Tests that failing steps are retried with backoff and reported.

use super::world::{Script, World};
use super::*;

/// Tries per minute: after 1 s, 2 s, 4 s and 8 s, then every 10 s.
const TRIES_MAX: usize = 10;

/// Runs a pod for a minute, deletes it and runs another minute, while the step named `broken` fails.
fn tried(broken: &'static str) -> World {
    let mut one = container("a");
    one["lifecycle"] = json!({"preStop": {"exec": {"command": ["bye"]}}});
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
    world.broken.insert(broken);
    world.run_to(60);
    world.delete(5);
    world.run_to(120);
    world
}

#[test]
fn failing_steps_back_off_and_record_events() {
    for broken in [
        "AttachNetwork",
        "SetPodResources",
        "RunSandbox",
        "PrepareContainer",
        "CreateContainer",
        "StartContainer",
        "StopContainer",
        "StopSandbox",
        "RemoveSandbox",
        "DetachNetwork",
        "RemoveVolumes",
    ] {
        let world = tried(broken);
        let tries = world.steps.iter().filter(|step| step.ends_with(&format!(" {broken}"))).count();
        assert!((1..=2 * TRIES_MAX).contains(&tries), "{broken} was tried {tries} times in two minutes");
        let reported = world.events.iter().any(|event| event.contains("it is broken"));
        assert!(reported, "no Event reports that {broken} fails: {:#?}", world.events);
    }
}

#[test]
fn interrupted_start_does_not_fail_a_pod_that_never_restarts() {
    let mut spec = spec(&[container("a")]);
    spec["initContainers"] = json!([container("init")]);
    spec["restartPolicy"] = "Never".into();
    let script: Script = |name, attempt| match (name, attempt) {
        (_, 0) => Behavior::Interrupted,
        ("init", _) => Behavior::Exit(1, 0),
        _ => Behavior::Exit(20, 0),
    };
    let mut world = World::new(spec, script);
    world.run_to(10);
    assert_eq!([state(&world, "init"), state(&world, "a")], ["Completed 1 ready", "running 1 ready"]);
    assert!(world.observed.containers.iter().all(|one| one.attempt == 1), "{:#?}", world.observed.containers);
    world.run_to(60);
    assert_eq!(world.status()["phase"], "Succeeded");
}
