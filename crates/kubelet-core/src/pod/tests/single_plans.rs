//! Tests of single plans: hooks, step sequences in flight and orphaned pods.

use std::collections::BTreeSet;

use api_views::Pod;

use super::world::container_key;
use super::*;
use crate::observed::ContainerState;
use crate::pod::{plan, plan_orphan};
use crate::step::Hook;
use crate::{Input, Outcome, PodHistory, SequenceKey, Step, StepResult, StepSequence};

/// Computes one plan for `world` with the given sequences in flight and results.
fn once(world: &World, history: &PodHistory, in_flight: &[SequenceKey], results: &[StepResult]) -> crate::Plan {
    let pod = Pod::from(world.object.as_ref().unwrap().clone());
    let in_flight: BTreeSet<SequenceKey> = in_flight.iter().cloned().collect();
    plan(&Input {
        pod: &pod,
        observed: &world.observed,
        history,
        results,
        in_flight: &in_flight,
        references: &world.references,
        node: &world.node,
        rejection: None,
        pending: None,
        evicted: None,
        now: world.now,
    })
}

/// Builds a step result.
fn of(world: &World, step: Step, outcome: Outcome) -> StepResult {
    StepResult { step, started_at: world.now, finished_at: world.now, outcome }
}

fn steps(sequences: &[StepSequence]) -> Vec<String> {
    let name = |step: &Step| format!("{step:?}").split([' ', '(', '{']).next().unwrap_or_default().to_owned();
    sequences.iter().map(|sequence| sequence.steps.iter().map(name).collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn retry_of_a_failed_start_does_not_hold_the_next_container() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Unstartable);
    world.run_to(5);
    world.object.as_mut().unwrap()["spec"]["containers"] = json!([container("a"), container("b")]);

    let plan = once(&world, &world.history, &[container_key("a")], &[]);
    assert!(plan.sequences.iter().any(|sequence| sequence.key == container_key("b")));
}

#[test]
fn sidecar_waits_for_a_container_whose_start_is_not_observed_yet() {
    let mut sidecar = container("side");
    sidecar["restartPolicy"] = "Always".into();
    let mut pod = spec(&[container("app")]);
    pod["initContainers"] = json!([sidecar]);

    let mut world = World::new(pod, |_, _| Behavior::Serve);
    world.run_to(1);
    world.observed.containers[1].state = ContainerState::Created;
    world.delete(30);

    let stops_sidecar = |in_flight: &[SequenceKey]| {
        let plan = once(&world, &world.history, in_flight, &[]);
        plan.sequences.iter().any(|sequence| sequence.key == container_key("side"))
    };
    assert!(!stops_sidecar(&[container_key("app")]));
    assert!(stops_sidecar(&[]));
}

#[test]
fn pre_stop_hook_runs_first_and_shares_grace_period() {
    let mut one = container("a");
    one["lifecycle"] = json!({"preStop": {"exec": {"command": ["bye"]}}});
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
    world.run_to(1);
    world.delete(20);
    let first = once(&world, &world.history, &[], &[]);
    assert_eq!(steps(&first.sequences), ["RunHook"]);
    let deadline = first.sequences[0].deadline.unwrap();
    assert_eq!(crate::text::between(world.now, deadline).as_secs(), 20);
    // A shorter grace period gives the same steps an earlier deadline.
    world.delete(5);
    let second = once(&world, &first.history, &[container_key("a")], &[]);
    assert!(second.sequences[0].deadline.unwrap() < deadline);
    let Step::RunHook { hook, .. } = &second.sequences[0].steps[0] else { panic!("{:?}", second.sequences) };
    assert_eq!(*hook, Hook::PreStop);
    let step = second.sequences[0].steps[0].clone();
    let failed = of(&world, step, Outcome::Failed { message: "x".into() });
    let third = once(&world, &second.history, &[], &[failed]);
    assert_eq!(steps(&third.sequences), ["StopContainer"]);
    assert_eq!((third.events[0].reason, third.events[0].message.as_str()), ("FailedPreStopHook", "PreStopHook failed"));
    assert_eq!(third.sequences[0].deadline, second.sequences[0].deadline);
}

