//! Tests of single plans: hooks, step sequences in flight and orphaned pods.

use std::collections::BTreeSet;

use super::{world::container_key, *};
use crate::{
    History, Input, Lane, LaneKey, Outcome, Step, StepResult,
    model::Pod,
    pod::{plan, plan_orphan},
    step::Hook,
};

/// Computes one plan for `world` with the given sequences in flight and results.
fn once(world: &World, history: &History, in_flight: &[LaneKey], results: &[StepResult]) -> crate::Plan {
    let pod = Pod::read(world.object.as_ref().unwrap()).unwrap();
    let in_flight: BTreeSet<LaneKey> = in_flight.iter().cloned().collect();
    plan(&Input {
        pod: &pod,
        observed: &world.observed,
        history,
        results,
        in_flight: &in_flight,
        references: &world.references,
        node: &world.node,
        refused: None,
        pending: None,
        evicted: None,
        now: world.now,
    })
}

/// Builds a step result.
fn of(world: &World, step: Step, outcome: Outcome) -> StepResult {
    StepResult { step, started_at: world.now, finished_at: world.now, outcome }
}

fn steps(lanes: &[Lane]) -> Vec<String> {
    let name = |step: &Step| format!("{step:?}").split([' ', '(', '{']).next().unwrap_or_default().to_owned();
    lanes.iter().map(|lane| lane.steps.iter().map(name).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn pre_stop_hook_runs_first_and_shares_grace_period() {
    let mut one = container("a");
    one["lifecycle"] = json!({"preStop": {"exec": {"command": ["bye"]}}});
    let mut world = World::new(spec(&[one]), |_, _| Act::Serve);
    world.run_to(1);
    world.delete(20);
    let first = once(&world, &world.history, &[], &[]);
    assert_eq!(steps(&first.lanes), ["RunHook"]);
    let deadline = first.lanes[0].deadline.unwrap();
    assert_eq!(crate::text::between(world.now, deadline).as_secs(), 20);
    // A shorter grace period gives the same steps an earlier deadline.
    world.delete(5);
    let second = once(&world, &first.history, &[container_key("a")], &[]);
    assert!(second.lanes[0].deadline.unwrap() < deadline);
    let Step::RunHook { hook, .. } = &second.lanes[0].steps[0] else { panic!("{:?}", second.lanes) };
    assert_eq!(*hook, Hook::PreStop);
    let step = second.lanes[0].steps[0].clone();
    let failed = of(&world, step, Outcome::Failed { message: "x".into() });
    let third = once(&world, &second.history, &[], &[failed]);
    assert_eq!(steps(&third.lanes), ["StopContainer"]);
    assert_eq!((third.events[0].reason, third.events[0].message.as_str()), ("FailedPreStopHook", "PreStopHook failed"));
    assert_eq!(third.lanes[0].deadline, second.lanes[0].deadline);
}

#[test]
fn container_is_not_started_until_post_start_finishes() {
    let mut one = container("a");
    one["lifecycle"] = json!({"postStart": {"exec": {"command": ["hi"]}}});
    let mut world = World::new(spec(&[one]), |_, _| Act::Serve);
    world.run_to(1);
    let mut history = world.history.clone();
    history.containers.get_mut("a").unwrap().started_hook = None;
    let during = once(&world, &history, &[container_key("a")], &[]);
    assert_eq!(during.status.unwrap()["containerStatuses"][0]["state"]["waiting"]["reason"], "ContainerCreating");
    let target = crate::step::Target { name: "a".into(), attempt: 0, id: Some("a-0".to_owned().into()) };
    let action = crate::step::HookAction::Sleep(Default::default());
    let step = Step::RunHook { target, hook: Hook::PostStart, action, timeout: None };
    let failed = of(&world, step, Outcome::Failed { message: "secret".into() });
    let after = once(&world, &history, &[], &[failed]);
    let told: Vec<_> = after.events.iter().map(|event| (event.reason, event.message.as_str())).collect();
    assert_eq!(told, [("FailedPostStartHook", "PostStartHook failed"), ("Killing", "FailedPostStartHook")]);
    assert_eq!(steps(&after.lanes), ["StopContainer"]);
}

#[test]
fn deletion_cancels_pull_in_flight() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Act::Serve);
    world.broken.insert("PullImage");
    world.run_to(1);
    world.delete(30);
    let during = once(&world, &world.history, &[container_key("a")], &[]);
    assert_eq!((steps(&during.lanes), during.lanes[0].deadline.is_some()), (vec![String::new()], true));
    let after = once(&world, &during.history, &[], &[]);
    assert_eq!(steps(&after.lanes), ["StopSandbox RemoveSandbox DetachNetwork RemoveVolumes"]);
}

#[test]
fn removes_orphaned_pod() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Act::Serve);
    world.run_to(1);
    let none = BTreeSet::new();
    let first = plan_orphan(&world.observed, &world.history, &[], &none, world.now);
    assert_eq!(steps(&first.lanes), ["StopContainer"]);
    world.observed.containers.clear();
    let second = plan_orphan(&world.observed, &first.history, &[], &none, world.now);
    assert_eq!(steps(&second.lanes), ["StopSandbox RemoveSandbox DetachNetwork RemoveVolumes"]);
    let during = plan_orphan(&Default::default(), &second.history, &[], &BTreeSet::from([LaneKey::Pod]), world.now);
    assert!(!during.finished);
    let removed = of(&world, Step::RemoveVolumes, Outcome::Done);
    let last = plan_orphan(&Default::default(), &second.history, &[removed], &none, world.now);
    assert!(last.finished && last.lanes.is_empty());
}

#[test]
fn orphan_cleanup_backs_off() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Act::Serve);
    world.run_to(1);
    world.observed.containers.clear();
    let none = BTreeSet::new();
    let first = plan_orphan(&world.observed, &world.history, &[], &none, world.now);
    let failed = of(&world, Step::RemoveVolumes, Outcome::Failed { message: "busy".into() });
    let second = plan_orphan(&world.observed, &first.history, &[failed], &none, world.now);
    assert!(second.lanes.is_empty() && !second.finished);
    let wake = second.wake_at.expect("a retry is scheduled");
    let third = plan_orphan(&world.observed, &second.history, &[], &none, wake);
    assert_eq!(steps(&third.lanes), steps(&first.lanes));
}

#[test]
fn short_lived_pod_still_reports_start() {
    let mut never = spec(&[container("a")]);
    never["restartPolicy"] = "Never".into();
    let mut world = World::new(never, |_, _| Act::End(1, 0));
    world.run_to(1);
    assert!(world.running().is_empty(), "the container has exited");
    let first = once(&world, &world.history, &[container_key("a")], &[]);
    assert_eq!(steps(&first.lanes), ["ReadTerminationMessage"]);
    let read = of(&world, first.lanes[0].steps[0].clone(), Outcome::Text(String::new()));
    // The start sequence has not reported yet. Nothing preempts it, and nothing is torn down meanwhile.
    let during = once(&world, &first.history, &[container_key("a")], &[read]);
    assert!(during.history.ending.is_some(), "the pod has completed");
    assert!(during.lanes.iter().all(|lane| !matches!(lane.key, LaneKey::Container(_) | LaneKey::Pod)), "{during:?}");
    // A deletion does preempt it.
    world.delete(30);
    let deleted = once(&world, &during.history, &[container_key("a")], &[]);
    assert!(deleted.lanes.iter().any(|lane| lane.key == container_key("a") && lane.steps.is_empty()));
}
