//! Reports the routes that do not work. Every voter keeps a summary for `mesh status`, and the leader records Events.

mod scan;
mod tracker;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_client::events::{self, Recorder};
use api_json::Value;
use auth::User;
use controllers::MANAGER;
use controllers::route_problems::Problem;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::time::{Instant, sleep_until};
use tracker::Tracker;

use crate::context::events::LeaderSink;
use crate::context::{Context, RouteProblems};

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

/// The actor that scans the routes.
pub(crate) struct Reporter {
    context: Arc<Context>,
    tracker: Mutex<Tracker>,
    paused_until: Mutex<Instant>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

impl Reporter {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, tracker: Mutex::default(), paused_until: Mutex::new(Instant::now()), events: OnceLock::new() }
    }

    async fn reconcile(&self) -> Result<Next, Error> {
        let serves_api = self.context.api.borrow().is_some();
        if !serves_api || !scan::has_routes(&self.context.view().await?) {
            *self.tracker.lock() = Tracker::default();
            self.context.route_problems.send_replace(RouteProblems::default());
            return Ok(Next::Done);
        }

        let paused_until = *self.paused_until.lock();
        sleep_until(paused_until.max(Instant::now() + SETTLE_TIME)).await;

        let view = self.context.view().await?;
        let context = self.context.clone();
        let started = Instant::now();
        let scan = move || (scan::until_next_expiry(&context, &view), scan::run(&context, view));
        let (until_expiry, problems) = tokio::task::spawn_blocking(scan).await?;

        let now = Instant::now();
        *self.paused_until.lock() = now + ((now - started) * PAUSE_FACTOR).min(RESYNC_INTERVAL);
        let interval = if problems.is_empty() { RESYNC_INTERVAL } else { RECHECK_INTERVAL };
        let next = Next::After(interval.min(until_expiry.unwrap_or(interval)));

        let mut tracker = self.tracker.lock();
        tracker.update(problems, now);
        self.context.route_problems.send_replace(tracker.summary(now));

        if self.context.leading().is_some() {
            for (involved, problem) in tracker.take_due_events(now) {
                self.record_event(involved, problem);
            }
        }
        Ok(next)
    }

    fn record_event(&self, involved: Value, problem: Problem) {
        let recorder = self.events.get_or_init(|| {
            let user = User::service_account("kube-system", controllers::ingress::CONTROLLER.account, "");
            Recorder::counted(LeaderSink { context: self.context.clone(), user, manager: MANAGER }, "")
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
