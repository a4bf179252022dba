//! API server metrics, with upstream's names.
//!
//! See <https://kubernetes.io/docs/reference/instrumentation/metrics/>.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use api::catalog::Catalog;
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

/// Upper bounds of the buckets for the remaining lifetime of client certificates, in seconds, as upstream.
const EXPIRY_BUCKETS: [f64; 14] = [
    0.0,
    1800.0,
    3600.0,
    7200.0,
    21_600.0,
    43_200.0,
    86_400.0,
    172_800.0,
    345_600.0,
    604_800.0,
    2_592_000.0,
    7_776_000.0,
    15_552_000.0,
    31_104_000.0,
];

/// The labels that name a resource. Only served resources have series, so their cardinality is bounded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResourceLabels {
    group: Cow<'static, str>,
    version: Cow<'static, str>,
    resource: Cow<'static, str>,
    subresource: &'static str,
}

impl ResourceLabels {
    fn of(target: &Target) -> Self {
        let kind = &target.kind;
        let [group, version, resource] = match kind.as_built_in() {
            Some(built_in) => [built_in.group, built_in.version, built_in.plural].map(Cow::Borrowed),
            None => [kind.group(), kind.version(), kind.plural()].map(|name| Cow::Owned(name.to_owned())),
        };
        Self { group, version, resource, subresource: target.sub.map_or("", |sub| sub.name) }
    }
}

/// Request labels.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    verb: &'static str,
    #[prometheus(flatten)]
    resource: ResourceLabels,
}

/// Request labels with the response code.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CountLabels {
    code: u16,
    #[prometheus(flatten)]
    request: Labels,
}

/// Labels of the SLI duration metric.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct SliLabels {
    component: &'static str,
    verb: &'static str,
    scope: &'static str,
    #[prometheus(flatten)]
    resource: ResourceLabels,
}

/// The series that one request has added to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Series {
    count: CountLabels,
    objective: Option<SliLabels>,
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
    /// The series of custom kinds. A family cannot list its own.
    custom_series: Mutex<HashSet<Series>>,
    certificate_expiry: Histogram,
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

        let certificate_expiry = Histogram::new(EXPIRY_BUCKETS);
        let help = "Remaining lifetime of the client certificates of requests";
        registry.register("apiserver_client_certificate_expiration_seconds", help, certificate_expiry.clone());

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
            custom_series: Mutex::default(),
            certificate_expiry,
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
        let resource = target.map(ResourceLabels::of).unwrap_or_default();

        let objective = target.filter(|_| is_short_running).map(|target| SliLabels {
            component: "apiserver",
            verb,
            scope: scope(target),
            resource: resource.clone(),
        });
        let count = CountLabels { code, request: Labels { verb, resource } };

        self.requests.get_or_create(&count).inc();
        self.durations.get_or_create(&count.request).observe(took.as_secs_f64());
        if let Some(objective) = &objective {
            self.objectives.get_or_create(objective).observe(took.as_secs_f64());
        }

        if target.is_some_and(|target| target.kind.custom().is_some()) {
            self.custom_series.lock().insert(Series { count, objective });
        }
    }

    /// Deletes the series of the custom kinds that are no longer served.
    pub(crate) fn retain(&self, catalog: &Catalog) {
        let is_gone = |series: &Series| {
            let ResourceLabels { group, version, resource, .. } = &series.count.request.resource;
            catalog.by_resource(group, version, resource).is_none()
        };

        for Series { count, objective } in self.custom_series.lock().extract_if(is_gone) {
            self.requests.remove(&count);
            self.durations.remove(&count.request);
            if let Some(objective) = objective {
                self.objectives.remove(&objective);
            }
        }
    }

    /// Records a request whose client certificate expires in this many seconds.
    pub(crate) fn observe_certificate(&self, seconds_left: i64) {
        self.certificate_expiry.observe(seconds_left as f64);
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
