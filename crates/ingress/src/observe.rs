//! The access log, and request metrics with the names that ingress-nginx uses.

mod failures;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, Response, header};
use ingress_core::{Name, RouteMatch, Rule};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::failures::Failures;
use crate::body::{self, Body};
use crate::forwarded::Origin;
use crate::workers::PerWorker;

/// The upper bounds of the duration histogram, in seconds.
const BUCKETS: [f64; 10] = [0.005, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, f64::INFINITY];

/// Maximum number of routes with metrics, and of combinations of Service, method and status for each.
const ROUTES_MAX: usize = 500;
const OUTCOMES_MAX: usize = 40;

/// A route's metrics are dropped after this long without a request.
const ROUTE_TTL: Duration = Duration::from_secs(3600);

/// A thread collects this many requests before it takes the locks that all threads share.
const BATCH_REQUESTS: usize = 128;

/// Maximum bytes of log lines that wait to be written. Further lines are counted and dropped.
const LOG_BYTES: usize = 4 << 20;

/// Maximum bytes logged of each text that the client chose.
const FIELD_BYTES: usize = 2048;

/// Any other method is counted as `OTHER`.
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// nginx's status for a request whose client left before the response.
const CLIENT_CLOSED: u16 = 499;

/// The labels of a metric, including `__name__`, and its value.
pub type Sample = (BTreeMap<String, String>, f64);

/// An object, and the host pattern and path of one of its rules.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Route {
    object: Name,
    host: String,
    path: String,
}

/// The labels by which a route's requests are counted.
#[derive(Debug)]
struct Outcome {
    service: String,
    method: &'static str,
    status: u16,
}

/// The rule and host pattern that a request matched.
#[derive(Debug)]
struct Routed {
    rule: Arc<Rule>,
    host: Arc<str>,
    /// The Service that responded, which is the rule's first one by default.
    service: Option<String>,
}

impl Routed {
    fn service(&self) -> &str {
        let first = self.rule.backends.first().map(|backend| &backend.service.name);
        self.service.as_ref().or(first).map_or("", String::as_str)
    }

    fn has_same_route(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.rule, &other.rule) && Arc::ptr_eq(&self.host, &other.host)
    }
}

/// A request that has yet to be added to the metrics.
#[derive(Debug)]
struct FinishedRequest {
    routed: Routed,
    method: &'static str,
    status: u16,
    bytes: u64,
    elapsed: Duration,
    ended: Instant,
}

/// Collects a record of each request.
#[derive(Debug, Default)]
pub struct Observer {
    batches: PerWorker<Mutex<Vec<FinishedRequest>>>,
    routes: Mutex<HashMap<Route, RouteMetrics>>,
    failures: Mutex<Failures>,
    /// Log lines, and the number of dropped ones.
    log: Mutex<(Vec<u8>, u64)>,
    recorded: Notify,
}

#[derive(Debug)]
struct RouteMetrics {
    last: Instant,
    requests: Vec<(Outcome, u64)>,
    buckets: [u64; BUCKETS.len()],
    seconds: f64,
    bytes: u64,
}

impl Route {
    /// Reuses the memory of the strings.
    fn set(&mut self, routed: &Routed) {
        let object = &routed.rule.object.name;
        self.object.namespace.clone_from(&object.namespace);
        self.object.name.clone_from(&object.name);
        self.host.replace_range(.., &routed.host);
        self.path.clone_from(&routed.rule.path);
    }

    /// Returns a sample with the route's labels and these. Empty labels are left out.
    fn sample(&self, name: &str, extra_labels: &[(&str, &str)], value: f64) -> Sample {
        let name = format!("nginx_ingress_controller_{name}");
        let route_labels = [
            ("__name__", name.as_str()),
            ("namespace", &self.object.namespace),
            ("ingress", &self.object.name),
            ("host", &self.host),
            ("path", &self.path),
        ];

        let labels = route_labels.iter().chain(extra_labels).filter(|(_, text)| !text.is_empty());
        (labels.map(|&(label, text)| (label.to_owned(), text.to_owned())).collect(), value)
    }
}

impl RouteMetrics {
    fn new() -> Self {
        Self { last: Instant::now(), requests: Vec::new(), buckets: Default::default(), seconds: 0.0, bytes: 0 }
    }

