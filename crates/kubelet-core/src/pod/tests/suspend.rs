//! A bare pod across a graceful reboot.

use super::*;
use crate::eviction::Eviction;
use crate::shutdown;

#[test]
fn bare_pod_stops_for_shutdown_and_runs_after_reboot() {
    let mut pod = spec(&[container("a")]);
    let mut sidecar = container("s");
    sidecar["restartPolicy"] = json!("Always");
    pod["initContainers"] = json!([sidecar]);
    let mut world = World::new(pod, |name, _| if name == "a" { Behavior::IgnoreSignals } else { Behavior::Serve });
    world.run_to(10);
    world.evicted =
        Some(Eviction { uid: "u".into(), reason: shutdown::SUSPENDED, message: String::new(), grace_seconds: 5 });
    world.run_to(60);
    let first_stop = world.steps.iter().find(|step| step.ends_with("StopContainer"));
    assert_eq!(first_stop.unwrap(), "15 StopContainer", "the sidecar outlives the main container");
    assert!(world.running().is_empty());
    assert_eq!(world.status()["phase"], "Running");
    assert!(!world.steps.iter().any(|step| step.ends_with("RemoveVolumes")));
    world.evicted = None;
    world.reboot();
    world.run_to(65);
    assert_eq!([state(&world, "a"), state(&world, "s")], ["running 1 ready", "running 1 ready"]);
}
