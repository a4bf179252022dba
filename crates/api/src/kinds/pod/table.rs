//! The Table columns that `kubectl get pods` prints.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/>.

use std::collections::BTreeSet;

use api_json::Value;
use jiff::Timestamp;

use super::super::Column;
use super::super::columns::{AGE, NAME, NONE, age};
use super::super::read::{indexed, is_true, items, text};
use crate::{condition, meta};

pub(super) const COLUMNS: &[Column] = &[
    NAME,
    Column::text("Ready", "Ready containers out of the total.", 0, |pod, _| {
        let summary = Summary::of(pod);
        format!("{}/{}", summary.ready, summary.total).into()
    }),
    Column::text("Status", "The aggregate status of the pod's containers.", 0, |pod, _| Summary::of(pod).reason.into()),
    Column::text("Restarts", "The number of container restarts, and the time since the last one.", 0, |pod, now| {
        Summary::of(pod).restarts(now).into()
    }),
    AGE,
    Column::text("IP", "The pod's primary IP address.", 1, |pod, _| or_none(text(pod, "/status/podIPs/0/ip"))),
    Column::text("Node", "The node that the pod is assigned to.", 1, |pod, _| or_none(text(pod, "/spec/nodeName"))),
    Column::text("Nominated Node", "The node on which preemption is making room for the pod.", 1, |pod, _| {
        or_none(text(pod, "/status/nominatedNodeName"))
    }),
    Column::text("Readiness Gates", "Satisfied readiness gates out of the total.", 1, |pod, _| gates(pod).into()),
];

fn or_none(value: &str) -> Value {
    if value.is_empty() { NONE } else { value }.into()
}

/// The values of a pod's Ready, Status and Restarts cells.
#[derive(Debug)]
struct Summary {
    ready: usize,
    total: usize,
    reason: String,
    restarts: i64,
    last: Option<Timestamp>,
}

/// The restart count of a set of containers, and their latest termination time.
#[derive(Clone, Copy, Debug, Default)]
struct Restarts {
    count: i64,
    last: Option<Timestamp>,
}

impl Restarts {
    fn add(&mut self, status: &Value) {
        self.count += status.get("restartCount").and_then(Value::as_i64).unwrap_or_default();
        self.last = self.last.max(meta::parse_time(text(status, "/lastState/terminated/finishedAt")));
    }
}

impl Summary {
    /// Computes a pod's Ready, Status and Restarts cells as kubectl shows them.
    fn of(pod: &Value) -> Self {
        let init = items(pod, "/spec/initContainers");
        let sidecars = init.iter().filter(|one| is_sidecar(one)).count();
        let mut summary = Self {
            ready: 0,
            total: items(pod, "/spec/containers").len() + sidecars,
            reason: phase(pod),
            restarts: 0,
            last: None,
        };

        let (of_init_containers, of_sidecars) = summary.initialize(pod, init);
        let initializing = summary.reason.starts_with("Init:");
        let mut restarts = of_init_containers;
        // After initialization, only the restarts of sidecars and regular containers are shown.
        if !initializing || condition::holds(pod, "Initialized") {
            restarts = of_sidecars;
            summary.run(pod, &mut restarts);
        }

        summary.restarts = restarts.count;
        summary.last = restarts.last;
        summary.apply_deletion(pod);
        summary
    }

