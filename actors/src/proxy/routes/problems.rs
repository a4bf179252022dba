//! Reports the routes that do not work. Every voter keeps a summary for `mesh status`, and the leader records Events.

mod scan;
mod tracker;

use std::sync::OnceLock;
use std::time::Duration;

use api_client::events::{self, Recorder};
use api_json::Value;
use auth::User;
use cluster_view::snapshot::SnapshotSources;
use controllers::MANAGER;
use controllers::route_problems::Problem;
use futures::future::BoxFuture;
use node_base::handles::events::LeaderSink;
use node_base::handles::{LocalApi, Members, PublishedRoutes, RouteProblems, Store};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use tracker::Tracker;

/// The source of the Events.
const COMPONENT: &str = "ingress-controller";

/// The delay between a change and the scan, so that objects that are applied together are scanned together.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// A scan is followed by a pause this many times as long, so that scans take about 2% of a core at most.
const PAUSE_FACTOR: u32 = 50;

/// The scan interval while there are problems. Pods' labels and the time can change without a wake-up.
const RECHECK_INTERVAL: Duration = Duration::from_secs(20);

/// The scan interval otherwise.
const RESYNC_INTERVAL: Duration = Duration::from_secs(300);

/// Returns the supervision settings for [`Reporter`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "route-problems", deadline: 2 * RESYNC_INTERVAL, resync: Some((RESYNC_INTERVAL, vec![()])) }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) members: Members,
    pub(crate) routes: PublishedRoutes,
    pub(crate) snapshot_sources: SnapshotSources,
    pub(crate) route_problems_sender: watch::Sender<RouteProblems>,
}

/// The actor that scans the routes.
pub(crate) struct Reporter {
    handles: Handles,
    tracker: Mutex<Tracker>,
    paused_until: Mutex<Instant>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

impl Reporter {
    pub(crate) fn new(handles: Handles) -> Self {
        Self { handles, tracker: Mutex::default(), paused_until: Mutex::new(Instant::now()), events: OnceLock::new() }
    }

    /// On a voter with routes, waits for changes to settle and scans them. Publishes the summary, and on the leader
    /// records the Events that are due.
    async fn reconcile(&self) -> Result<Next, Error> {
        let serves_api = self.handles.api.borrow().is_some();
        if !serves_api || !scan::has_routes(&self.handles.store.view().await?) {
            *self.tracker.lock() = Tracker::default();
            self.handles.route_problems_sender.send_replace(RouteProblems::default());
            return Ok(Next::Done);
        }

        let paused_until = *self.paused_until.lock();
        sleep_until(paused_until.max(Instant::now() + SETTLE_TIME)).await;

        let view = self.handles.store.view().await?;
        let Handles { members, routes, snapshot_sources, .. } = self.handles.clone();
        let started = Instant::now();
        let scan =
            move || (scan::until_next_expiry(&routes, &view), scan::run(&routes, &members, &snapshot_sources, view));
        let (until_expiry, problems) = tokio::task::spawn_blocking(scan).await?;

        let now = Instant::now();
        *self.paused_until.lock() = now + ((now - started) * PAUSE_FACTOR).min(RESYNC_INTERVAL);
        let interval = if problems.is_empty() { RESYNC_INTERVAL } else { RECHECK_INTERVAL };
        let next = Next::After(interval.min(until_expiry.unwrap_or(interval)));

        let mut tracker = self.tracker.lock();
        tracker.update(problems, now);
        self.handles.route_problems_sender.send_replace(tracker.summary(now));

        if self.handles.store.leading().is_some() {
            for (involved, problem) in tracker.take_due_events(now) {
                self.record_event(involved, problem);
            }
        }
        Ok(next)
    }

    fn record_event(&self, involved: Value, problem: Problem) {
        let recorder = self.events.get_or_init(|| {
            let user = User::service_account("kube-system", controllers::ingress::CONTROLLER.account, "");
            let Handles { store, api, .. } = self.handles.clone();
            Recorder::counted(LeaderSink { store, api, user, manager: MANAGER }, "")
        });

        recorder.record(events::Event {
            involved,
            component: COMPONENT,
            kind: "Warning",
            reason: problem.reason,
            action: "",
            message: problem.message,
            at: clock::now(),
        });
    }
}

impl Work for Reporter {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