    fn count(&mut self, request: &FinishedRequest) {
        let FinishedRequest { method, status, .. } = *request;
        let service = request.routed.service();
        let is_same =
            |outcome: &Outcome| outcome.status == status && outcome.method == method && outcome.service == service;

        if let Some((_, count)) = self.requests.iter_mut().find(|(outcome, _)| is_same(outcome)) {
            *count += 1;
        } else if self.requests.len() < OUTCOMES_MAX {
            self.requests.push((Outcome { service: service.to_owned(), method, status }, 1));
        }

        let seconds = request.elapsed.as_secs_f64();
        for (count, bound) in self.buckets.iter_mut().zip(BUCKETS) {
            if seconds <= bound {
                *count += 1;
            }
        }

        self.last = request.ended;
        self.seconds += seconds;
        self.bytes += request.bytes;
    }

    fn add_samples(&self, route: &Route, samples: &mut Vec<Sample>) {
        for (outcome, count) in &self.requests {
            let status = outcome.status.to_string();
            let labels = [("service", outcome.service.as_str()), ("method", outcome.method), ("status", &status)];
            samples.push(route.sample("requests", &labels, *count as f64));
        }

        for (bound, count) in BUCKETS.iter().zip(self.buckets) {
            let bound = bound.to_string().replace("inf", "+Inf");
            samples.push(route.sample("request_duration_seconds_bucket", &[("le", &bound)], count as f64));
        }

        // The buckets are cumulative, and the last one is unbounded.
        let [.., total] = self.buckets;
        samples.push(route.sample("request_duration_seconds_count", &[], total as f64));
        samples.push(route.sample("request_duration_seconds_sum", &[], self.seconds));
        samples.push(route.sample("response_size_sum", &[], self.bytes as f64));
    }
}

/// The backend that responded. It is an extension of the response.
#[derive(Clone, Debug)]
pub(crate) struct Served {
    pub(crate) service: String,
    pub(crate) address: SocketAddr,
    pub(crate) endpoint: u64,
}

/// One request, which is recorded when this is dropped.
pub(crate) struct Observation {
    observer: Arc<Observer>,
    started: Instant,
    method: &'static str,
    routed: Option<Routed>,
    status: u16,
    bytes: u64,
    /// The log entry so far, if the access log is on.
    entry: Option<Value>,
}

impl Observer {
    /// Waits until a request has finished since the log and the metrics were last read.
    pub async fn changed(&self) {
        self.recorded.notified().await;
    }

    /// Returns the new lines in the CRI log format, and how many were dropped.
    pub fn take_log(&self) -> (Vec<u8>, u64) {
        std::mem::take(&mut self.log.lock())
    }

    /// Returns the objects whose requests keep failing, as in `Ingress shop/web` or `httproutes shop/web`.
    pub fn failing_objects(&self) -> Vec<String> {
        let describe = |object: &Name| {
            let (kind, name) = object.name.split_once('/').unwrap_or(("Ingress", &object.name));
            format!("{kind} {}/{name}", object.namespace)
        };

        self.count_all_batches();
        self.failures.lock().failing(Instant::now()).into_iter().map(describe).collect()
    }

    /// Returns the current metrics.
    pub fn samples(&self) -> Vec<Sample> {
        self.count_all_batches();

        let mut routes = self.routes.lock();
        routes.retain(|_, metrics| metrics.last.elapsed() < ROUTE_TTL);

        let mut samples = Vec::new();
        for (route, metrics) in routes.iter() {
            metrics.add_samples(route, &mut samples);
        }
        samples
    }

    /// Adds a request to this thread's batch, and counts the batch if it is full.
    fn record(&self, request: FinishedRequest) {
        let mut batch = self.batches.get_or_init(Mutex::default).lock();
        if batch.is_empty() {
            self.recorded.notify_one();
        }

        batch.push(request);
        if batch.len() >= BATCH_REQUESTS {
            self.count(&batch);
            batch.clear();
        }
    }

    fn count_all_batches(&self) {
        let mut requests = Vec::new();
        for batch in self.batches.iter() {
            requests.append(&mut batch.lock());
        }

        // On a route with few requests, their order decides whether it has recovered.
        requests.sort_by_key(|request| request.ended);
        self.count(&requests);
    }

