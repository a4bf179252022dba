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
use api::kinds::workload::scale;
use api::meta;
use api::selector::Labels;
use api_client::events::Recorder;
use api_json::Value;
use api_views::{HorizontalPodAutoscaler, Pod, Scale};
use apiserver::{ApiError, Client, object};
use auth::User;
use controllers::horizontal_pod_autoscaler::{
    self as hpa, MetricScope, Outcome, Rescale, ScalingHistory, ScalingInput,
};
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use http::StatusCode;
use node_base::handles::events::LeaderSink;
use node_base::handles::{LocalApi, Store};
use parking_lot::Mutex;
use store::{Key, Record, Revision, Scope, View};
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;
use tracing::{debug, error, info};

use super::execute::record_event;

/// The service account of the upstream controller, whose permissions apply.
const ACCOUNT: &str = "horizontal-pod-autoscaler";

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
    store: Store,
    api: LocalApi,
    state: Mutex<TermState>,
    /// Created on first use.
    events: OnceLock<Recorder>,
}

/// State that is kept for one Raft term.
#[derive(Default)]
struct TermState {
    term: u64,
    autoscalers: HashMap<Key, AutoscalerState>,
}

/// State of one autoscaler.
struct AutoscalerState {
    /// Distinguishes it from earlier objects of the same name.
    created: Revision,
    due: Instant,
    history: ScalingHistory,
    /// The target's pod selector at the last reconciliation.
    selector: Labels,
}

impl AutoscalerState {
    fn new(created: Revision, due: Instant) -> Self {
        Self { created, due, history: ScalingHistory::default(), selector: Labels::nothing() }
    }
}

/// The result of listing the autoscalers.
#[derive(Default)]
struct Scan {
    due: Vec<Arc<Record>>,
    /// Whether any autoscaler is new. It becomes due one period later.
    has_new: bool,
}

/// Inputs of one reconciliation.
struct Run {
    client: Client,
    catalog: Arc<Catalog>,
    view: View,
}

impl Autoscaler {
    pub(crate) fn new(store: Store, api: LocalApi) -> Self {
        Self { store, api, state: Mutex::default(), events: OnceLock::new() }
    }

    /// On the leader, reconciles the autoscalers that are due, and returns when the next one is.
    async fn reconcile(&self) -> Result<Next, Error> {
        let Some(term) = self.store.leading() else {
            *self.state.lock() = TermState::default();
            return Ok(Next::Done);
        };

        let serving = self.api.get().ok_or("the API server is not running yet")?;
        let client = serving.server.client().as_user(user(), MANAGER).fenced(term);
        let catalog = serving.server.catalog().borrow().clone();
        let run = &Run { client, catalog, view: self.store.view().await? };

        let scan = self.scan(term, &run.view);
        if scan.has_new {
            // Start a new sampling window, so that earlier usage does not count in the first period.
            drop(run.client.read(USAGE).await);
        }

        let reconcile_isolated = |record: Arc<Record>| async move {
            if AssertUnwindSafe(self.reconcile_one(run, &record)).catch_unwind().await.is_err() {
                error!(autoscaler = %record.key, "panic while reconciling a HorizontalPodAutoscaler");
            }
        };
        stream::iter(scan.due).for_each_concurrent(CONCURRENCY, reconcile_isolated).await;

        let next = self.state.lock().autoscalers.values().map(|autoscaler| autoscaler.due).min();
        Ok(next.map_or(Next::Done, |due| Next::After(due.saturating_duration_since(Instant::now()))))
    }

    /// Tracks exactly the autoscalers in `view`, and starts the next period of those that are due.
    fn scan(&self, term: u64, view: &View) -> Scan {
        let now = Instant::now();
        let mut state = self.state.lock();
        let mut previous = std::mem::take(&mut state.autoscalers);
        if state.term != term {
            state.term = term;
            previous.clear();
        }

        let mut scan = Scan::default();
        for record in view.range(&scope().prefix, None) {
            let tracked = previous.remove(&record.key).filter(|autoscaler| autoscaler.created == record.created);
            scan.has_new |= tracked.is_none();

            let mut autoscaler = tracked.unwrap_or_else(|| AutoscalerState::new(record.created, now + PERIOD));
            if autoscaler.due <= now {
                autoscaler.due = now + PERIOD;
                scan.due.push(record.clone());
            }
            state.autoscalers.insert(record.key.clone(), autoscaler);
        }
        scan
    }

    /// Scales one autoscaler's target, and writes its status and Events.
    async fn reconcile_one(&self, run: &Run, record: &Record) {
        let autoscaler = HorizontalPodAutoscaler::from(object::decode(record));
        let mut outcome = Outcome::of(&autoscaler, clock::now());
        match Target::read(run, &autoscaler).await {
            Ok(target) => self.scale(run, record, &autoscaler, &target, &mut outcome).await,
            Err(error) => outcome.no_scale(&error.to_string()),
        }

        if outcome.status != *autoscaler.status()
            && let Err(error) = write_status(&run.client, &autoscaler, &outcome).await
        {
            debug!(%error, autoscaler = %record.key, "failed to update HorizontalPodAutoscaler status");
        }

        for event in outcome.events(&autoscaler) {
            record_event(self.recorder(), event);
        }
    }

