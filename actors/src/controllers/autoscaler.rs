//! Runs the HorizontalPodAutoscaler controller on the leader: fetches metrics and scales the targets.
//! `controllers::horizontal_pod_autoscaler` computes the replica counts.
//!
//! See <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/>.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::horizontal_pod_autoscaler::HORIZONTAL_POD_AUTOSCALER;
use api::kinds::pod::POD;
use api::kinds::read::items;
use api::kinds::workload::scale;
use api::meta;
use api::selector::Labels;
use api_client::events::{self, Recorder};
use api_json::Value;
use api_views::{HorizontalPodAutoscaler, Pod, Scale};
use apiserver::{ApiError, Client, object};
use auth::User;
use controllers::horizontal_pod_autoscaler::{
    self as decider, MetricScope, Outcome, Rescale, ScalingHistory, ScalingInput,
};
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use store::{Key, Record, Revision, Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::{debug, error, info};

use crate::context::Context;
use crate::context::events::LeaderSink;

/// The service account of the upstream controller, whose permissions apply.
const ACCOUNT: (&str, &str) = ("kube-system", "horizontal-pod-autoscaler");

/// Field manager, the same as for the other controllers.
const MANAGER: &str = "kube-controller-manager";

/// Sync period of each autoscaler.
const PERIOD: Duration = Duration::from_secs(15);

/// Autoscalers reconciled concurrently. A metrics API may take seconds to respond.
const CONCURRENCY: usize = 8;

/// Attempts to update the scale subresource on conflict.
const MAX_ATTEMPTS: usize = 5;

/// Queried when an autoscaler is new, to make all nodes sample their usage. Its first decision then covers one full
/// period.
const USAGE: &str = "/apis/metrics.k8s.io/v1beta1/pods?fieldSelector=metadata.name%3D-";

/// Supervision settings for [`Autoscaler`].
pub(crate) fn rules() -> Rules<()> {
    Rules { name: "horizontal-pod-autoscaler", deadline: Duration::from_secs(600), resync: None }
}

/// The watch scope of HorizontalPodAutoscalers.
pub(crate) fn scope() -> Scope {
    Scope { prefix: object::prefix(&HORIZONTAL_POD_AUTOSCALER, ""), index: None }
}

/// The HorizontalPodAutoscaler actor.
pub(crate) struct Autoscaler {
    context: Arc<Context>,
    state: Mutex<TermState>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

/// State that is kept for one Raft term.
#[derive(Default)]
struct TermState {
    term: u64,
    all: HashMap<Key, AutoscalerState>,
}

/// State of one autoscaler.
struct AutoscalerState {
    /// Distinguishes it from earlier objects of the same name.
    created: Revision,
    due: Instant,
    memory: ScalingHistory,
    /// The target's pod selector at the last reconciliation.
    selector: Labels,
}

/// Inputs of one reconciliation.
struct Run {
    client: Client,
    catalog: Arc<Catalog>,
    view: View,
}

impl Autoscaler {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, state: Mutex::default(), events: OnceLock::new() }
    }

    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.context.leading() else {
            *self.state.lock() = TermState::default();
            return Ok(Next::Done);
        };
        let serving = self.context.api.borrow().clone().ok_or("the API server is not running yet")?;
        let user = User::service_account(ACCOUNT.0, ACCOUNT.1, "");
        let client = serving.server.client().as_user(user, MANAGER).fenced(term);
        let catalog = serving.server.catalog().borrow().clone();
        let run = Run { client, catalog, view: self.context.view().await? };
        let (due, is_new) = self.due(term, &run.view);
        if is_new {
            // Start a new sampling window, so that earlier usage does not count in the first period.
            drop(run.client.read(USAGE).await);
        }
        let run = &run;
        let each = |record: Arc<Record>| async move {
            let one = AssertUnwindSafe(self.reconcile_one(run, &record)).catch_unwind().await;
            if one.is_err() {
                error!(autoscaler = %record.key, "panic while reconciling a HorizontalPodAutoscaler");
            }
        };
        stream::iter(due).for_each_concurrent(CONCURRENCY, each).await;
        let next = self.state.lock().all.values().map(|own| own.due).min();
        Ok(next.map_or(Next::Done, |due| Next::After(due.saturating_duration_since(Instant::now()))))
    }

    /// Returns the autoscalers that are due, and whether any autoscaler is new.
    fn due(&self, term: u64, view: &View) -> (Vec<Arc<Record>>, bool) {
        let (now, mut is_new, mut due) = (Instant::now(), false, Vec::new());
        let mut state = self.state.lock();
        let mut former = std::mem::take(&mut *state);
        if former.term != term {
            former.all.clear();
        }
        state.term = term;
        for record in view.range(&scope().prefix, None) {
            let own = former.all.remove(&record.key).filter(|own| own.created == record.created);
            let mut own = own.unwrap_or_else(|| {
                is_new = true;
                AutoscalerState {
                    created: record.created,
                    due: now + PERIOD,
                    memory: ScalingHistory::default(),
                    selector: Labels::nothing(),
                }
            });
            if own.due <= now {
                own.due = now + PERIOD;
                due.push(record.clone());
            }
            state.all.insert(record.key.clone(), own);
        }
        (due, is_new)
    }

    async fn reconcile_one(&self, run: &Run, record: &Record) {
        let autoscaler = object::decode(record);
        let autoscaler = HorizontalPodAutoscaler::from(autoscaler);
        let mut outcome = Outcome::of(&autoscaler, clock::now());
        if let Err(why) = self.scale(run, record, &autoscaler, &mut outcome).await {
            outcome.no_scale(&why);
        }
        if autoscaler.get("status") != Some(&outcome.status) {
            let mut changed = autoscaler.clone();
            changed["status"] = outcome.status.clone();
            // No other writer owns the status, so concurrent changes to the object do not matter.
            meta::set_resource_version(&mut changed, "");
            if let Err(error) = run.client.update(&HORIZONTAL_POD_AUTOSCALER, "status", &changed).await {
                debug!(%error, autoscaler = %record.key, "failed to update HorizontalPodAutoscaler status");
            }
        }
        outcome.events(&autoscaler).for_each(|event| self.record_event(event));
    }

    /// Scales the autoscaler's target to the desired replica count.
    ///
    /// # Errors
    /// Fails if the target's scale subresource cannot be read.
    async fn scale(
        &self,
        run: &Run,
        record: &Record,
        one: &HorizontalPodAutoscaler,
        outcome: &mut Outcome,
    ) -> Result<(), String> {
        let (namespace, name) = (meta::namespace(one), one.spec().scale_target_ref().name());
        let kind = decider::target(&run.catalog, one)?;
        let scale = run
            .client
            .get_subresource(kind, namespace, name, scale::NAME)
            .await
            .map(Scale::from)
            .map_err(|error| error.to_string())?;
        let selector = Labels::parse(scale.status().selector()).unwrap_or_else(|_| Labels::nothing());
        let pods = pods(&run.view, namespace, &selector);
        let rivals = self.overlapping(record, selector, &pods);
        let metrics =
            if decider::needs_metrics(one, &scale) { fetch_metrics(run, one, &scale).await } else { Vec::new() };
        let Some(mut memory) = self.state.lock().all.get(&record.key).map(|own| own.memory.clone()) else {
            return Ok(());
        };
        let now = clock::now();
        let seen = ScalingInput {
            autoscaler: one,
            scale: &scale,
            pods: &pods,
            selecting_autoscalers: &rivals,
            responses: &metrics,
            now,
        };
        if let Some(rescale) = decider::decide(&seen, &mut memory, outcome) {
            match resize(&run.client, kind, &scale, &rescale).await {
                Ok(()) => {
                    let from = scale.spec().replicas();
                    info!(autoscaler = %record.key, from, to = rescale.replicas, reason = %rescale.reason, "scaled");
                    memory.scaled(from, rescale.replicas, now);
                    outcome.scaled(&rescale);
                }
                Err(error) => outcome.not_scaled(one, &rescale, &error.to_string()),
            }
        }
        if let Some(own) = self.state.lock().all.get_mut(&record.key) {
            own.memory = memory;
        }
        Ok(())
    }

    /// Returns all autoscalers in the namespace that select any of `pods`, including this one.
    fn overlapping(&self, record: &Record, selector: Labels, pods: &[Pod]) -> Vec<(String, String)> {
        let mut state = self.state.lock();
        if let Some(own) = state.all.get_mut(&record.key) {
            own.selector = selector;
        }
        let Some(at) = api::key::parse(&record.key) else { return Vec::new() };
        let labels: Vec<Vec<(&str, &str)>> = pods.iter().map(|pod| meta::labels(pod).collect()).collect();
        let others = state.all.iter().filter_map(|(key, own)| Some((api::key::parse(key)?, own)));
        let others = others.filter(|(other, own)| {
            other.namespace == at.namespace && labels.iter().any(|labels| own.selector.matches(labels))
        });
        let mut all: Vec<_> = others.map(|(key, _)| (key.namespace.to_owned(), key.name.to_owned())).collect();
        all.sort();
        all
    }

    fn record_event(&self, event: controllers::Event) {
        let user = || User::service_account(ACCOUNT.0, ACCOUNT.1, "");
        let sink = || LeaderSink { context: self.context.clone(), user: user(), manager: MANAGER };
        let controllers::Event { about, component, severity, reason, message } = event;
        let (involved, at) = (events::involved(&about), clock::now());
        let event =
            events::Event { involved, component, kind: severity, reason: reason.to_owned(), action: "", message, at };
        self.events.get_or_init(|| Recorder::counted(sink(), "")).record(event);
    }
}

