//! The checker's life cycle: start the clients, assess each fault, and clean up. Every method blocks.

use std::fmt::Display;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use crate::clients::Clients;
use crate::judge::{self, Layout};
use crate::pods::leads_to;
use crate::promises::abbreviate;
use crate::recorder::Recorder;
use crate::setup::{self, Api, LEDGER, MOVABLE, NAME};
use crate::{
    Assessment, Client, Error, Impact, Incident, Observations, Outcome, Problem, Promise, Settings, Target, audit,
};

/// How long the cluster may take to recover from a fault on a busy machine.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(120);

/// How long an ejected node may take to return. Mesh holds it back for longer after each recent fault, up to 160 s.
const RETURN_LIMIT: Duration = Duration::from_secs(180);

/// How long results must be good to count as steady. Each client finishes a request in this time.
pub const STEADY_PERIOD: Duration = Duration::from_secs(10);

/// How long to wait for something that a run can do without.
const OPTIONAL_LIMIT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs clients in a cluster until [`Checker::finish`].
pub struct Checker {
    clients: Arc<Clients>,
    api: Api,
    not_checked: Vec<String>,
    layout: Mutex<Layout>,
    tasks: JoinSet<()>,
    runtime: Runtime,
}

impl Checker {
    /// Deploys the applications, and waits until their clients work. It cleans up if that fails.
    pub fn start(settings: Settings) -> Result<Self, Error> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let recorder = Recorder::new(settings.timeline.as_deref())?;
        let api = Api::open(&settings, runtime.handle().clone())?;
        // An earlier run may have been killed before its cleanup.
        setup::clean_up(&api, &settings)?;

        let old_problems = settings.nodes.iter().filter_map(|node| settings.cluster.problems(node)).flatten().collect();
        let deployed = setup::deploy(&api, &settings).inspect_err(|_| warn(setup::clean_up(&api, &settings)))?;

        let layout = Mutex::new(Layout {
            has_sites: settings.has_sites,
            pool_nodes: settings.lan.iter().flat_map(|lan| lan.nodes.clone()).collect(),
            ..Layout::default()
        });
        let clients = Arc::new(Clients {
            settings,
            recorder,
            deployed,
            old_problems: Mutex::new(old_problems),
            pods: Mutex::default(),
            node_addresses: Mutex::default(),
        });

