//! The part of the comparison that runs on a node, inside the namespaces of `data/kubelet/node.sh`.

mod api;
mod director;
mod event_lag;
mod facts;
mod host;
mod journal;
mod layer;
mod registry;
mod settle;
mod trial;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{io, thread};

use anyhow::{Result, anyhow, bail, ensure};
use cluster::eventually;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use self::api::Api;
use self::event_lag::EventLag;
use self::host::{Host, PodMounts};
use self::journal::Journal;
use self::registry::Registry;
use crate::files::read_text;
use crate::json::{items, text};
use crate::kubelet::case::{Case, NODE, containers, empty_pod, stand_in};
use crate::kubelet::results::{Observation, Results, Side, WHOLE_NODE};

/// The command line argument that selects this part.
pub(crate) const ARGUMENT: &str = "--on-node";

/// How long a node may take to become Ready on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(180);

/// Progress is printed after this many cases.
const PROGRESS_INTERVAL: usize = 50;

/// The journal of each running case, by name.
type Journals = Arc<Mutex<BTreeMap<String, Arc<Mutex<Journal>>>>>;

/// A node's work, which arrives on standard input.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Assignment {
    pub(crate) side: Side,
    pub(crate) data: PathBuf,
    pub(crate) results: Results,
    pub(crate) parallel: u8,
    pub(crate) cases: Vec<Case>,
}

/// What the cases on a node share.
struct Node {
    host: Host,
    registry: Arc<Registry>,
    journals: Journals,
    event_lag: Arc<Mutex<EventLag>>,
}

/// The cases that have not started, and the host ports of those that are running.
struct Queue<'a> {
    waiting: Vec<&'a Case>,
    used_ports: BTreeSet<u64>,
}

pub(crate) fn run() -> Result<()> {
    ensure!(nix::unistd::gethostname()? == NODE, "{ARGUMENT} is for internal use");
    let assignment: Assignment = compare::receive(&mut io::stdin().lock())?;
    thread::spawn(|| {
        // The pipe closes if the parent is killed.
        let _ = io::stdin().read_line(&mut String::new());
        std::process::exit(2);
    });

    // The node's mount namespace began as a copy of the host's, which may have the mounts of other clusters' pods.
    let inherited_mounts = PodMounts::current()?;

    let node = Node::start(&assignment)?;
    let queue = Mutex::new(Queue { waiting: assignment.cases.iter().collect(), used_ports: BTreeSet::new() });
    thread::scope(|scope| {
        let workers: Vec<_> =
            (0..assignment.parallel).map(|_| scope.spawn(|| node.work(&assignment, &queue))).collect();
        workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| anyhow!("a worker panicked"))?)
    })?;

    let mut leftovers = Observation::default();
    leftovers.push("empty", host::node_leftovers(&inherited_mounts));
    assignment.results.add_observation(assignment.side, WHOLE_NODE, leftovers)
}

impl Node {
    fn start(assignment: &Assignment) -> Result<Self> {
        let node = Self {
            host: Host::new(assignment.side)?,
            registry: Registry::start()?,
            journals: Arc::default(),
            event_lag: Arc::default(),
        };
        director::start(node.journals.clone())?;

        let mut api = eventually("a Ready node", READY_TIMEOUT, || {
            let mut api = Api::connect()?;
            let status = api.get(&format!("nodes/{NODE}"))?["status"].take();
            let ready = items(&status["conditions"]).iter().find(|condition| condition["type"] == "Ready");
            ensure!(ready.is_some_and(|ready| ready["status"] == "True"), "the condition is {ready:?}");
            Ok(api)
        })?;

        let settings = json!({"kubelet": read_text(&assignment.data.join("kubelet.yaml"))?});
        api.create(
            "kube-system",
            json!({"kind": "ConfigMap", "metadata": {"name": "kubelet-config"}, "data": settings}),
        )?;

        node.watch()?;
        node.run_first_pod()?;
        Ok(node)
    }

    fn watch(&self) -> Result<()> {
        let journals = self.journals.clone();
        api::watch("pods", move |change| deliver(&journals, change, Journal::on_pod))?;

        let journals = self.journals.clone();
        let lag = self.event_lag.clone();
        api::watch("events", move |change| {
            lag.lock().on_event(&change["object"]);
            deliver(&journals, change, Journal::on_event);
        })
    }

    /// Pulls the shared image, and proves that pods can be observed. Two broken nodes would otherwise match.
    fn run_first_pod(&self) -> Result<()> {
        let mut case = Case { name: "first".to_owned(), pod: empty_pod(), ..Case::default() };
        case.pod["spec"]["containers"] = json!([stand_in(&case.name, "app")]);

        let observation = trial::run(self, &case);
        if observation.error.is_some() || observation.value(0, "app: status ready") != "true" {
            bail!("a plain pod does not run: {} {:?}", observation.error.unwrap_or_default(), observation.warnings);
        }

        Ok(())
    }

    /// Runs cases until none can start. A case that waits for a port is left to the worker that holds the port.
    fn work(&self, assignment: &Assignment, queue: &Mutex<Queue<'_>>) -> Result<()> {
        loop {
            let Some(case) = queue.lock().take(assignment.side) else { return Ok(()) };
            assignment.results.add_observation(assignment.side, &case.name, trial::run(self, case))?;

            let released = host_ports(case);
            queue.lock().used_ports.retain(|port| !released.contains(port));
        }
    }
}

impl<'a> Queue<'a> {
    fn take(&mut self, side: Side) -> Option<&'a Case> {
        let position = self.waiting.iter().position(|case| host_ports(case).is_disjoint(&self.used_ports))?;
        let case = self.waiting.remove(position);
        self.used_ports.extend(host_ports(case));

        if self.waiting.len().is_multiple_of(PROGRESS_INTERVAL) {
            eprintln!("{}: {} cases left to start", side.name(), self.waiting.len());
        }
        Some(case)
    }
}

/// Passes a watch event to the journal of its namespace.
fn deliver(journals: &Journals, change: Value, handle: fn(&mut Journal, Value)) {
    let journal = journals.lock().get(text(&change["object"]["metadata"]["namespace"])).cloned();
    if let Some(journal) = journal {
        handle(&mut journal.lock(), change);
    }
}

fn host_ports(case: &Case) -> BTreeSet<u64> {
    let uses_host_network = case.pod["spec"]["hostNetwork"] == true;
    let field = if uses_host_network { "containerPort" } else { "hostPort" };

    let mut ports = BTreeSet::new();
    for container in containers(&case.pod) {
        ports.extend(items(&container.spec["ports"]).iter().filter_map(|port| port[field].as_u64()));
        if uses_host_network {
            ports.extend(container.served_ports().into_iter().map(u64::from));
        }
    }

    ports
}
