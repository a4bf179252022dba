//! Whether a workload works. **Stable wire format**: a verdict is JSON, which may gain fields.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::problem::{APPLICATION, CLUSTER, Problem};

/// Identifies the topmost owner of some pods, or a pod without an owner.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkloadId {
    /// The namespace of the pods.
    pub namespace: String,
    /// The kind, which can be that of a custom resource.
    pub kind: String,
    /// The object's name.
    pub name: String,
}

impl fmt::Display for WorkloadId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}/{}", self.kind, self.namespace, self.name)
    }
}

/// Whether one workload works.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The workload.
    #[serde(flatten)]
    pub id: WorkloadId,
    /// The answer.
    pub state: State,
    /// The number of pods that are ready, reachable and listening.
    pub serving: i64,
    /// The number of pods that should serve.
    pub desired: i64,
    /// The first cause. Present exactly if the workload is down or degraded.
    pub cause: Option<Cause>,
    /// The names of the Services that lead to the workload.
    pub services: BTreeSet<String>,
}

/// The state of a workload. The worst one sorts first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// No pod serves, or clients cannot reach those that do.
    Down,
    /// Some pods serve, but something has failed.
    Degraded,
    /// Pods are starting or stopping, and still have time for that.
    Progressing,
    /// All pods serve.
    Up,
    /// No pod should run.
    Idle,
}

/// The part that has failed. A layer sorts before those that fail as its consequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Layer {
    /// The machine of a pod or of its volume.
    Node,
    /// A claim or its volume.
    Volume,
    /// A pod or one of its containers.
    Pod,
    /// The socket on a Service's target port.
    Listener,
    /// A Service's selector or ports.
    Service,
    /// An Ingress or a route of the Gateway API.
    Route,
}

/// Why a workload is down or degraded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cause {
    /// The part that has failed.
    pub layer: Layer,
    /// The object to examine, as in `Pod shop/web-0` or `Node node-2`.
    pub object: String,
    /// What is wrong.
    pub message: String,
    /// The next step.
    pub suggested_fix: String,
}

impl Cause {
    /// Returns a cause whose next step is to describe the object.
    pub fn new(layer: Layer, kind: &str, namespace: &str, name: &str, message: String) -> Self {
        let suggested_fix = format!("run `kubectl -n {namespace} describe {} {name}`", kind.to_lowercase());
        Self { layer, object: format!("{kind} {namespace}/{name}"), message, suggested_fix }
    }

    /// Returns a cause whose next step is to repair the node.
    pub fn of_node(node: &str, message: String) -> Self {
        let suggested_fix = format!("start or repair {node}; `mesh status` lists its problems");
        Self { layer: Layer::Node, object: format!("Node {node}"), message, suggested_fix }
    }

    /// Returns the node that was passed to [`Self::of_node`].
    pub fn node(&self) -> Option<&str> {
        self.object.strip_prefix("Node ")
    }

    /// Replaces the next step.
    #[must_use]
    pub fn with_fix(self, suggested_fix: impl Into<String>) -> Self {
        Self { suggested_fix: suggested_fix.into(), ..self }
    }
}

/// Returns one problem for each workload that is down or degraded.
pub fn as_problems(verdicts: &[Verdict]) -> Vec<Problem> {
    let problem = |verdict: &Verdict| {
        let cause = verdict.cause.as_ref()?;
        let problem = if verdict.state == State::Down {
            Problem::fail(APPLICATION, format!("{} is down: {}", verdict.id, cause.message), &cause.suggested_fix)
        } else {
            Problem::warn(APPLICATION, format!("{} is degraded: {}", verdict.id, cause.message), &cause.suggested_fix)
        };
        Some(problem.about(verdict.id.to_string()).on(CLUSTER))
    };
    verdicts.iter().filter_map(problem).collect()
}
