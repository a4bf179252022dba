//! Checks whether this node can run pods: containerd, the kubelet's host checks, and the Node's conditions.

use std::path::PathBuf;
use std::sync::Arc;

use api_json::Value;
use api_views::Node;
use container_runtime::ContainerRuntime;
use health_types::host::CHECK_NAMES;
use kubelet::host_checks::HostChecks;
use kubelet::{KubeletContext, PressureTimes};
use node_base::errors::error_chain;
use node_base::handles::problems::Problem;
use tokio::sync::{OnceCell, watch};
use tokio::time::timeout;

use super::{PROBE_TIMEOUT, disks};

/// The parts of the kubelet that the health checks read.
#[derive(Clone)]
pub struct KubeletHandles {
    name: String,
    runtime: Arc<dyn ContainerRuntime>,
    pub(super) host_checks: Arc<HostChecks>,
    node: watch::Receiver<Option<Arc<Value>>>,
    rejection: watch::Receiver<Option<String>>,
    pressure: watch::Receiver<PressureTimes>,
    pub(super) images_dir: Arc<OnceCell<Option<PathBuf>>>,
}

impl KubeletHandles {
    /// Clones the handles from the kubelet.
    pub fn of(kubelet: &KubeletContext) -> Self {
        Self {
            name: kubelet.node.name.clone(),
            runtime: kubelet.runtime.client.clone(),
            host_checks: kubelet.node.host_checks.clone(),
            node: kubelet.node.object.subscribe(),
            rejection: kubelet.node.rejection.subscribe(),
            pressure: kubelet.node.pressure.subscribe(),
            images_dir: kubelet.images.dir.clone(),
        }
    }
}

pub(crate) async fn check(kubelet: Option<&KubeletHandles>) -> Vec<Problem> {
    let Some(kubelet) = kubelet else { return Vec::new() };

    let mut problems = Vec::from_iter(check_runtime(kubelet).await);
    let report = kubelet.host_checks.report();
    for (part, name) in CHECK_NAMES {
        // A node may lack an optional feature. `mesh check` mentions those.
        let mut blocking = report.iter().flat_map(|report| &report.problems).filter(|problem| problem.blocks_pods);
        if let Some(problem) = blocking.find(|problem| problem.part == part) {
            problems.push(Problem::fail(name, &problem.message, format!("on {}: {}", kubelet.name, problem.fix)));
        }
    }

    if let Some(rejection) = kubelet.rejection.borrow().as_ref() {
        let fix = "correct the setting, admission policy or webhook that the message names; the node keeps trying";
        problems.push(Problem::fail("node", format!("the Node is not Ready: {rejection}"), fix));
    }

    // The Ready condition would only repeat the problems above.
    if problems.is_empty() {
        problems.extend(own_conditions(kubelet).into_iter().filter(|problem| problem.name != disks::CHECK));
    }
    problems
}

async fn check_runtime(kubelet: &KubeletHandles) -> Option<Problem> {
    let message = match timeout(PROBE_TIMEOUT, kubelet.runtime.version()).await {
        Ok(Ok(_)) => return None,
        Ok(Err(error)) => format!("containerd is not responding: {}", error_chain(&error)),
        Err(_) => "containerd is not responding".to_owned(),
    };

    let fix = format!("run `systemctl restart containerd` on {}; containers keep running", kubelet.name);
    Some(Problem::fail("containerd", message, fix))
}

/// Returns the warning for the Node's DiskPressure, if the kubelet has found the disk short since this process started.
/// The condition also outlasts a restart, after which it says nothing about the disk.
pub(crate) fn disk_pressure(kubelet: &KubeletHandles) -> Option<Problem> {
    let was_short = kubelet.pressure.borrow().keys().any(|signal| signal.is_disk());
    if !was_short {
        return None;
    }

    own_conditions(kubelet).into_iter().find(|problem| problem.name == disks::CHECK)
}

fn own_conditions(kubelet: &KubeletHandles) -> Vec<Problem> {
    let node = kubelet.node.borrow().clone();
    node.map(|node| of_conditions(&kubelet.name, Node::of(&node))).unwrap_or_default()
}

/// Returns the problems that a kubelet has reported in its Node's conditions.
pub(super) fn of_conditions(name: &str, node: &Node) -> Vec<Problem> {
    let mut problems = Vec::new();

    for condition in node.status().conditions().iter() {
        // A pressure condition has a minimum duration, so it can outlast its cause.
        let evicts = |resource: &str| format!("pods are evicted for lack of {resource}, or were in the last 5 minutes");
        let unload = || format!("stop processes on {name}, or move pods to other nodes");

        let problem = match (condition.type_(), condition.status()) {
            ("Ready", "False") => {
                let message = format!("the Node is NotReady: {}", condition.message());
                Problem::fail("node", message, format!("run `mesh check` on {name}"))
            }
            ("DiskPressure", "True") => Problem::warn(disks::CHECK, evicts("disk space"), disks::free_space_fix(name)),
            ("MemoryPressure", "True") => Problem::warn("memory", evicts("memory"), unload()),
            ("PIDPressure", "True") => Problem::warn("processes", evicts("process IDs"), unload()),
            _ => continue,
        };
        problems.push(problem.on(name));
    }
    problems
}
