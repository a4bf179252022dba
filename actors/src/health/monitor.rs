//! The actor that checks this node, and publishes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kubelet::KubeletContext;
use membership::NodeId;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::debounce::Debounce;
use super::disks::{self, DiskChecker};
use super::list::MemberHealth;
use super::paths::PathChecker;
use super::summary::{self, OverlayState};
use super::{PERIOD, dataplane, host, readiness};
use crate::context::Context;
use crate::context::problems::Problem;

/// How long a node may take to start, and a new member to become reachable.
const START_TIME: Duration = Duration::from_secs(20);

/// The first rounds after a start are ignored. With the debounce, that adds up to [`START_TIME`].
const IGNORED_AT_START: Duration = Duration::from_secs(9);

pub(crate) fn rules() -> Rules<()> {
    Rules { name: "health", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// Runs one round of checks per [`PERIOD`].
pub(crate) struct Monitor {
    context: Arc<Context>,
    kubelet: Option<Arc<KubeletContext>>,
    started: Instant,
    history: Mutex<History>,
}

/// What a round needs from the earlier ones.
#[derive(Default)]
struct History {
    debounce: Debounce,
    disks: DiskChecker,
    paths: PathChecker,
}

impl Monitor {
    pub(crate) fn new(context: Arc<Context>, kubelet: Option<Arc<KubeletContext>>) -> Self {
        Self { context, kubelet, started: Instant::now(), history: Mutex::default() }
    }

    async fn check(&self) -> Result<Next, Error> {
        let context = &self.context;
        let uptime = self.started.elapsed();
        let mut history = self.history.lock().await;

        let mut found = Vec::from_iter(readiness::check_voter(context));
        let mut overlay = OverlayState::Off;
        // Hundreds of simulated nodes share one machine, and have no data plane.
        if context.config.machine.is_none() {
            overlay = self.check_machine(&mut history, &mut found).await;
        }

        if uptime >= IGNORED_AT_START {
            context.problems.set("monitor", history.debounce.update(found));
        }

        summary::publish_own(context, |summary| {
            summary.has_started = uptime >= START_TIME;
            summary.overlay = overlay;
        });
        super::update_list(context);
        Ok(Next::Done)
    }

    async fn check_machine(&self, history: &mut History, found: &mut Vec<Problem>) -> OverlayState {
        let context = &self.context;
        let kubelet = self.kubelet.as_deref();

        let (port, disks, host, dataplane) = tokio::join!(
            readiness::check_port(context),
            history.disks.check(context, kubelet),
            host::check(kubelet),
            dataplane::check(context),
        );

        // Free space does not come and go with a restart or an election, so it needs no debounce.
        let (space, hung): (Vec<_>, Vec<_>) = disks.into_iter().partition(|problem| problem.name == disks::CHECK);
        if hung.is_empty() {
            context.problems.set("disks", space);
        }
        found.extend(port.into_iter().chain(hung).chain(host).chain(dataplane.problems));

        // The data plane has already waited for these to last.
        context.problems.set("traffic", dataplane.traffic);

        if !dataplane.is_up {
            return OverlayState::Off;
        }

        let paths = context.paths.borrow().clone().unwrap_or_default();
        let (overlay, problem) = history.paths.check(context.id(), &MemberHealth::of_all(context), &paths);
        found.extend(problem);
        overlay
    }
}

impl Work for Monitor {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.check())
    }
}

/// Tracks which members should be reachable: those that once were, and those that have had time to start.
pub(crate) async fn expect_members(context: Arc<Context>) {
    let mut live = context.liveness.live();
    let mut expected_from: BTreeMap<NodeId, Instant> = BTreeMap::new();

    loop {
        let now = Instant::now();
        let reachable = live.borrow_and_update().clone();
        let deadline = |id: NodeId| match expected_from.get(&id) {
            _ if reachable.contains(&id) => now,
            Some(deadline) => *deadline,
            None => now + START_TIME,
        };
        expected_from = context.peers.load().ids().map(|id| (id, deadline(id))).collect();

        let expected: BTreeSet<_> = expected_from.iter().filter(|(_, from)| **from <= now).map(|(id, _)| *id).collect();
        context.problems.expected_members.send_replace(expected);

        tokio::time::sleep(context.scan_pause()).await;
        tokio::select! {
            Ok(()) = live.changed() => {}
            () = clock::tick(PERIOD) => {}
        }
    }
}
