//! The actor that checks this node, and publishes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use membership_core::fitness::Fault;
use membership_core::{NodeId, Role};
use net_cluster::Endpoint;
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{LocalApi, Members, PodPaths, Store};
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::debounce::Debounce;
use super::disks::DiskChecker;
use super::fitness::is_api_on_overlay;
use super::forwarding::{self, ForwardingChecker};
pub use super::host::KubeletHandles;
use super::list::MemberHealth;
use super::paths::PathChecker;
use super::summary::{self, OverlayState};
use super::{HealthList, PERIOD, dataplane, detours, host, readiness, registries, releases, settings};

/// How long a node may take to start, and a new member to become reachable.
const START_TIME: Duration = Duration::from_secs(20);

/// The first rounds after a start are ignored. With the debounce, that adds up to [`START_TIME`].
const IGNORED_AT_START: Duration = Duration::from_secs(9);

/// The pod network counts as broken after this many rounds in which most paths are dead. The two processes lose and
/// regain their peers at different times, so a short network drop can look like that in one round.
const ISOLATED_ROUNDS: u32 = 2;

/// The same for a data plane that does not respond. It takes a moment to start, and a busy host can delay a response.
const DATAPLANE_DOWN_ROUNDS: u32 = 4;

/// Returns the supervision settings for [`Monitor`].
pub fn rules() -> Rules<()> {
    Rules { name: "health", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// The handles of [`Monitor`].
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub health: HealthList,
    pub store: Store,
    pub api: LocalApi,
    pub paths: PodPaths,
    pub endpoint: Endpoint,
    pub kubelet: Option<KubeletHandles>,
}

/// Runs one round of checks per [`PERIOD`].
pub struct Monitor {
    handles: Handles,
    started: Instant,
    history: Mutex<History>,
}

/// What a round needs from the earlier ones.
#[derive(Default)]
struct History {
    debounce: Debounce,
    disks: DiskChecker,
    forwarding: ForwardingChecker,
    paths: PathChecker,
    isolated_rounds: u32,
    dataplane_down_rounds: u32,
}

impl Monitor {
    /// Creates the actor. The supervisor calls this at the start and after each panic.
    pub fn new(handles: Handles) -> Self {
        Self { handles, started: Instant::now(), history: Mutex::default() }
    }

    /// Runs one round of checks, and publishes this node's summary.
    async fn check(&self) -> Result<Next, Error> {
        let Handles { health, store, api, .. } = &self.handles;
        let uptime = self.started.elapsed();
        let mut history = self.history.lock().await;

        let outdated = releases::find_outdated(&health.members, &self.handles.endpoint).await;
        *health.problems.outdated_members.lock() = outdated;

        let mut suspected = Vec::from_iter(readiness::check_voter(&health.node, store, &health.members, api));
        suspected.extend(readiness::check_followers(store, &health.members));

        let mut overlay = OverlayState::Off;
        // Hundreds of simulated nodes share one machine, and have no data plane.
        if health.node.config.machine.is_none() {
            overlay = self.check_machine(&mut history, &mut suspected).await;
        }

        if uptime >= IGNORED_AT_START {
            health.problems.set("monitor", history.debounce.update(suspected));
        }

        summary::publish_own(health, |summary| {
            summary.has_started = uptime >= START_TIME;
            summary.overlay = overlay;
        });

        // The list costs a parse of every member's record. A worker serves neither the dashboard nor the metric, and
        // commands compute their own list.
        let members = &health.members;
        if members.peers.load().get(members.local_id).is_some_and(|peer| peer.role != Role::Worker) {
            super::update_list(health);
        }
        Ok(Next::Done)
    }

    /// Checks the disks, the host, the data plane and the paths, and returns the state of the overlay. Problems that
    /// must last before they are listed are added to `suspected`. The others are set at once.
    async fn check_machine(&self, history: &mut History, suspected: &mut Vec<Problem>) -> OverlayState {
        let health = &self.handles.health;
        let HealthList { node, members, .. } = health;
        let kubelet = self.handles.kubelet.as_ref();

        let (detours, port, disks, host, dataplane) = tokio::join!(
            detours::check(health, &self.handles.endpoint),
            readiness::check_port(node, members),
            history.disks.check(node, &self.handles.store, kubelet),
            host::check(kubelet),
            dataplane::check(&node.name, &node.config, members),
        );

        // A disk's problems do not come and go with a restart or an election, so they need no debounce.
        health.problems.set("disks", disks);
        let fitness = &members.liveness.fitness;
        fitness.set_fault(Fault::Disk, history.disks.is_hung());
        if let Some(kubelet) = kubelet {
            kubelet.host_checks.set_hung_disk(history.disks.is_hung());
        }

        suspected.extend(port.into_iter().chain(host).chain(dataplane.problems));
        suspected.extend(detours);
        suspected.extend(registries::check(&node.config));

        let ignored = members.feed.get().and_then(|feed| settings::check(&node.config, feed.cluster.as_ref()?));
        health.problems.set("settings", Vec::from_iter(ignored));

        // The data plane has already waited for these to last.
        health.problems.set("traffic", dataplane.traffic);

        count_round(&mut history.dataplane_down_rounds, node.config.pods && !dataplane.is_up);

        // API clients leave early, because that is cheap to undo.
        let lacks_overlay = history.dataplane_down_rounds >= ISOLATED_ROUNDS && is_api_on_overlay(members);
        fitness.set_fault(Fault::Api, lacks_overlay || (history.disks.blocks_raft() && !history.disks.is_hung()));

        if !dataplane.is_up {
            if history.dataplane_down_rounds >= DATAPLANE_DOWN_ROUNDS {
                fitness.set_fault(Fault::Overlay, true);
            }
            return OverlayState::Off;
        }

        let is_dns_up = !suspected.iter().any(|problem| problem.name == "dns");
        let forwarding = history.forwarding.check(health, is_dns_up).await;
        fitness.set_fault(Fault::Forwarding, forwarding.iter().any(|problem| problem.name == forwarding::CHECK));
        suspected.extend(forwarding);

        let paths = self.handles.paths.get().unwrap_or_default();
        // The members' records only decide who reports a dead path.
        let has_dead_path = paths.values().any(|is_alive| !is_alive);
        let others = if has_dead_path { MemberHealth::of_all(health) } else { Vec::new() };

        let (overlay, problem) = history.paths.check(members.local_id, &others, &paths);
        suspected.extend(problem);

        count_round(&mut history.isolated_rounds, history.paths.is_at_fault());
        fitness.set_fault(Fault::Overlay, history.isolated_rounds >= ISOLATED_ROUNDS);
        overlay
    }
}

/// Counts the consecutive rounds in which something was found.
fn count_round(rounds: &mut u32, is_found: bool) {
    *rounds = if is_found { rounds.saturating_add(1) } else { 0 };
}

impl Work for Monitor {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.check())
    }
}

/// Tracks which members should be reachable: those that once were, and those that have had time to start.
pub async fn expect_members(members: Members, problems: Arc<Problems>) {
    let mut live = members.liveness.live();

    // If this actor has restarted, the members that were expected get no more time.
    let mut expected_from: BTreeMap<NodeId, Instant> =
        problems.expected_members.borrow().iter().map(|id| (*id, Instant::now())).collect();

    loop {
        let now = Instant::now();
        let reachable = live.borrow_and_update().clone();
        let deadline = |id: NodeId| {
            if reachable.contains(&id) {
                return now;
            }
            expected_from.get(&id).copied().unwrap_or(now + START_TIME)
        };
        expected_from = members.peers.load().ids().map(|id| (id, deadline(id))).collect();

        let expected: BTreeSet<_> = expected_from.iter().filter(|(_, from)| **from <= now).map(|(id, _)| *id).collect();
        problems.expected_members.send_replace(expected);

        tokio::time::sleep(members.scan_pause()).await;
        tokio::select! {
            Ok(()) = live.changed() => {}
            () = clock::tick(PERIOD) => {}
        }
    }
}
