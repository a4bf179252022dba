//! The access log, and request metrics with the names that ingress-nginx uses.

mod failures;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Request, Response, header};
use ingress_routes::{Name, RouteMatch};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::Instant;

use self::failures::Failures;
use crate::body::{self, Body};
use crate::forwarded::Origin;

/// The upper bounds of the duration histogram, in seconds.
const BUCKETS: [f64; 10] = [0.005, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, f64::INFINITY];

/// Maximum number of routes with metrics, and of combinations of Service, method and status for each.
const ROUTES_MAX: usize = 500;
const OUTCOMES_MAX: usize = 40;

/// A route's metrics are dropped after this long without a request.
const ROUTE_TTL: Duration = Duration::from_secs(3600);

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
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Route {
    object: Name,
    host: String,
    path: String,
}

/// The labels by which a route's requests are counted.
#[derive(Debug, PartialEq, Eq, Hash)]
struct Outcome {
    service: String,
    method: &'static str,
    status: u16,
}

/// Collects a record of each request.
#[derive(Debug, Default)]
pub struct Observer {
    routes: Mutex<HashMap<Route, RouteMetrics>>,
    failures: Mutex<Failures>,
    /// Log lines, and the number of dropped ones.
    log: Mutex<(Vec<u8>, u64)>,
    recorded: Notify,
}

#[derive(Debug)]
struct RouteMetrics {
    last: Instant,
    requests: HashMap<Outcome, u64>,
    buckets: [u64; BUCKETS.len()],
    seconds: f64,
    bytes: u64,
}

impl Route {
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
    route: Option<Route>,
    service: String,
    status: u16,
    bytes: u64,
    /// The log entry so far, if the access log is on.
    entry: Option<Value>,
}

impl Observer {
    /// Waits until a request has finished since the last call.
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
        self.failures.lock().failing(Instant::now()).into_iter().map(describe).collect()
    }

    /// Returns the current metrics.
    pub fn samples(&self) -> Vec<Sample> {
        let mut routes = self.routes.lock();
        routes.retain(|_, metrics| metrics.last.elapsed() < ROUTE_TTL);

        let mut samples = Vec::new();
        for (route, metrics) in routes.iter() {
            metrics.add_samples(route, &mut samples);
        }
        samples
    }

    pub(crate) fn begin<B>(self: &Arc<Self>, request: &Request<B>, origin: Origin, is_logged: bool) -> Observation {
        let entry = is_logged.then(|| log_entry(request, origin));
        let method = METHODS.into_iter().find(|method| request.method() == *method).unwrap_or("OTHER");

        Observation {
            observer: self.clone(),
            started: Instant::now(),
            method,
            route: None,
            service: String::new(),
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
        let rule = &matched.rule;
        self.route =
            Some(Route { object: rule.object.name.clone(), host: matched.host.to_string(), path: rule.path.clone() });
        self.service = rule.backends.first().map(|backend| backend.service.name.clone()).unwrap_or_default();
    }

    /// Records the request when the response's body has been sent.
    pub(crate) fn finish(mut self, mut response: Response<Body>) -> Response<Body> {
        self.status = response.status().as_u16();
        if let Some(served) = response.extensions_mut().remove::<Served>() {
            self.service = served.service;
            if let Some(entry) = &mut self.entry {
                entry["upstream_addr"] = served.address.to_string().into();
            }
        }

        response.map(|body| body::counted(body, self, |observation, bytes| observation.bytes += bytes as u64))
    }

    fn log(&self, mut entry: Value, elapsed: Duration) {
        let object = self.route.as_ref().map(|route| route.object.clone()).unwrap_or_default();
        entry["status"] = json!(self.status);
        entry["bytes_sent"] = json!(self.bytes);
        entry["request_time"] = json!(elapsed.as_millis() as f64 / 1000.0);
        entry["ingress_namespace"] = json!(object.namespace);
        entry["ingress"] = json!(object.name);
        entry["service"] = json!(self.service);
        let entry = entry.to_string();

        let (lines, dropped) = &mut *self.observer.log.lock();
        if lines.len() >= LOG_BYTES {
            *dropped += 1;
            return;
        }

        // The time is taken under the lock, because searches expect a file to be in order.
        lines.extend(format!("{:.9} stdout F {entry}\n", clock::now()).into_bytes());
    }

    fn count(&mut self, route: Route, elapsed: Duration) {
        let mut routes = self.observer.routes.lock();
        if routes.len() >= ROUTES_MAX && !routes.contains_key(&route) {
            return;
        }

        let metrics = routes.entry(route).or_insert_with(|| RouteMetrics {
            last: self.started,
            requests: HashMap::new(),
            buckets: Default::default(),
            seconds: 0.0,
            bytes: 0,
        });

        let outcome = Outcome { service: std::mem::take(&mut self.service), method: self.method, status: self.status };
        if metrics.requests.len() < OUTCOMES_MAX || metrics.requests.contains_key(&outcome) {
            *metrics.requests.entry(outcome).or_default() += 1;
        }

        let seconds = elapsed.as_secs_f64();
        for (count, bound) in metrics.buckets.iter_mut().zip(BUCKETS) {
            if seconds <= bound {
                *count += 1;
            }
        }
        metrics.last = self.started + elapsed;
        metrics.seconds += seconds;
        metrics.bytes += self.bytes;
    }
}

impl Drop for Observation {
    fn drop(&mut self) {
        let elapsed = self.started.elapsed();
        if let Some(entry) = self.entry.take() {
            self.log(entry, elapsed);
        }

        if let Some(route) = self.route.take() {
            self.observer.failures.lock().record(&route, self.status, elapsed, self.started + elapsed);
            self.count(route, elapsed);
        }

        self.observer.recorded.notify_one();
    }
}