    /// Scales the autoscaler's target to the desired replica count.
    async fn scale(
        &self,
        run: &Run,
        record: &Record,
        autoscaler: &HorizontalPodAutoscaler,
        target: &Target,
        outcome: &mut Outcome,
    ) {
        let scale = &target.scale;
        let selector = Labels::parse(scale.status().selector()).unwrap_or_else(|_| Labels::nothing());
        let pods = pods(&run.view, autoscaler.metadata().namespace(), &selector);
        let overlapping = self.overlapping(record, selector, &pods);
        let metrics = if hpa::needs_metrics(autoscaler, scale) {
            fetch_metrics(run, autoscaler, scale).await
        } else {
            Vec::new()
        };

        let history = self.state.lock().autoscalers.get(&record.key).map(|state| state.history.clone());
        let Some(mut history) = history else { return };

        let now = clock::now();
        let input = ScalingInput {
            autoscaler,
            scale,
            pods: &pods,
            selecting_autoscalers: &overlapping,
            responses: &metrics,
            now,
        };
        if let Some(rescale) = hpa::decide(&input, &mut history, outcome) {
            let resized = async {
                if rescale.replicas == 0 {
                    outcome.scaling_to_zero();
                    write_status(&run.client, autoscaler, outcome).await?;
                }
                target.resize(&run.client, &rescale).await
            };

            match resized.await {
                Ok(()) => {
                    let from = scale.spec().replicas();
                    info!(autoscaler = %record.key, from, to = rescale.replicas, reason = %rescale.reason, "scaled");
                    history.scaled(from, rescale.replicas, now);
                    outcome.scaled(&rescale);
                }
                Err(error) => outcome.not_scaled(autoscaler, &rescale, &error.to_string()),
            }
        }

        if let Some(state) = self.state.lock().autoscalers.get_mut(&record.key) {
            state.history = history;
        }
    }

    /// Records an autoscaler's selector. Returns the namespace and name of all autoscalers in its namespace that select
    /// any of `pods`, including this one.
    fn overlapping(&self, record: &Record, selector: Labels, pods: &[Pod]) -> Vec<(String, String)> {
        let mut state = self.state.lock();
        if let Some(autoscaler) = state.autoscalers.get_mut(&record.key) {
            autoscaler.selector = selector;
        }

        let Some(subject) = api::key::parse(&record.key) else { return Vec::new() };
        let pod_labels: Vec<Vec<(&str, &str)>> =
            pods.iter().map(|pod| meta::labels(pod.as_value()).collect()).collect();

        let mut overlapping = Vec::new();
        for (key, autoscaler) in &state.autoscalers {
            let Some(key) = api::key::parse(key) else { continue };
            if key.namespace == subject.namespace && pod_labels.iter().any(|labels| autoscaler.selector.matches(labels))
            {
                overlapping.push((key.namespace.to_owned(), key.name.to_owned()));
            }
        }

        overlapping.sort();
        overlapping
    }

    fn recorder(&self) -> &Recorder {
        let sink = || LeaderSink { store: self.store.clone(), api: self.api.clone(), user: user(), manager: MANAGER };
        self.events.get_or_init(|| Recorder::counted(sink(), ""))
    }
}

fn user() -> User {
    User::service_account("kube-system", ACCOUNT, "")
}

async fn write_status(
    client: &Client,
    autoscaler: &HorizontalPodAutoscaler,
    outcome: &Outcome,
) -> Result<(), ApiError> {
    let mut changed = autoscaler.to_value();
    changed["status"] = outcome.status.clone();
    // No other writer owns the status, so concurrent changes to the object do not matter.
    meta::set_resource_version(&mut changed, "");
    client.update(&HORIZONTAL_POD_AUTOSCALER, "status", &changed).await.map(drop)
}

/// Returns the pods in `namespace` that match `selector`.
fn pods(view: &View, namespace: &str, selector: &Labels) -> Vec<Pod> {
    let prefix = object::prefix(&POD, namespace);
    let matching =
        view.by_labels(selector.required_labels(), &prefix, None).filter(|record| selector.matches(&record.labels));
    matching.map(|record| object::decode(record).into()).collect()
}

/// Fetches each metric of the autoscaler.
async fn fetch_metrics(run: &Run, autoscaler: &HorizontalPodAutoscaler, scale: &Scale) -> Vec<Result<Value, String>> {
    let scope = MetricScope {
        namespace: autoscaler.metadata().namespace(),
        selector: scale.status().selector(),
        catalog: &run.catalog,
    };

    let fetches = autoscaler.spec().metrics().iter().map(|metric| async move {
        let path =
            hpa::metric_path(metric.as_value(), scope, |group, version| run.client.is_aggregated(group, version))
                .map_err(|error| error.to_string())?;
        run.client.read(&path).await.map_err(|error| error.to_string())
    });
    join_all(fetches).await
}

/// The workload that an autoscaler scales.
struct Target {
    kind: Kind,
    scale: Scale,
}

impl Target {
    async fn read(run: &Run, autoscaler: &HorizontalPodAutoscaler) -> Result<Self, Error> {
        let kind = hpa::target(&run.catalog, autoscaler)?;
        let name = autoscaler.spec().scale_target_ref().name();

        let scale = run.client.get_subresource(kind, autoscaler.metadata().namespace(), name, scale::NAME).await?;
        Ok(Self { kind: kind.clone(), scale: scale.into() })
    }

    /// Writes the new replica count. After a conflict, reads the scale subresource again and retries.
    async fn resize(&self, client: &Client, rescale: &Rescale) -> Result<(), ApiError> {
        let metadata = self.scale.metadata();
        let mut changed = self.scale.to_value();
        let mut attempt = 1;

        loop {
            changed["spec"]["replicas"] = rescale.replicas.into();
            match client.update(&self.kind, scale::NAME, &changed).await {
                Err(error) if error.code() == StatusCode::CONFLICT && attempt < MAX_ATTEMPTS => attempt += 1,
                result => return result.map(drop),
            }

            changed = client.get_subresource(&self.kind, metadata.namespace(), metadata.name(), scale::NAME).await?;
        }
    }
}

impl Work for Autoscaler {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.reconcile())
    }
}
