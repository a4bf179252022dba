//! A simulated node for the planner: a clock, a runtime, and an API that stores the status.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use api::field::Errors;
use api::kinds::pod::POD;
use api_json::{Value, json};
use api_views::Pod;
use jiff::Timestamp;

use crate::eviction::Eviction;
use crate::observed::{Container, ContainerState, Exit, NodeInfo, Reference, References};
use crate::pod::{plan, plan_removed};
use crate::pod_history::PodFailure;
use crate::text::{later, seconds};
use crate::{Input, Observed, Outcome, Plan, PodHistory, SequenceKey, Step, StepResult, StepSequence};

/// Maximum number of plans in one test. Failing to converge is a bug.
const PLANS_MAX: usize = 5_000;

/// How a container attempt behaves once started.
#[derive(Clone, Copy, Debug)]
pub(super) enum Behavior {
    /// Runs until stopped, then exits with 0.
    Serve,
    /// Exits after this many seconds, with this code.
    Exit(i64, i32),
    /// Runs and ignores the stop signal.
    IgnoreSignals,
    /// Runs until stopped, then takes this many seconds to exit with 0.
    Drain(i64),
    /// Fails to start.
    Unstartable,
    /// Cannot be started, because an earlier start was interrupted.
    Interrupted,
}

/// Chooses the behaviour of a container attempt.
pub(super) type Script = fn(&str, u32) -> Behavior;

/// Chooses a container's probe result at a given second of the test.
pub(super) type Probes = fn(&str, i64) -> bool;

mod runtime;
mod timing;

pub(super) struct World {
    pub(super) now: Timestamp,
    pub(super) start: Timestamp,
    pub(super) object: Option<Value>,
    pub(super) observed: Observed,
    /// The history as persisted on disk.
    pub(super) history: PodHistory,
    memory: PodHistory,
    results: Vec<StepResult>,
    pub(super) references: References,
    pub(super) node: NodeInfo,
    pub(super) refused: Option<PodFailure>,
    pub(super) evicted: Option<Eviction>,
    pub(super) script: Script,
    /// Overrides `script` for all attempts of a container.
    pub(super) behaviors: BTreeMap<String, Behavior>,
    /// What the containers notice, in order, as `second action container`.
    pub(super) timeline: Vec<String>,
    /// Whether this is a static pod whose manifest is gone.
    pub(super) is_removed: bool,
    pub(super) probes: Probes,
    /// The images that the registry has.
    pub(super) registry: BTreeSet<String>,
    /// Env files in volumes, by path.
    pub(super) files: BTreeMap<&'static str, &'static str>,
    /// Recorded Events in order, as `second reason field_path message`.
    pub(super) events: Vec<String>,
    /// Executed steps in order, as `second step`.
    pub(super) steps: Vec<String>,
    /// Names of steps that fail.
    pub(super) broken: BTreeSet<&'static str>,
    /// The CPU quota of the pod cgroup.
    pub(super) pod_quota: Option<i64>,
    /// The CPU quota of each container's latest attempt, by name.
    pub(super) quotas: BTreeMap<String, Option<i64>>,
    /// Number of status writes.
    pub(super) writes: usize,
    /// The kubelet crashes once, after this many more steps.
    pub(super) crash_after: Option<usize>,
    planned: usize,
    /// The containers that will not exit within the grace period of their stop.
    doomed: BTreeSet<String>,
    /// Step sequences in flight.
    flights: Vec<RunningSequence>,
    /// Seed for interleaving the sequences at random. `None` runs them one after another.
    pub(super) seed: Option<u64>,
    /// Whether a container's exit is observed while other steps are still in flight.
    pub(super) exits_between_steps: bool,
}

/// A step sequence in flight.
struct RunningSequence {
    key: SequenceKey,
    deadline: Option<Timestamp>,
    steps: VecDeque<Step>,
    /// When the first step ends, once it has begun.
    busy_until: Option<Timestamp>,
    results: Vec<StepResult>,
}

