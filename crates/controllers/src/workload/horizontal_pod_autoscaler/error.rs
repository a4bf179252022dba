//! Why an autoscaler cannot read its target or evaluate a metric. The messages follow upstream's wording.

/// Why there is no API path for a scale target or a metric.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LookupError {
    /// The kind is not served.
    #[error("no matches for kind {kind:?} in group {group:?}")]
    UnknownKind {
        /// The API group.
        group: String,
        /// The kind's name.
        kind: String,
    },
    /// The target has no scale subresource.
    #[error("the server could not find the requested resource")]
    NotScalable,
    /// No APIService serves custom metrics.
    #[error("no custom metrics API (custom.metrics.k8s.io) registered")]
    NoCustomMetricsApi,
    /// The metric's label selector is invalid.
    #[error(transparent)]
    InvalidSelector(#[from] api::selector::SelectorError),
}

/// Why a metrics API gave no usable response. `api` is `resource`, `custom` or `external`.
#[derive(Debug, thiserror::Error)]
pub(super) enum ResponseError {
    #[error("unable to fetch metrics from {api} metrics API: {message}")]
    Failed { api: &'static str, message: String },
    #[error("no metrics returned from {api} metrics API")]
    Empty { api: &'static str },
    #[error("the custom metrics API server returned {0} results when we asked for exactly one")]
    SeveralResults(usize),
    #[error("the custom metrics API returned no value")]
    NoValue,
}

/// Why a metric proposes no replica count.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetricError {
    #[error("unknown metric source type {0:?}")]
    UnknownType(String),
    #[error(
        "invalid resource metric source: neither an average utilization target nor an average value (usage) target \
         was set"
    )]
    NoResourceTarget,
    #[error("invalid pods metric source: no average value target was set")]
    NoPodsTarget,
    #[error("invalid {0} metric source: neither a value target nor an average value target was set")]
    NoValueTarget(&'static str),

    #[error("unable to get {metric}: {cause}")]
    Response { metric: String, cause: ResponseError },
    #[error("no pods returned by selector while calculating replica count")]
    NoPods,
    #[error("unable to calculate ready pods: no pods returned by selector while calculating replica count")]
    NoPodsToCount,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    NoSamples,
    #[error("no metrics returned matched known pods")]
    NoMatchingSamples,

    #[error("container {container} not found in Pod {pod}")]
    NoContainer { container: String, pod: String },
    #[error("missing pod-level request for {resource} in Pod {pod}")]
    NoPodRequest { resource: String, pod: String },
    #[error("missing request for {resource} in container {container} of Pod {pod}")]
    NoContainerRequest { resource: String, container: String, pod: String },

    #[error("failed to get {subject}: {cause}")]
    WhileGetting { subject: String, cause: Box<Self> },
}

impl MetricError {
    /// Adds what was being computed, such as `cpu utilization`.
    pub(super) fn while_getting(self, subject: String) -> Self {
        Self::WhileGetting { subject, cause: Box::new(self) }
    }
}

/// Why the metrics together propose no replica count.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProposalError {
    #[error("selector is required")]
    SelectorRequired,
    #[error("couldn't convert selector into a corresponding internal selector object: {0}")]
    InvalidSelector(api::selector::SelectorError),
    #[error("pods by selector {selector} are controlled by multiple HPAs: [{}]", .autoscalers.join(" "))]
    AmbiguousSelector { selector: String, autoscalers: Vec<String> },
    #[error("no metrics are listed")]
    NoMetrics,
    #[error("invalid metrics ({invalid} invalid out of {total}), first error is: {first}")]
    InvalidMetrics { invalid: usize, total: usize, first: MetricError },
}