#[test]
fn container_is_not_started_until_post_start_finishes() {
    let mut one = container("a");
    one["lifecycle"] = json!({"postStart": {"exec": {"command": ["hi"]}}});
    let mut world = World::new(spec(&[one]), |_, _| Behavior::Serve);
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
    let events_seen: Vec<_> = after.events.iter().map(|event| (event.reason, event.message.as_str())).collect();
    assert_eq!(events_seen, [("FailedPostStartHook", "PostStartHook failed"), ("Killing", "FailedPostStartHook")]);
    assert_eq!(steps(&after.sequences), ["StopContainer"]);
}

#[test]
fn deletion_cancels_pull_in_flight() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Serve);
    world.broken.insert("PullImage");
    world.run_to(1);
    world.delete(30);
    let during = once(&world, &world.history, &[container_key("a")], &[]);
    assert_eq!((steps(&during.sequences), during.sequences[0].deadline.is_some()), (vec![String::new()], true));
    let after = once(&world, &during.history, &[], &[]);
    assert_eq!(steps(&after.sequences), ["StopSandbox RemoveSandbox DetachNetwork RemoveVolumes"]);
}

#[test]
fn removes_orphaned_pod() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Serve);
    world.run_to(1);
    let none = BTreeSet::new();
    let first = plan_orphan(&world.observed, &world.history, &[], &none, world.now);
    assert_eq!(steps(&first.sequences), ["StopContainer"]);
    world.observed.containers.clear();
    let second = plan_orphan(&world.observed, &first.history, &[], &none, world.now);
    assert_eq!(steps(&second.sequences), ["StopSandbox RemoveSandbox DetachNetwork RemoveVolumes"]);
    let during = plan_orphan(&Default::default(), &second.history, &[], &BTreeSet::from([SequenceKey::Pod]), world.now);
    assert!(!during.finished);
    let removed = of(&world, Step::RemoveVolumes, Outcome::Done);
    let last = plan_orphan(&Default::default(), &second.history, &[removed], &none, world.now);
    assert!(last.finished && last.sequences.is_empty());
}

#[test]
fn orphan_cleanup_backs_off() {
    let mut world = World::new(spec(&[container("a")]), |_, _| Behavior::Serve);
    world.run_to(1);
    world.observed.containers.clear();
    let none = BTreeSet::new();
    let first = plan_orphan(&world.observed, &world.history, &[], &none, world.now);
    let failed = of(&world, Step::RemoveVolumes, Outcome::Failed { message: "busy".into() });
    let second = plan_orphan(&world.observed, &first.history, &[failed], &none, world.now);
    assert!(second.sequences.is_empty() && !second.finished);
    let wake = second.wake_at.expect("a retry is scheduled");
    let third = plan_orphan(&world.observed, &second.history, &[], &none, wake);
    assert_eq!(steps(&third.sequences), steps(&first.sequences));
}

#[test]
fn short_lived_pod_still_reports_start() {
    let mut never = spec(&[container("a")]);
    never["restartPolicy"] = "Never".into();
    let mut world = World::new(never, |_, _| Behavior::Exit(1, 0));
    world.run_to(1);
    assert!(world.running().is_empty(), "the container has exited");
    let first = once(&world, &world.history, &[container_key("a")], &[]);
    assert_eq!(steps(&first.sequences), ["ReadTerminationMessage"]);
    let read = of(&world, first.sequences[0].steps[0].clone(), Outcome::Text(String::new()));
    // The start sequence has not reported yet. Nothing preempts it, and nothing is torn down meanwhile.
    let during = once(&world, &first.history, &[container_key("a")], &[read]);
    assert!(during.history.ending.is_some(), "the pod has completed");
    assert!(
        during.sequences.iter().all(|sequence| !matches!(sequence.key, SequenceKey::Container(_) | SequenceKey::Pod)),
        "{during:?}"
    );
    // A deletion does preempt it.
    world.delete(30);
    let deleted = once(&world, &during.history, &[container_key("a")], &[]);
    assert!(deleted.sequences.iter().any(|sequence| sequence.key == container_key("a") && sequence.steps.is_empty()));
}
