//! Tests of the `RestartAllContainers` rule.

use super::*;

fn rule(action: &str, operator: &str, code: i32) -> Value {
    json!({"action": action, "exitCodes": {"operator": operator, "values": [code]}})
}

/// Returns a pod with an init container, a sidecar and two containers, the first of which has `rules`.
fn pod(rules: &[Value]) -> Value {
    let mut spec = spec(&[container("a"), container("b")]);
    spec["restartPolicy"] = "Never".into();
    spec["containers"][0]["restartPolicy"] = "Never".into();
    spec["containers"][0]["restartPolicyRules"] = rules.into();
    spec["containers"][1]["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 5}}});
    let mut sidecar = container("side");
    sidecar["restartPolicy"] = "Always".into();
    spec["initContainers"] = json!([container("first"), sidecar]);
    spec
}

fn script(name: &str, attempt: u32) -> Behavior {
    match (name, attempt) {
        ("first", _) => Behavior::Exit(1, 0),
        ("a", 0) => Behavior::Exit(10, 42),
        _ => Behavior::Serve,
    }
}

fn restarting(world: &World) -> (Value, Value) {
    let status = world.status();
    let mut all = status["conditions"].as_array().unwrap().iter();
    let one = all.find(|one| one["type"] == "AllContainersRestarting").expect("the condition is set");
    (one["status"].clone(), one["reason"].clone())
}

const NAMES: [&str; 4] = ["first", "side", "a", "b"];

#[test]
fn restarts_all_containers_in_order_in_same_sandbox() {
    let mut world = World::new(pod(&[rule("RestartAllContainers", "In", 42)]), script);
    world.run_to(5);
    assert_eq!(restarting(&world), (json!("False"), Value::Null));
    let address = world.status()["podIP"].clone();
    world.run_to(30);
    let states: Vec<String> = NAMES.iter().map(|name| state(&world, name)).collect();
    assert_eq!(states, ["Completed 1 ready", "running 1 ready", "running 1 ready", "running 1 ready"]);
    assert_eq!((&world.status()["phase"], &world.status()["podIP"]), (&json!("Running"), &address));
    assert_eq!(world.observed.sandboxes.len(), 1);
    let last = |at: &str| world.status().pointer(&format!("{at}/lastState/terminated")).cloned().unwrap();
    assert_eq!(last("/containerStatuses/0")["exitCode"], 42, "the triggering container keeps its exit code");
    let swept = last("/containerStatuses/1");
    assert_eq!((&swept["exitCode"], &swept["reason"]), (&json!(137), &json!("RestartingAllContainers")));
    assert_eq!(restarting(&world), (json!("False"), Value::Null));
    assert!(world.events.contains(&"11 Killing spec.containers{b} killing".to_owned()), "{:#?}", world.events);
    assert!(!world.steps.iter().any(|step| step.ends_with("RunHook")), "hooks are skipped");
    let starts: Vec<&String> = world.steps.iter().filter(|step| step.ends_with("StartContainer")).collect();
    assert_eq!(
        starts,
        ["0 StartContainer", "1 StartContainer", "1 StartContainer", "1 StartContainer"]
            .into_iter()
            .chain(["11 StartContainer", "12 StartContainer", "12 StartContainer", "12 StartContainer"])
            .collect::<Vec<_>>()
    );
}

#[test]
fn restarted_container_has_a_last_state_even_if_it_never_started() {
    let mut never_started = 0;
    for seed in 1..=50 {
        let mut spec = spec(&[container("a"), container("b")]);
        spec["containers"][0]["restartPolicyRules"] = json!([rule("RestartAllContainers", "In", 42)]);
        let script =
            |name: &str, attempt| if (name, attempt) == ("a", 0) { Behavior::Exit(0, 42) } else { Behavior::Serve };
        let mut world = World::new(spec, script);
        (world.seed, world.exits_between_steps) = (Some(seed), true);
        world.run_to(10);
        let other = &world.status()["containerStatuses"][1];
        let restarted = other["restartCount"] == 1;
        let reason = if restarted { json!("RestartingAllContainers") } else { Value::Null };
        assert_eq!(other["lastState"]["terminated"]["reason"], reason, "seed {seed}: {other}");
        let starts = world.steps.iter().filter(|step| step.ends_with("StartContainer")).count();
        never_started += usize::from(restarted && starts == 3);
    }
    assert!(never_started > 0, "no seed removed the container before it started");
}

#[test]
fn first_matching_rule_wins() {
    let check = |rules: &[Value], expect: [&str; 2], phase: &str| {
        let mut world = World::new(pod(rules), script);
        world.run_to(30);
        assert_eq!([state(&world, "a"), state(&world, "b")], expect, "{rules:?}");
        assert_eq!(world.status()["phase"], phase, "{rules:?}");
    };
    let one = rule("Restart", "In", 42);
    let all = rule("RestartAllContainers", "NotIn", 0);
    check(&[one.clone(), all.clone()], ["running 1 ready", "running 0 ready"], "Running");
    check(&[all, one], ["running 1 ready", "running 1 ready"], "Running");
    check(&[rule("RestartAllContainers", "In", 41)], ["Error 0 unready", "running 0 ready"], "Running");
}

#[test]
fn immediate_exits_are_rate_limited() {
    let mut spec = spec(&[container("a")]);
    spec["containers"][0]["restartPolicyRules"] = json!([rule("RestartAllContainers", "In", 42)]);
    let mut world = World::new(spec, |_, _| Behavior::Exit(0, 42));
    world.run_to(10);
    let starts = world.steps.iter().filter(|step| step.ends_with("StartContainer")).count();
    assert!((9..=11).contains(&starts), "{starts}");
}

#[test]
fn deletion_during_restart_terminates_containers() {
    let script = |name: &str, attempt| if name == "b" { Behavior::IgnoreSignals } else { script(name, attempt) };
    let mut world = World::new(pod(&[rule("RestartAllContainers", "In", 42)]), script);
    world.run_to(11);
    world.delete(0);
    world.run_to(60);
    assert!(world.object.is_none() && world.observed.containers.is_empty());
}

#[test]
fn kubelet_crash_during_restart_converges() {
    let life = |dies_after: Option<usize>, seed: Option<u64>| {
        let mut world = World::new(pod(&[rule("RestartAllContainers", "In", 42)]), script);
        (world.crash_after, world.seed) = (dies_after, seed);
        world.run_to(60);
        (NAMES.map(|name| state(&world, name)), world.status()["phase"].clone(), world.steps.len())
    };
    let expect = life(None, None);
    for at in 1..=expect.2 {
        let found = life(Some(at), Some(u64::try_from(at).unwrap()));
        assert_eq!((found.0, found.1), (expect.0.clone(), expect.1.clone()), "the kubelet crashed after step {at}");
    }
}