        let tasks = runtime.block_on(async { clients.start(api.server()) });
        let mut checker = Self { clients, api, not_checked: Vec::new(), layout, tasks, runtime };
        if let Err(error) = checker.wait_for_clients() {
            warn(checker.finish());
            return Err(error);
        }
        Ok(checker)
    }

    /// Waits until the clients work. An optional client that keeps failing is stopped and listed as not checked, and
    /// any other one fails the start.
    fn wait_for_clients(&mut self) -> Result<(), Error> {
        // The user may have replaced these parts, or left no node for the volume.
        let is_optional = |client: &Client| {
            client.target.is_outside() || matches!(client.target, Target::Ingress(_) | Target::Volume)
        };

        let failing = self.wait_for_none(RECOVERY_LIMIT, || self.failing_clients(|client| !is_optional(client)))?;
        if !failing.is_empty() {
            return Err(Error::NotWorking(abbreviate(&failing)));
        }

        self.wait_for_none(OPTIONAL_LIMIT, || self.failing_clients(is_optional))?;
        for client in self.observations().attempts.keys().filter(|client| is_optional(client)) {
            if let Some(failure) = self.failing_clients(|other| other == client).pop() {
                self.not_checked.push(format!("{failure}, before any fault"));
                self.clients.recorder.observations.lock().attempts.remove(client);
            }
        }

        self.not_checked.extend(self.clients.deployed.why_no_failover.map(|why| format!("volume failover: {why}")));
        if self.clients.deployed.pool_address.is_none() {
            self.not_checked.push("pool address: it needs Mesh's load balancer, and a free address on a LAN".into());
        }
        if self.clients.deployed.api_address.is_none() {
            self.not_checked.push("API address: it needs a virtual IP address on a LAN".into());
        }

        // Stop ignoring the old problems that have gone by now, so that they count if a fault brings them back.
        let settings = &self.clients.settings;
        let listed: Vec<_> =
            settings.nodes.iter().filter_map(|node| settings.cluster.problems(node)).flatten().collect();
        self.clients.old_problems.lock().retain(|old| listed.iter().any(|problem| problem.is_same(old)));

        self.forget_history();
        Ok(())
    }

    /// Describes the clients that this cluster cannot have.
    pub fn not_checked(&self) -> &[String] {
        &self.not_checked
    }

    /// Returns the problems that were listed before the run, which the checker ignores.
    pub fn old_problems(&self) -> Vec<Problem> {
        self.clients.old_problems.lock().clone()
    }

    /// Returns the current time on the scale of the observations.
    pub fn now(&self) -> Duration {
        self.clients.recorder.now()
    }

    /// Adds a line to the timeline.
    pub fn log(&self, event: impl Display) {
        self.clients.recorder.log(event);
    }

    /// Returns a copy of the observations.
    pub fn observations(&self) -> Observations {
        self.clients.recorder.observations.lock().clone()
    }

    /// Returns the node on which the volume's pod runs, if the volume can fail over.
    pub fn failover_node(&self) -> Option<String> {
        self.clients.any_pod(LEDGER).filter(|_| self.clients.deployed.why_no_failover.is_none()).map(|pod| pod.node)
    }

    /// Returns the node to which the outside client sends its requests for the pool address.
    pub fn pool_holder(&self) -> Option<String> {
        self.holder(self.clients.deployed.pool_address?)
    }

    /// Returns the node to which the outside client sends its requests for the stable API address.
    pub fn api_holder(&self) -> Option<String> {
        self.holder(*self.clients.deployed.api_address?.ip())
    }

    fn holder(&self, address: Ipv4Addr) -> Option<String> {
        let settings = &self.clients.settings;
        let lan = settings.lan.as_ref()?;

        let is_holder = |node: &str| leads_to(&lan.namespace, address, &settings.cluster.machine(node)?.namespace);
        lan.nodes.iter().find(|node| is_holder(node).unwrap_or(false)).cloned()
    }

    /// Prepares for a fault on a node: puts a pod there that could be evicted, and waits for the volume's replica.
    pub fn prepare(&self, impact: &Impact, node: &str) -> Result<(), Error> {
        let has_movable_pod = || self.clients.pod(MOVABLE, node).is_some();
        if matches!(impact, Impact::ShortDrop | Impact::NodeDead | Impact::BlockedPodPort) && !has_movable_pod() {
            setup::prefer_node(&self.api, node)?;
            self.wait_until(OPTIONAL_LIMIT, has_movable_pod)?;
        }

        let loses_volume =
            matches!(impact, Impact::NodeDead | Impact::NodeCutOff) && self.failover_node().as_deref() == Some(node);
        let has_replica = loses_volume && self.wait_until(OPTIONAL_LIMIT, || self.has_replica())?;

        let mut layout = self.layout.lock();
        layout.hits_pool_holder = self.pool_holder().as_deref() == Some(node);
        layout.hits_movable_pod = has_movable_pod();
        layout.volume_node = self.clients.any_pod(LEDGER).map(|pod| pod.node);
        layout.hits_replicated_volume = has_replica;
        Ok(())
    }

    fn has_replica(&self) -> bool {
        let listing = self.clients.settings.mesh(&["volume", "list"]).unwrap_or_default();
        listing.lines().any(|line| line.contains(NAME) && line.trim_end().ends_with(" ok"))
    }

    /// Waits for the cluster to recover from a healed fault, audits the writes, and evaluates the promises.
    pub fn assess(&self, incident: &Incident) -> Result<Assessment, Error> {
        let healed = self.now();
        // Only results from after the repair may count as a recovery.
        self.wait_until(STEADY_PERIOD, || false)?;
        self.wait_until(RETURN_LIMIT, || self.clients.recorder.observations.lock().ejections.current.is_empty())?;

        let remaining = self.wait_for_none(RECOVERY_LIMIT, || {
            self.accept_volume_loss();
            // `now` may lock the observations itself, so it comes before the lock.
            let since = self.now().saturating_sub(STEADY_PERIOD);
            let observations = self.clients.recorder.observations.lock();
            [observations.failing_clients(since, |_| true), observations.unhealthy_nodes(since)].concat()
        })?;

        let recovery = remaining.is_empty().then(|| self.now().saturating_sub(healed + STEADY_PERIOD));

        let knows_ejections = || self.clients.recorder.observations.lock().ejections.known_until >= healed;
        self.wait_until(OPTIONAL_LIMIT, knows_ejections)?;

        let mut assessment = judge::assess(incident, &self.layout.lock(), &self.take_observations());
        assessment.recovery = recovery;
        assessment.promises.push(Promise::RECOVERY.with(Outcome::from_violations(&remaining)));
        self.forget_history();

        let api_writes = audit::api_writes(&self.api, &self.clients).unwrap_or_else(Outcome::not_checked);
        assessment.promises.push(Promise::API_WRITES.with(api_writes));
        self.runtime.block_on(audit::volume_writes(&self.clients, incident.began, &mut assessment));
        Ok(assessment)
    }

    /// Returns a copy of the observations. Each ejection is returned once, so that it counts against one fault only.
    fn take_observations(&self) -> Observations {
        let mut observations = self.clients.recorder.observations.lock();
        let copy = observations.clone();
        observations.ejections.new.clear();
        copy
    }

    /// Dismisses the problem that a failover of the test volume leaves, as its owner would.
    fn accept_volume_loss(&self) {
        // Release 0.4.0 lists the loss under `backups`.
        let is_loss = |problem: &Problem| {
            problem.check == "lost writes" || (problem.check == "backups" && problem.message.contains("dismisses this"))
        };
        let since = self.now().saturating_sub(POLL_INTERVAL);
        let settings = &self.clients.settings;

        let lists_loss = |node: &String| self.clients.recorder.observations.lock().reports(node, since, is_loss);
        if settings.nodes.first().is_some_and(lists_loss) {
            let result = settings.mesh(&["volume", "accept", &format!("{NAME}/{LEDGER}")]);
            self.log(format_args!("== mesh volume accept: {result:?}"));
        }
    }

    /// Stops the clients, and removes everything that the checker created. All faults must be healed.
    pub fn finish(mut self) -> Result<(), Error> {
        self.runtime.block_on(self.tasks.shutdown());
        setup::clean_up(&self.api, &self.clients.settings)
    }

    fn failing_clients(&self, selected: impl Fn(&Client) -> bool) -> Vec<String> {
        let since = self.now().saturating_sub(STEADY_PERIOD);
        self.clients.recorder.observations.lock().failing_clients(since, selected)
    }

    fn forget_history(&self) {
        let since = self.now().saturating_sub(STEADY_PERIOD);
        self.clients.recorder.observations.lock().forget_before(since);
    }

    /// Polls until `failures` returns none. Returns those that remain after `limit`.
    fn wait_for_none(&self, limit: Duration, failures: impl Fn() -> Vec<String>) -> Result<Vec<String>, Error> {
        let mut remaining = Vec::new();
        self.wait_until(limit, || {
            remaining = failures();
            remaining.is_empty()
        })?;
        Ok(remaining)
    }

    /// Returns whether a condition holds within `limit`. Time in which the checker is starved does not count.
    pub fn wait_until(&self, limit: Duration, mut condition: impl FnMut() -> bool) -> Result<bool, Error> {
        let started = self.now();
        loop {
            self.clients.settings.check_interrupt()?;
            if condition() {
                return Ok(true);
            }

            let now = self.now();
            let deadline = self.clients.recorder.observations.lock().deadline(started, limit);
            if now >= deadline {
                return Ok(false);
            }
            std::thread::sleep(POLL_INTERVAL.min(deadline - now));
        }
    }
}

/// Prints a failure of the cleanup, which must not hide the error that caused the cleanup.
fn warn(cleanup: Result<(), Error>) {
    if let Err(error) = cleanup {
        eprintln!("failed to remove the test applications: {error}");
    }
}