    fn count(&self, requests: &[FinishedRequest]) {
        let mut routes = self.routes.lock();
        let mut failures = self.failures.lock();
        let mut route = Route::default();

        for run in requests.chunk_by(|left, right| left.routed.has_same_route(&right.routed)) {
            route.set(&run[0].routed);
            if routes.len() < ROUTES_MAX && !routes.contains_key(&route) {
                routes.insert(route.clone(), RouteMetrics::new());
            }

            let mut metrics = routes.get_mut(&route);
            for request in run {
                failures.record(&route, request.status, request.elapsed, request.ended);
                if let Some(metrics) = &mut metrics {
                    metrics.count(request);
                }
            }
        }
    }

    pub(crate) fn begin<B>(self: &Arc<Self>, request: &Request<B>, origin: Origin, is_logged: bool) -> Observation {
        let entry = is_logged.then(|| log_entry(request, origin));
        let method = METHODS.into_iter().find(|method| request.method() == *method).unwrap_or("OTHER");

        Observation {
            observer: self.clone(),
            started: Instant::now(),
            method,
            routed: None,
            status: CLIENT_CLOSED,
            bytes: 0,
            entry,
        }
    }
}

/// Returns the fields of the access log that are known when a request arrives.
fn log_entry<B>(request: &Request<B>, origin: Origin) -> Value {
    let truncated = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(FIELD_BYTES)]).into_owned();
    let field = |name: &str| truncated(request.headers().get(name).map(HeaderValue::as_bytes).unwrap_or_default());

    let target = request.uri().path_and_query().map_or("", |target| target.as_str());
    let host = match request.uri().authority() {
        Some(authority) => truncated(authority.as_str().as_bytes()),
        None => field(header::HOST.as_str()),
    };

    json!({
        "remote_addr": origin.address,
        "scheme": origin.scheme(),
        "method": truncated(request.method().as_str().as_bytes()),
        "host": host,
        "uri": truncated(target.as_bytes()),
        "referer": field("referer"),
        "user_agent": field("user-agent"),
        "request_id": field("x-request-id"),
    })
}

impl Observation {
    pub(crate) fn routed(&mut self, matched: &RouteMatch) {
        self.routed = Some(Routed { rule: matched.rule.clone(), host: matched.host.clone(), service: None });
    }

    pub(crate) fn is_logged(&self) -> bool {
        self.entry.is_some()
    }

    /// Records the request when the response's body has been sent.
    pub(crate) fn finish(mut self, mut response: Response<Body>) -> Response<Body> {
        self.status = response.status().as_u16();
        if let Some(served) = response.extensions_mut().remove::<Served>() {
            if let Some(routed) = &mut self.routed {
                routed.service = Some(served.service);
            }
            if let Some(entry) = &mut self.entry {
                entry["upstream_addr"] = served.address.to_string().into();
            }
        }

        response.map(|body| body::counted(body, self, |observation, bytes| observation.bytes += bytes as u64))
    }

    /// Completes an access log entry and buffers it in the format of a container's log. Drops it if the buffer is full.
    fn log(&self, mut entry: Value, elapsed: Duration) {
        let object = self.routed.as_ref().map(|routed| routed.rule.object.name.clone()).unwrap_or_default();
        entry["status"] = json!(self.status);
        entry["bytes_sent"] = json!(self.bytes);
        entry["request_time"] = json!(elapsed.as_millis() as f64 / 1000.0);
        entry["ingress_namespace"] = json!(object.namespace);
        entry["ingress"] = json!(object.name);
        entry["service"] = json!(self.routed.as_ref().map_or("", Routed::service));
        let entry = entry.to_string();

        let (lines, dropped) = &mut *self.observer.log.lock();
        if lines.len() >= LOG_BYTES {
            *dropped += 1;
            return;
        }

        // The time is taken under the lock, because searches expect a file to be in order.
        lines.extend(format!("{:.9} stdout F {entry}\n", clock::now()).into_bytes());
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let ended = Instant::now();
        let elapsed = ended - self.started;
        if let Some(entry) = self.entry.take() {
            self.log(entry, elapsed);
            self.observer.recorded.notify_one();
        }

        if let Some(routed) = self.routed.take() {
            let Self { method, status, bytes, .. } = *self;
            self.observer.record(FinishedRequest { routed, method, status, bytes, elapsed, ended });
        }
    }
}
