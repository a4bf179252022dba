//! API server metrics, with upstream's names.
//!
//! See <https://kubernetes.io/docs/reference/instrumentation/metrics/>.

use std::sync::Arc;
use std::time::Duration;

use auth::pod_security::{LevelVersion, Version};
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use crate::flow_control::{FlowControl, LevelUsage};
use crate::request::route::{Target, Verb};
use crate::version::{GIT_VERSION, MINOR};

/// Upper bounds of the duration buckets, in seconds; a subset of upstream's.
const BUCKETS: [f64; 10] = [0.001, 0.005, 0.025, 0.05, 0.1, 0.2, 0.6, 1.0, 5.0, 30.0];

/// Request labels. All values come from static tables, so their cardinality is bounded.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    verb: &'static str,
    group: &'static str,
    version: &'static str,
    resource: &'static str,
    subresource: &'static str,
}

/// Request labels with the response code.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CountLabels {
    code: u16,
    verb: &'static str,
    group: &'static str,
    version: &'static str,
    resource: &'static str,
    subresource: &'static str,
}

/// Labels of the SLI duration metric.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SliLabels {
    component: &'static str,
    verb: &'static str,
    scope: &'static str,
    group: &'static str,
    version: &'static str,
    resource: &'static str,
    subresource: &'static str,
}

/// Returns the `verb` label as upstream spells it, which public alerting rules expect.
fn verb_label(verb: Verb) -> &'static str {
    match verb {
        Verb::Get => "GET",
        Verb::List => "LIST",
        Verb::Watch => "WATCH",
        Verb::Create => "POST",
        Verb::Update => "PUT",
        Verb::Patch => "PATCH",
        Verb::Delete => "DELETE",
        Verb::DeleteCollection => "DELETECOLLECTION",
        Verb::Options => "OPTIONS",
    }
}

/// Returns the `scope` label of a request.
fn scope(target: &Target) -> &'static str {
    match (target.name.is_empty(), target.namespace.is_empty()) {
        (false, _) => "resource",
        (true, false) => "namespace",
        (true, true) => "cluster",
    }
}

/// The result of a pod security evaluation of a pod or workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PodSecurityEvaluation<'a> {
    /// `enforce`, `audit` or `warn`.
    pub(crate) mode: &'static str,
    /// The level and version that were evaluated.
    pub(crate) of: LevelVersion,
    /// Whether the object violates that level.
    pub(crate) denied: bool,
    /// Whether the operation is a create.
    pub(crate) is_new: bool,
    /// Whether the object is a pod rather than a workload.
    pub(crate) is_pod: bool,
    /// The subresource, or empty.
    pub(crate) part: &'a str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct EvaluationLabels {
    decision: &'static str,
    mode: &'static str,
    policy_level: &'static str,
    policy_version: String,
    request_operation: &'static str,
    resource: &'static str,
    subresource: String,
}

/// The metrics of one API server.
#[derive(Debug)]
pub struct Metrics {
    registry: Mutex<Registry>,
    requests: Family<CountLabels, Counter>,
    durations: Family<Labels, Histogram>,
    objectives: Family<SliLabels, Histogram>,
    watches: Gauge,
    in_flight: Family<InFlightLabels, Gauge>,
    evaluations: Family<EvaluationLabels, Counter>,
    pub(crate) valid_tokens: Counter,
    pub(crate) stale_tokens: Counter,
    /// One gauge for each entry of [`LEVEL_GAUGES`].
    levels: [Family<[(&'static str, String); 1], Gauge>; 3],
}

/// A gauge with one sample for each priority level.
struct LevelGauge {
    name: &'static str,
    help: &'static str,
    value: fn(&LevelUsage) -> usize,
}

const LEVEL_GAUGES: [LevelGauge; 3] = [
    LevelGauge {
        name: "apiserver_flowcontrol_nominal_limit_seats",
        help: "Nominal seats",
        value: |level| level.nominal,
    },
    LevelGauge {
        name: "apiserver_flowcontrol_current_executing_seats",
        help: "Occupied seats",
        value: |level| level.running,
    },
    LevelGauge {
        name: "apiserver_flowcontrol_current_inqueue_requests",
        help: "Queued requests",
        value: |level| level.waiting,
    },
];

/// Labels of the in-flight gauge: `readOnly` or `mutating`.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct InFlightLabels {
    request_kind: &'static str,
}

/// Counts a running watch until it is dropped.
#[derive(Debug)]
pub struct WatchGuard(Arc<Gauge>);

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::default();
        let requests = Family::<CountLabels, Counter>::default();
        let durations = Family::<Labels, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        let objectives = Family::<SliLabels, Histogram>::new_with_constructor(|| Histogram::new(BUCKETS));
        let watches = Gauge::default();

        // The text format appends `_total` to a counter's name.
        registry.register("apiserver_request", "Requests by verb, resource and code", requests.clone());
        registry.register("apiserver_request_duration_seconds", "Request duration in seconds", durations.clone());
        let help = "Request duration in seconds, excluding watches and streams";
        registry.register("apiserver_request_sli_duration_seconds", help, objectives.clone());
        registry.register("apiserver_longrunning_requests", "Open watches", watches.clone());

        let in_flight = Family::<InFlightLabels, Gauge>::default();
        registry.register("apiserver_current_inflight_requests", "Requests in flight", in_flight.clone());

        let evaluations = Family::<EvaluationLabels, Counter>::default();
        registry.register(
            "pod_security_evaluations",
            "Pod security evaluations of pods and workloads",
            evaluations.clone(),
        );

        // Alerting rules that compare component versions use this name.
        let build = Family::<[(&'static str, &'static str); 1], Gauge>::default();
        build.get_or_create(&[("git_version", GIT_VERSION)]).set(1);
        registry.register("kubernetes_build_info", "The running version", build);

        let levels = LEVEL_GAUGES.map(|gauge| {
            let family = Family::default();
            registry.register(gauge.name, gauge.help, family.clone());
            family
        });

        let valid_tokens = Counter::default();
        let stale_tokens = Counter::default();
        registry.register(
            "serviceaccount_valid_tokens",
            "Uses of pods' tokens in their first hour",
            valid_tokens.clone(),
        );
        registry.register("serviceaccount_stale_tokens", "Uses of pods' tokens after that hour", stale_tokens.clone());

        Self {
            registry: Mutex::new(registry),
            requests,
            durations,
            objectives,
            watches,
            in_flight,
            evaluations,
            valid_tokens,
            stale_tokens,
            levels,
        }
    }
}