    /// Processes init containers up to the first that has not completed or, for a sidecar, started. Returns the
    /// restarts of all of them and of the sidecars only.
    fn initialize(&mut self, pod: &Value, init: &[Value]) -> (Restarts, Restarts) {
        let mut all = Restarts::default();
        let mut of_sidecars = Restarts::default();
        let sidecars: BTreeSet<&str> =
            init.iter().filter(|one| is_sidecar(one)).map(|one| text(one, "/name")).collect();

        for (index, status) in items(pod, "/status/initContainerStatuses").iter().enumerate() {
            let sidecar = sidecars.contains(text(status, "/name"));
            all.add(status);
            if sidecar {
                of_sidecars.add(status);
            }

            let terminated = status.pointer("/state/terminated");
            if terminated.is_some_and(|terminated| exit_code(terminated) == 0) {
                continue;
            }
            if sidecar && is_true(status, "/started") {
                self.ready += usize::from(is_true(status, "/ready"));
                continue;
            }

            let waiting_reason = text(status, "/state/waiting/reason");
            self.reason = match terminated {
                Some(terminated) => format!("Init:{}", end_reason(terminated)),
                None if !waiting_reason.is_empty() && waiting_reason != "PodInitializing" => {
                    format!("Init:{waiting_reason}")
                }
                None => format!("Init:{index}/{}", init.len()),
            };
            break;
        }

        (all, of_sidecars)
    }

    /// Processes the containers in reverse, so that the first container with a reason determines the status.
    fn run(&mut self, pod: &Value, restarts: &mut Restarts) {
        let mut running = false;
        for status in items(pod, "/status/containerStatuses").iter().rev() {
            restarts.add(status);
            let waiting_reason = text(status, "/state/waiting/reason");
            let terminated = status.pointer("/state/terminated");
            match terminated {
                _ if !waiting_reason.is_empty() => waiting_reason.clone_into(&mut self.reason),
                Some(terminated) => self.reason = end_reason(terminated),
                None if is_true(status, "/ready") && status.pointer("/state/running").is_some() => {
                    running = true;
                    self.ready += 1;
                }
                None => {}
            }
        }

        if running && self.reason == "Completed" {
            self.reason = if condition::holds(pod, "Ready") { "Running" } else { "NotReady" }.to_owned();
        }
    }

    /// Overrides the status of a pod that is being deleted.
    fn apply_deletion(&mut self, pod: &Value) {
        if !meta::is_being_deleted(pod) {
            return;
        }

        if text(pod, "/status/reason") == "NodeLost" {
            "Unknown".clone_into(&mut self.reason);
        } else if !super::is_terminal(pod) {
            "Terminating".clone_into(&mut self.reason);
        }
    }

    fn restarts(&self, now: Timestamp) -> String {
        match self.last.filter(|_| self.restarts != 0) {
            Some(last) => format!("{} ({} ago)", self.restarts, age(&meta::time(last), now)),
            None => self.restarts.to_string(),
        }
    }
}

/// Returns the phase, unless there is a more specific reason.
fn phase(pod: &Value) -> String {
    if condition::of(pod, "PodScheduled").is_some_and(|one| text(one, "/reason") == "SchedulingGated") {
        return "SchedulingGated".to_owned();
    }

    let reason = text(pod, "/status/reason");
    if reason.is_empty() { text(pod, "/status/phase") } else { reason }.to_owned()
}

fn is_sidecar(container: &Value) -> bool {
    text(container, "/restartPolicy") == "Always"
}

fn exit_code(terminated: &Value) -> i64 {
    terminated.get("exitCode").and_then(Value::as_i64).unwrap_or_default()
}

fn end_reason(terminated: &Value) -> String {
    let signal = terminated.get("signal").and_then(Value::as_i64).unwrap_or_default();
    match text(terminated, "/reason") {
        "" if signal != 0 => format!("Signal:{signal}"),
        "" => format!("ExitCode:{}", exit_code(terminated)),
        reason => reason.to_owned(),
    }
}

fn gates(pod: &Value) -> String {
    let gates = items(pod, "/spec/readinessGates");
    let conditions = indexed(items(pod, "/status/conditions"), "/type");
    let found = gates.iter().filter_map(|gate| conditions.get(text(gate, "/conditionType")));
    let satisfied = found.filter(|condition| text(condition, "/status") == "True").count();
    if gates.is_empty() { NONE.to_owned() } else { format!("{satisfied}/{}", gates.len()) }
}
