//! Generates the steps of a scheduling scenario from a seed.
//!
//! Upstream leaves ties to chance, so a scenario has none: pending pods have distinct priorities, and the pods that
//! start out bound have distinct start times.

use std::collections::{BTreeMap, BTreeSet};

use cluster::SeededRng;
use serde_json::{Value, json};

use super::manifests::{self, HOST, NODE_NAMES, NODES, PODS, PRIORITIES, PodShape, Rule, Write, ZONE};
use super::side::{PodState, PodStates};

const APPS: [&str; 2] = ["red", "blue"];
const ZONES: [&str; 2] = ["east", "west"];

/// One change, after which the schedulers are compared.
pub(super) struct Step {
    pub(super) description: String,
    pub(super) writes: Vec<Write>,
}

impl Step {
    fn patch(collection: &str, name: &str, patch: Value) -> Self {
        let description = format!("patch {name} {patch}");
        Self { description, writes: vec![Write::Patch(format!("{collection}/{name}"), patch)] }
    }

    fn delete(collection: &str, name: &str) -> Self {
        Self { description: format!("delete {name}"), writes: vec![Write::Delete(format!("{collection}/{name}"))] }
    }
}

pub(super) struct Scenario {
    pub(super) number: usize,
    rng: SeededRng,
    nodes: BTreeSet<&'static str>,
    /// Every pod created so far.
    pods: BTreeMap<String, PodShape>,
    unused_priorities: Vec<u64>,
    has_claim: bool,
    /// The step that makes a new node ready. Within one step, it would race with the retries that the node triggers.
    follow_up: Option<Step>,
}

impl Scenario {
    pub(super) fn new(seed: u64, number: usize) -> Self {
        Self {
            number,
            rng: crate::seed::case_rng(seed, &format!("scenario {number}")),
            nodes: BTreeSet::new(),
            pods: BTreeMap::new(),
            unused_priorities: (0..PRIORITIES).collect(),
            has_claim: false,
            follow_up: None,
        }
    }

    /// Creates a disruption budget, and nodes that are mostly full.
    pub(super) fn set_up(&mut self) -> Vec<Step> {
        let app = self.app();
        let allowed = self.rng.below(3);
        let description = format!("allow {allowed} disruptions of {app}");
        let mut steps = vec![Step { description, writes: manifests::budget(app, allowed) }];

        for node in &NODE_NAMES[..*self.rng.pick(&[1, 2, 2, 3])] {
            steps.push(self.create_node(node));
            steps.extend(self.follow_up.take());
            for _ in 0..2 {
                steps.push(self.create_bound_pod(node));
            }
        }
        steps
    }

    pub(super) fn next_step(&mut self, states: &PodStates) -> Step {
        if let Some(step) = self.follow_up.take() {
            return step;
        }

        loop {
            let step = match self.rng.below(20) {
                0..8 => Some(self.create_pending_pod()),
                8..11 => self.remove_victim(states),
                11..15 => self.change_pod(states),
                15..19 => Some(self.change_node()),
                _ => self.create_claim(),
            };
            if let Some(step) = step {
                return step;
            }
        }
    }

    /// Returns whether a pod could invalidate a higher-priority pod's nomination in a way that upstream overlooks.
    pub(super) fn may_block_nominee(&self, name: &str, states: &PodStates) -> bool {
        let pod = self.pods[name];
        let nominees = states.iter().filter(|(_, state)| matches!(state, PodState::Nominated(_)));

        nominees.map(|(name, _)| self.pods[name]).filter(|nominee| nominee.priority > pod.priority).any(
            |nominee| match (nominee.rule, pod.rule) {
                (Rule::Spread { app, .. } | Rule::Avoid { app, key: ZONE }, _) if app == pod.app => true,
                (_, Rule::Avoid { app, key: ZONE }) => app == nominee.app,
                // Upstream can skip its affinity filter for a pod without terms, even on the nominated node.
                (Rule::Avoid { app, .. }, rule) => {
                    app == pod.app && !matches!(rule, Rule::Avoid { .. } | Rule::Near { .. })
                }
                rules => rules == (Rule::Claim, Rule::Claim),
            },
        )
    }

    fn create_node(&mut self, name: &'static str) -> Step {
        let zone = self.zone();
        self.nodes.insert(name);
        self.follow_up = Some(Step::patch(NODES, name, json!({ "spec": { "taints": null } })));
        Step { description: format!("create node {name} in {zone}"), writes: vec![manifests::node(name, zone)] }
    }