impl Metrics {
    /// Lets other components of the node register their metrics.
    pub fn register(&self, add: impl FnOnce(&mut Registry)) {
        add(&mut self.registry.lock());
    }

    /// Records a completed request.
    pub(crate) fn observe(&self, target: Option<&Target>, verb: Option<Verb>, code: u16, took: Duration) {
        let is_short_running = verb.is_some_and(|verb| !matches!(verb, Verb::Watch | Verb::Options));
        let verb = verb.map_or("", verb_label);
        let (group, version, resource) =
            target.map_or(("", "", ""), |target| (target.kind.group, target.kind.version, target.kind.plural));
        let subresource = target.and_then(|target| target.sub).map_or("", |sub| sub.name);

        self.requests.get_or_create(&CountLabels { code, verb, group, version, resource, subresource }).inc();
        let labels = Labels { verb, group, version, resource, subresource };
        self.durations.get_or_create(&labels).observe(took.as_secs_f64());

        if let Some(target) = target.filter(|_| is_short_running) {
            let scope = scope(target);
            let labels = SliLabels { component: "apiserver", verb, scope, group, version, resource, subresource };
            self.objectives.get_or_create(&labels).observe(took.as_secs_f64());
        }
    }

    /// Records a pod security evaluation.
    pub(crate) fn observe_pod_security(&self, outcome: &PodSecurityEvaluation<'_>) {
        let policy_version = match outcome.of.version {
            // Bound the cardinality, because a namespace label can hold any version number.
            Version::Minor(minor) if minor > MINOR => "future".to_owned(),
            version => version.to_string(),
        };
        let evaluation = EvaluationLabels {
            decision: if outcome.denied { "deny" } else { "allow" },
            mode: outcome.mode,
            policy_level: outcome.of.level.as_str(),
            policy_version,
            request_operation: if outcome.is_new { "create" } else { "update" },
            resource: if outcome.is_pod { "pod" } else { "controller" },
            subresource: outcome.part.to_owned(),
        };
        self.evaluations.get_or_create(&evaluation).inc();
    }

    /// Counts a watch.
    pub(crate) fn track_watch(&self) -> WatchGuard {
        self.watches.inc();
        WatchGuard(Arc::new(self.watches.clone()))
    }

    /// Encodes all metrics as text.
    pub(crate) fn text(&self, flow: &FlowControl) -> String {
        // Lock first, so that concurrent scrapes do not clear each other's gauges.
        let registry = self.registry.lock();
        let sample = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);

        let (reads, writes) = flow.running();
        for (request_kind, count) in [("readOnly", reads), ("mutating", writes)] {
            self.in_flight.get_or_create(&InFlightLabels { request_kind }).set(sample(count));
        }

        let usage = flow.usage();
        for (family, gauge) in self.levels.iter().zip(LEVEL_GAUGES) {
            family.clear();
            for (name, level) in &usage {
                family.get_or_create(&[("priority_level", name.to_string())]).set(sample((gauge.value)(level)));
            }
        }

        let mut text = String::new();
        encode(&mut text, &registry).expect("writing into memory does not fail");
        text
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