/// Returns the pods in `namespace` that match `selector`.
fn pods(view: &View, namespace: &str, selector: &Labels) -> Vec<Pod> {
    let prefix = object::prefix(&POD, namespace);
    let matching =
        view.by_labels(selector.required_labels(), &prefix, None).filter(|record| selector.matches(&record.labels));
    matching.map(|record| object::decode(record).into()).collect()
}

/// Fetches each metric of the autoscaler.
async fn fetch_metrics(run: &Run, autoscaler: &Value, scale: &Scale) -> Vec<Result<Value, String>> {
    let (namespace, selector) = (meta::namespace(autoscaler), scale.status().selector());
    let about = MetricScope { namespace, selector, catalog: &run.catalog };
    let fetch = |metric| async move {
        let path = decider::metric_path(metric, about, |group, version| run.client.is_aggregated(group, version))?;
        run.client.read(&path).await.map_err(|error| error.to_string())
    };
    join_all(items(autoscaler, "/spec/metrics").iter().map(fetch)).await
}

async fn resize(client: &Client, kind: &'static Kind, scale: &Value, rescale: &Rescale) -> Result<(), ApiError> {
    let mut changed = scale.clone();
    let mut tries = 1;
    loop {
        changed["spec"]["replicas"] = rescale.replicas.into();
        match client.update(kind, scale::NAME, &changed).await {
            Err(error) if error.code() == 409 && tries < MAX_ATTEMPTS => {
                tries += 1;
                changed = client.get_subresource(kind, meta::namespace(scale), meta::name(scale), scale::NAME).await?;
            }
            result => return result.map(drop),
        }
    }
}

impl Work for Autoscaler {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