    fn change_node(&mut self) -> Step {
        let name = *self.rng.pick(&NODE_NAMES);
        if !self.nodes.contains(name) {
            return self.create_node(name);
        }

        let patch = match self.rng.below(8) {
            0 => {
                self.nodes.remove(name);
                return Step::delete(NODES, name);
            }
            1 | 2 => {
                let status = json!({ "status": { "allocatable": { "cpu": self.rng.pick(&["2", "5", "6"]) } } });
                return Step::patch(NODES, &format!("{name}/status"), status);
            }
            3 => json!({ "metadata": { "labels": { ZONE: self.zone() } } }),
            4 => json!({ "spec": { "taints": [{ "key": "lost", "effect": "NoSchedule" }] } }),
            5 => json!({ "spec": { "unschedulable": true } }),
            _ => json!({ "spec": { "taints": null, "unschedulable": null } }),
        };
        Step::patch(NODES, name, patch)
    }

    fn create_bound_pod(&mut self, node: &str) -> Step {
        let avoid = Rule::Avoid { app: self.app(), key: HOST };
        let shape = PodShape {
            app: self.app(),
            priority: *self.rng.pick(&[0, 0, 10, 20]),
            milli_cpu: *self.rng.pick(&[1000, 1500, 2000]),
            rule: *self.rng.pick(&[Rule::Plain, Rule::Plain, Rule::Plain, avoid]),
        };
        let name = self.register(shape);
        let mut pod = manifests::pod(&name, shape, "");
        pod["spec"]["nodeName"] = node.into();

        let started = format!("2020-01-01T00:{:02}:{:02}Z", self.rng.below(60), self.pods.len());
        let status = Write::Patch(format!("{PODS}/{name}/status"), json!({ "status": { "startTime": started } }));
        let description = format!("create {name} on {node}, started {started}: {shape:?}");
        Step { description, writes: vec![Write::Create(PODS, pod), status] }
    }

    fn create_pending_pod(&mut self) -> Step {
        let priority = *self.rng.pick(&self.unused_priorities);
        self.unused_priorities.retain(|unused| *unused != priority);

        let shape = PodShape {
            app: self.app(),
            priority,
            milli_cpu: *self.rng.pick(&[200, 1000, 2000, 3000]),
            rule: self.rule(),
        };
        let name = self.register(shape);
        let pod = manifests::pod(&name, shape, &self.claim_name());
        Step { description: format!("create {name}: {shape:?}"), writes: vec![Write::Create(PODS, pod)] }
    }

    fn app(&mut self) -> &'static str {
        self.rng.pick::<&str>(&APPS)
    }

    fn zone(&mut self) -> &'static str {
        self.rng.pick::<&str>(&ZONES)
    }

    fn rule(&mut self) -> Rule {
        let app = self.app();
        let key = *self.rng.pick(&[HOST, HOST, ZONE]);
        match self.rng.below(14) {
            0..3 => Rule::Avoid { app, key },
            3..5 => Rule::HostPort,
            5..7 => Rule::Claim,
            7 => Rule::Spread { app, key },
            8 => Rule::Near { app, key },
            9 => Rule::InZone(self.zone()),
            _ => Rule::Plain,
        }
    }

    /// Records a new pod, and returns its name.
    fn register(&mut self, shape: PodShape) -> String {
        let name = format!("s{}-p{}", self.number, self.pods.len());
        self.pods.insert(name.clone(), shape);
        name
    }

    fn pick_pod<'a>(&mut self, states: &'a PodStates, accepts: fn(&PodState) -> bool) -> Option<&'a String> {
        let names: Vec<&String> = states.iter().filter(|(_, state)| accepts(state)).map(|(name, _)| name).collect();
        (!names.is_empty()).then(|| *self.rng.pick(&names))
    }

    /// Does what a kubelet does once a victim's containers have stopped.
    fn remove_victim(&mut self, states: &PodStates) -> Option<Step> {
        let name = self.pick_pod(states, |state| matches!(state, PodState::Preempted(_)))?;
        Some(Step::delete(PODS, name))
    }

    fn change_pod(&mut self, states: &PodStates) -> Option<Step> {
        let name = self.pick_pod(states, |state| !matches!(state, PodState::Preempted(_)))?;
        let is_running = matches!(&states[name], PodState::Bound(node) if self.nodes.contains(node.as_str()));

        Some(match self.rng.below(4) {
            0 if is_running => {
                Step::patch(PODS, &format!("{name}/status"), json!({ "status": { "phase": "Succeeded" } }))
            }
            1 if is_running => {
                let smaller = json!({ "spec": { "containers": manifests::containers(100) } });
                Step::patch(PODS, &format!("{name}/resize"), smaller)
            }
            2 => {
                let pod = self.pods.get_mut(name)?;
                pod.app = APPS.into_iter().find(|app| *app != pod.app)?;
                Step::patch(PODS, name, json!({ "metadata": { "labels": { "app": pod.app } } }))
            }
            _ => Step::delete(PODS, name),
        })
    }

    fn claim_name(&self) -> String {
        format!("claim-{}", self.number)
    }

    fn create_claim(&mut self) -> Option<Step> {
        if self.has_claim {
            return None;
        }

        self.has_claim = true;
        Some(Step { description: "create the claim".to_owned(), writes: manifests::bound_claim(&self.claim_name()) })
    }
}
