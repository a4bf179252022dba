//! Tests that each volume is set up and refreshed on its own.

use super::*;
use crate::text::between;

/// Returns a pod whose container mounts all of `volumes`.
fn mounting(volumes: &[Value]) -> Value {
    let mount = |volume: &Value| json!({"name": volume["name"], "mountPath": volume["name"]});
    let mut app = container("a");
    app["volumeMounts"] = volumes.iter().map(mount).collect::<Vec<_>>().into();

    let mut pod = spec(&[app]);
    pod["volumes"] = volumes.to_vec().into();
    pod
}

fn serving(pod: Value) -> World {
    World::new(pod, |_, _| Behavior::Serve)
}

fn config_map(name: &str) -> Value {
    json!({"name": name, "configMap": {"name": name}})
}

fn token() -> Value {
    json!({"name": "t", "projected": {"sources": [{"serviceAccountToken": {"path": "t", "expirationSeconds": 1000}}]}})
}

/// Returns the second in which the current token was issued.
fn token_issued(world: &World) -> u64 {
    between(world.start, world.observed.tokens["t/t"].issued_at).as_secs()
}

fn setups(world: &World) -> usize {
    world.steps.iter().filter(|step| step.ends_with("PrepareVolume")).count()
}

fn has_event(world: &World, text: &str) -> bool {
    world.events.iter().any(|event| event.contains(text))
}

#[test]
fn every_missing_source_is_reported_and_holds_back_the_pod() {
    let mut world = serving(mounting(&[config_map("x"), config_map("y"), token()]));
    world.config_map("x", None);
    world.config_map("y", None);
    world.run_to(5);

    assert_eq!(state(&world, "a"), "ContainerCreating 0 unready");
    assert_eq!(conditions(&world)[0], "PodReadyToStartContainers=False");
    assert!(has_event(&world, r#"FailedMount  MountVolume.SetUp failed for volume "x" : configmap "x" not found"#));
    assert!(has_event(&world, r#"configmap "y" not found"#));
    assert_eq!(token_issued(&world), 0);

    world.config_map("x", Some(json!({})));
    world.config_map("y", Some(json!({})));
    world.run_to(6);
    assert_eq!(state(&world, "a"), "running 0 ready");
}

#[test]
fn deleted_source_freezes_only_its_own_volume() {
    let mut world = serving(mounting(&[config_map("x"), config_map("y"), token()]));
    world.config_map("x", Some(json!({"k": "1"})));
    world.config_map("y", Some(json!({"k": "1"})));
    world.run_to(5);
    let before = world.observed.volumes.clone();

    world.config_map("x", None);
    world.config_map("y", Some(json!({"k": "2"})));
    world.run_to(2_000);

    assert_eq!(world.observed.volumes["x"], before["x"]);
    assert_ne!(world.observed.volumes["y"], before["y"]);
    assert_eq!(token_issued(&world), 1_600);
    assert_eq!(setups(&world), 6, "three setups, one update and two renewals");
    assert_eq!(state(&world, "a"), "running 0 ready");
}

#[test]
fn failed_renewal_is_reported_and_retried_with_backoff() {
    let mut world = serving(mounting(&[token()]));
    world.run_to(5);

    world.broken.insert("PrepareVolume");
    world.run_to(860);
    assert!((3..=11).contains(&setups(&world)), "{:?}", world.steps);
    assert!(has_event(&world, "FailedMount  it is broken"));

    world.broken.clear();
    world.run_to(900);
    assert!((860..=870).contains(&token_issued(&world)));
}

#[test]
fn token_is_renewed_during_a_long_grace_period() {
    let mut world = World::new(mounting(&[token()]), |_, _| Behavior::Serve);
    world.run_to(5);

    // The container keeps running.
    world.broken.insert("StopContainer");
    world.delete(3_600);
    world.run_to(900);

    assert_eq!(token_issued(&world), 800);
}

#[test]
fn unused_volume_is_set_up_only_for_an_ephemeral_container() {
    let mut pod = spec(&[container("a")]);
    pod["volumes"] = json!([config_map("x"), {"name": "disk", "iscsi": {}}]);
    let mut world = serving(pod);
    world.config_map("x", None);
    world.run_to(5);
    assert_eq!(state(&world, "a"), "running 0 ready");
    assert!(!has_event(&world, "FailedMount"));

    let mut debugger = container("debug");
    debugger["volumeMounts"] = json!([{"name": "x", "mountPath": "/x"}]);
    world.object.as_mut().unwrap()["spec"]["ephemeralContainers"] = json!([debugger]);
    world.run_to(10);
    assert!(!world.running().contains("debug"));

    world.config_map("x", Some(json!({})));
    world.run_to(11);
    assert!(world.running().contains("debug"));
}

#[test]
fn missing_image_holds_back_only_the_containers_that_mount_it() {
    let mut pod = mounting(&[json!({"name": "v", "image": {"reference": "none:1", "pullPolicy": "Always"}})]);
    pod["containers"] = json!([pod["containers"][0], container("b")]);
    let mut world = serving(pod);
    world.broken.insert("PrepareVolume");
    world.run_to(20);

    assert_eq!(state(&world, "a"), "ImagePullBackOff 0 unready");
    assert_eq!(state(&world, "b"), "running 0 ready");

    world.broken.clear();
    world.run_to(60);
    assert_eq!(state(&world, "a"), "running 0 ready");
}
