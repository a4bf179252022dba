//! Tests that failing steps are retried with backoff and reported.

use super::world::World;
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
        "PrepareVolumes",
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
