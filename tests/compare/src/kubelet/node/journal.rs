//! Everything that has been seen of one running case.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::time::Instant;

use compare::{Facts, Order};
use serde_json::Value;

use crate::json::text;
use crate::kubelet::case::Case;

/// Parts of the warnings that a busy kubelet reports if its watch of a Secret or ConfigMap has not started yet, or has
/// stopped already. They do not affect the pod.
const CACHE_RACES: [&str; 2] = [" cache: timed out waiting for the condition", "\" not registered"];

/// Something that happened in a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Milestone {
    Started,
    /// A hook began, or a probe ran for the first time in this run.
    Called(String),
    /// A hook returned, or a startup probe succeeded.
    Returned(String),
    Signaled(String),
    Exited(i32),
    Killed,
}

/// What is known from inside one container.
#[derive(Debug, Default)]
pub(super) struct Inside {
    /// The connection to the main process, while it runs.
    pub(super) process: Option<TcpStream>,
    pub(super) runs: usize,
    /// When the first run was created, in clock ticks.
    pub(super) created: Option<u64>,
    pub(super) is_exiting: bool,
    pub(super) view: Facts,
    pub(super) awaits_view: bool,
    /// How often each probe and hook has run.
    pub(super) call_counts: BTreeMap<String, usize>,
    /// What the latest call of each probe and hook saw.
    pub(super) call_views: BTreeMap<String, Facts>,
    /// The probes that have run since the last exit.
    pub(super) probed: BTreeSet<String>,
    /// The probe that fails until the next exit.
    pub(super) failing_probe: Option<String>,
}

impl Inside {
    pub(super) fn order(&self, order: &Order) {
        if let Some(process) = &self.process {
            // If the process is gone, the thread that reads from it records that.
            let _ = compare::send(process, order);
        }
    }
}

#[derive(Debug)]
pub(super) struct Journal {
    pub(super) case: Case,
    /// The latest state of the pod.
    pub(super) pod: Value,
    pub(super) is_deleted: bool,
    /// The phases that the pod has been in, in order.
    pub(super) phases: Vec<String>,
    /// The pod's address. The status drops it at the end.
    pub(super) address: Option<String>,
    /// The latest message of each of the pod's events, by `TYPE REASON`.
    pub(super) events: BTreeMap<String, String>,
    pub(super) containers: BTreeMap<String, Inside>,
    /// The milestones of all containers, in order.
    pub(super) milestones: Vec<(String, Milestone)>,
    /// When something new last happened.
    pub(super) progressed: Instant,
}

impl Journal {
    pub(super) fn new(case: &Case) -> Self {
        Self {
            case: case.clone(),
            pod: case.pod.clone(),
            is_deleted: false,
            phases: Vec::new(),
            address: None,
            events: BTreeMap::new(),
            containers: BTreeMap::new(),
            milestones: Vec::new(),
            progressed: Instant::now(),
        }
    }

    pub(super) fn inside(&mut self, container: &str) -> &mut Inside {
        self.containers.entry(container.to_owned()).or_default()
    }

    pub(super) fn has_processes(&self) -> bool {
        self.containers.values().any(|inside| inside.process.is_some())
    }

    pub(super) fn record(&mut self, container: &str, milestone: Milestone) {
        self.milestones.push((container.to_owned(), milestone));
        self.progressed = Instant::now();
    }

    /// Orders a container to exit, if it is running.
    pub(super) fn exit(&mut self, container: &str, code: i32) {
        let inside = self.inside(container);
        inside.order(&Order::Exit(code));
        self.on_exit(container, Milestone::Exited(code));
    }

    pub(super) fn on_exit(&mut self, container: &str, milestone: Milestone) {
        let inside = self.inside(container);
        if inside.process.take().is_none() {
            return;
        }

        inside.is_exiting = false;
        inside.awaits_view = false;
        inside.failing_probe = None;
        inside.probed.clear();
        self.record(container, milestone);
    }

    pub(super) fn on_pod(&mut self, mut event: Value) {
        self.is_deleted = event["type"] == "DELETED";
        self.pod = event["object"].take();

        let status = &self.pod["status"];
        self.phases.push(text(&status["phase"]).to_owned());
        self.phases.dedup();
        if let Some(address) = status["podIP"].as_str() {
            self.address = Some(address.to_owned());
        }
    }

    pub(super) fn on_event(&mut self, mut event: Value) {
        let event = event["object"].take();
        if event["involvedObject"]["kind"] != "Pod" {
            return;
        }

        if CACHE_RACES.iter().any(|words| text(&event["message"]).contains(words)) {
            return;
        }

        let name = format!("{} {}", text(&event["type"]), text(&event["reason"]));
        if self.events.insert(name, text(&event["message"]).to_owned()).is_none() {
            self.progressed = Instant::now();
        }
    }
}