impl World {
    pub(super) fn new(spec: Value, script: Script) -> Self {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let object = json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u", "generation": 1, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": spec, "status": {"phase": "Pending"},
        });
        let node = NodeInfo {
            name: "n1".into(),
            addresses: vec![[192, 0, 2, 1].into()],
            pods_dir: "/pods".into(),
            logs_dir: "/logs".into(),
            cgroup_root: "/kubepods".into(),
            memory_bytes: 8 << 30,
            runtime: "containerd".into(),
            ..NodeInfo::default()
        };
        Self {
            now: start,
            start,
            object: Some(object),
            observed: Observed::default(),
            history: PodHistory::default(),
            memory: PodHistory::default(),
            results: Vec::new(),
            references: References { services: Some(Vec::new()), ..References::default() },
            node,
            refused: None,
            evicted: None,
            script,
            behaviors: BTreeMap::new(),
            timeline: Vec::new(),
            is_removed: false,
            probes: |_, _| true,
            registry: BTreeSet::from(["img:1".to_owned(), "img:2".to_owned()]),
            files: BTreeMap::new(),
            events: Vec::new(),
            steps: Vec::new(),
            broken: BTreeSet::new(),
            pod_quota: None,
            quotas: BTreeMap::new(),
            writes: 0,
            crash_after: None,
            planned: 0,
            doomed: BTreeSet::new(),
            flights: Vec::new(),
            seed: None,
            exits_between_steps: false,
        }
    }

    pub(super) fn second(&self) -> i64 {
        self.now.duration_since(self.start).as_secs()
    }

    pub(super) fn status(&self) -> &Value {
        &self.object.as_ref().expect("the pod exists")["status"]
    }

    pub(super) fn running(&self) -> BTreeSet<&str> {
        let runs = |one: &&Container| matches!(one.state, ContainerState::Running { .. });
        self.observed.containers.iter().filter(runs).map(|one| one.name.as_str()).collect()
    }

    /// Simulates `kubectl delete`.
    pub(super) fn delete(&mut self, grace: i64) {
        let at = api::meta::time(later(self.now, seconds(grace)));
        let meta = &mut self.object.as_mut().expect("the pod exists")["metadata"];
        meta["deletionTimestamp"] = at.into();
        meta["deletionGracePeriodSeconds"] = grace.into();
    }

    /// Simulates a reboot: all containers stop and their exits are not observed.
    pub(super) fn reboot(&mut self) {
        self.restart();
        let now = self.now;
        self.observed.network = None;
        self.observed.sandboxes.iter_mut().for_each(|one| one.ready = false);
        for one in &mut self.observed.containers {
            if let ContainerState::Running { started_at, .. } = one.state {
                one.state = ContainerState::Exited(Exit {
                    code: None,
                    oom_killed: false,
                    started_at,
                    finished_at: now,
                    message: None,
                });
            }
        }
    }

    /// Simulates a kubelet restart.
    pub(super) fn restart(&mut self) {
        self.memory = self.history.clone();
        self.results.clear();
        self.flights.clear();
        self.observed.volumes.clear();
        self.observed.tokens.clear();
    }

    /// Plans and executes steps, advancing the clock whenever nothing is left to do, until second `until`.
    pub(super) fn run_to(&mut self, until: i64) {
        while self.object.is_some() {
            let plan = self.plan();
            if plan.finished {
                self.object = None;
                return;
            }
            let wake_at = plan.wake_at;
            let wrote = plan.status.is_some();
            self.start_sequences(plan.sequences);
            if !self.runnable().is_empty() {
                self.act();
                if self.exits_between_steps {
                    self.apply_exits();
                }
                continue;
            }
            if wrote {
                // Plan again with the written status.
                continue;
            }
            let next = self.next(wake_at).unwrap_or(Timestamp::MAX);
            let end = later(self.start, seconds(until));
            self.now = next.clamp(self.now, end);
            self.apply_exits();
            if self.now >= end {
                return;
            }
        }
    }

    fn plan(&mut self) -> Plan {
        self.planned += 1;
        assert!(
            self.planned < PLANS_MAX,
            "the pod does not converge: {:#?}",
            &self.steps[self.steps.len().saturating_sub(20)..]
        );
        let pod = Pod::from(self.object.as_ref().expect("the pod exists").clone());
        let results = std::mem::take(&mut self.results);
        let in_flight: BTreeSet<SequenceKey> = self.flights.iter().map(|flight| flight.key.clone()).collect();
        let input = Input {
            pod: &pod,
            observed: &self.observed,
            history: &self.memory,
            results: &results,
            in_flight: &in_flight,
            references: &self.references,
            node: &self.node,
            rejection: self.refused.as_ref(),
            pending: None,
            evicted: self.evicted.as_ref(),
            now: self.now,
        };
        let plan = if self.is_removed { plan_removed(&input, None) } else { plan(&input) };
        self.memory = plan.history.clone();
        if plan.persist {
            let text = serde_json::to_string(&plan.history).unwrap();
            self.history = serde_json::from_str(&text).unwrap();
            assert_eq!(self.history, plan.history, "the history survives serialization");
        }
        let second = self.second();
        for event in &plan.events {
            self.events.push(format!("{second} {} {} {}", event.reason, event.field_path, event.message));
        }
        if let Some(status) = &plan.status {
            self.write_status(status);
        }
        plan
    }

    /// Stores a status, and checks that the API server would accept it.
    fn write_status(&mut self, status: &Value) {
        let object = self.object.as_mut().expect("the pod exists");
        let mut old = object.clone();
        // The API server sets the class when it creates the pod.
        old["status"]["qosClass"] = status["qosClass"].clone();
        object["status"] = status.clone();
        self.writes += 1;

        let mut errors = Errors::new();
        POD.hooks().validate_subresource.unwrap()("status", object, &old, &mut errors);
        assert!(errors.is_empty(), "{errors:?}: {status:#}");
    }

    /// Returns the indices of the sequences that are not waiting for a slow step.
    fn runnable(&self) -> Vec<usize> {
        (0..self.flights.len()).filter(|index| self.flights[*index].busy_until <= Some(self.now)).collect()
    }

    fn behavior(&self, name: &str, attempt: u32) -> Behavior {
        self.behaviors.get(name).copied().unwrap_or_else(|| (self.script)(name, attempt))
    }

    /// Starts step sequences as the pod worker does.
    fn start_sequences(&mut self, sequences: Vec<StepSequence>) {
        for sequence in sequences {
            let running = self.flights.iter().position(|flight| flight.key == sequence.key);
            let stays = |flight: &RunningSequence| match (flight.deadline, sequence.deadline) {
                (_, None) => true,
                (running, Some(requested)) => running.is_some_and(|running| running <= requested),
            };
            match running {
                Some(at) if stays(&self.flights[at]) => continue,
                Some(at) => {
                    let displaced = self.flights.remove(at);
                    self.results.extend(displaced.results);
                }
                None => {}
            }
            let flight = RunningSequence {
                key: sequence.key,
                deadline: sequence.deadline,
                steps: sequence.steps.into(),
                busy_until: None,
                results: Vec::new(),
            };
            self.flights.push(flight);
        }
    }

    /// Executes the next step of the first sequence, or of a random one. Results are delivered when the sequence ends.
    fn act(&mut self) {
        let runnable = self.runnable();
        let at = runnable[self.random_index(runnable.len())];

        let has_begun = self.flights[at].busy_until.take().is_some();
        if !has_begun && let Some(step) = self.flights[at].steps.front().cloned() {
            let duration = self.begin(&step);
            if !duration.is_zero() {
                self.flights[at].busy_until = Some(later(self.now, duration));
                return;
            }
        }

        let step = self.flights[at].steps.pop_front();
        let mut ended = self.flights[at].steps.is_empty();
        if let Some(step) = step {
            let started_at = self.now;
            let outcome = self.step(&step);
            ended |= matches!(outcome, Outcome::Failed { .. });
            let name = format!("{step:?}");
            let name = name.split([' ', '(', '{']).next().unwrap_or_default().to_owned();
            self.steps.push(format!("{} {name}", self.second()));
            self.flights[at].results.push(StepResult { step, started_at, finished_at: self.now, outcome });
        }
        if ended {
            let flight = self.flights.remove(at);
            self.results.extend(flight.results);
        }
        if let Some(left) = &mut self.crash_after {
            *left -= 1;
            if *left == 0 {
                self.crash_after = None;
                self.restart();
            }
        }
    }

    /// Returns a random number below `count`, or 0 without a seed.
    fn random_index(&mut self, count: usize) -> usize {
        let Some(seed) = &mut self.seed else { return 0 };
        // Advance the xorshift generator.
        *seed ^= *seed << 13;
        *seed ^= *seed >> 7;
        *seed ^= *seed << 17;
        usize::try_from(*seed % count.max(1) as u64).unwrap_or_default()
    }

    /// Returns the time of the next wake-up, container exit or end of a step.
    fn next(&self, wake: Option<Timestamp>) -> Option<Timestamp> {
        if let Some(wake) = wake {
            assert!(wake > self.now, "the plan has no steps but a wake-up time in the past");
        }
        let ends = self.observed.containers.iter().filter_map(|one| self.end_of(one).map(|(at, _)| at));
        ends.chain(wake).chain(self.flights.iter().filter_map(|flight| flight.busy_until)).min()
    }

    fn end_of(&self, one: &Container) -> Option<(Timestamp, i32)> {
        match (&one.state, self.behavior(&one.name, one.attempt)) {
            (ContainerState::Running { started_at, .. }, Behavior::Exit(after, code)) => {
                Some((later(*started_at, seconds(after)), code))
            }
            _ => None,
        }
    }

    fn apply_exits(&mut self) {
        for at in 0..self.observed.containers.len() {
            let one = &self.observed.containers[at];
            let (Some((end, code)), ContainerState::Running { started_at, .. }) = (self.end_of(one), one.state.clone())
            else {
                continue;
            };
            if end <= self.now {
                let exit = Exit { code: Some(code), oom_killed: false, started_at, finished_at: end, message: None };
                self.observed.containers[at].state = ContainerState::Exited(exit);
            }
        }
    }

    /// Creates, updates or deletes a ConfigMap.
    pub(super) fn config_map(&mut self, name: &str, data: Option<Value>) {
        let found = data.map_or(Reference::Missing, |data| Reference::Found(json!({"data": data}).into()));
        self.references.config_maps.insert(name.to_owned(), found);
    }
}

/// Returns the sequence key of a container.
pub(super) fn container_key(name: &str) -> SequenceKey {
    SequenceKey::Container(name.to_owned())
}
