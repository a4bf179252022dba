//! The access log, and request metrics with the names that ingress-nginx uses.

mod failures;

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderValue, Method, Request, Response, header};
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
type Route = (Name, String, String);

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
    /// By Service, method and status.
    requests: HashMap<(String, &'static str, u16), u64>,
    buckets: [u64; BUCKETS.len()],
    seconds: f64,
    bytes: u64,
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
        let (mut routes, mut samples) = (self.routes.lock(), Vec::new());
        routes.retain(|_, metrics| metrics.last.elapsed() < ROUTE_TTL);
        for ((object, host, path), metrics) in routes.iter() {
            let mut add = |name: &str, labels: &[(&str, &str)], value: f64| {
                let name = format!("nginx_ingress_controller_{name}");
                let route = [
                    ("__name__", &name),
                    ("namespace", &object.namespace),
                    ("ingress", &object.name),
                    ("host", host),
                    ("path", path),
                ];
                let all = route.iter().map(|(label, value)| (*label, value.as_str())).chain(labels.iter().copied());
                let all = all.filter(|(_, value)| !value.is_empty());
                samples.push((all.map(|(label, value)| (label.to_owned(), value.to_owned())).collect(), value));
            };
            for ((service, method, status), count) in &metrics.requests {
                add(
                    "requests",
                    &[("service", service), ("method", method), ("status", &status.to_string())],
                    *count as f64,
                );
            }
            for (bound, count) in BUCKETS.iter().zip(metrics.buckets) {
                add(
                    "request_duration_seconds_bucket",
                    &[("le", &bound.to_string().replace("inf", "+Inf"))],
                    count as f64,
                );
            }
            add("request_duration_seconds_count", &[], metrics.buckets[BUCKETS.len() - 1] as f64);
            add("request_duration_seconds_sum", &[], metrics.seconds);
            add("response_size_sum", &[], metrics.bytes as f64);
        }
        samples
    }

    pub(crate) fn begin<B>(self: &Arc<Self>, request: &Request<B>, origin: Origin, is_logged: bool) -> Observation {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(FIELD_BYTES)]).into_owned();
        let field = |name: &str| text(request.headers().get(name).map(HeaderValue::as_bytes).unwrap_or_default());
        let entry = is_logged.then(|| {
            let (uri, method) = (request.uri(), request.method());
            json!({
                "remote_addr": origin.address, "scheme": origin.scheme(), "method": text(Method::as_str(method).as_bytes()),
                "host": uri.authority().map_or_else(|| field(header::HOST.as_str()), |host| text(host.as_str().as_bytes())),
                "uri": text(uri.path_and_query().map_or("", |uri| uri.as_str()).as_bytes()),
                "referer": field("referer"), "user_agent": field("user-agent"), "request_id": field("x-request-id"),
            })
        });
        let method = METHODS.into_iter().find(|known| request.method() == *known).unwrap_or("OTHER");
        let (observer, started) = (self.clone(), Instant::now());
        Observation {
            observer,
            started,
            method,
            route: None,
            service: String::new(),
            status: CLIENT_CLOSED,
            bytes: 0,
            entry,
        }
    }
}

impl Observation {
    pub(crate) fn routed(&mut self, found: &RouteMatch) {
        self.route = Some((found.rule.object.name.clone(), found.host.to_string(), found.rule.path.clone()));
        self.service = found.rule.backends.first().map(|backend| backend.service.name.clone()).unwrap_or_default();
    }

    /// Records the request when the response's body has been sent.
    pub(crate) fn finish(mut self, mut response: Response<Body>) -> Response<Body> {
        self.status = response.status().as_u16();
        if let Some(served) = response.extensions_mut().remove::<Served>() {
            self.service = served.service;
            self.entry.iter_mut().for_each(|entry| entry["upstream_addr"] = served.address.to_string().into());
        }
        response.map(|body| body::counted(body, self, |observation, bytes| observation.bytes += bytes as u64))
    }

    fn log(&self, mut entry: Value, elapsed: Duration) {
        let object = self.route.as_ref().map(|route| route.0.clone()).unwrap_or_default();
        for (name, value) in [
            ("status", json!(self.status)),
            ("bytes_sent", json!(self.bytes)),
            ("request_time", json!(elapsed.as_millis() as f64 / 1000.0)),
            ("ingress_namespace", json!(object.namespace)),
            ("ingress", json!(object.name)),
            ("service", json!(self.service)),
        ] {
            entry[name] = value;
        }
        let (entry, (lines, dropped)) = (entry.to_string(), &mut *self.observer.log.lock());
        // The time is taken under the lock, because searches expect a file to be in order.
        match lines.len() < LOG_BYTES {
            true => lines.extend(format!("{:.9} stdout F {entry}\n", clock::now()).into_bytes()),
            false => *dropped += 1,
        }
    }

    fn count(&mut self, route: Route, elapsed: Duration) {
        let mut routes = self.observer.routes.lock();
        if routes.len() >= ROUTES_MAX && !routes.contains_key(&route) {
            return;
        }
        let new = || RouteMetrics {
            last: self.started,
            requests: HashMap::new(),
            buckets: Default::default(),
            seconds: 0.0,
            bytes: 0,
        };
        let (metrics, seconds) = (routes.entry(route).or_insert_with(new), elapsed.as_secs_f64());
        let outcome = (std::mem::take(&mut self.service), self.method, self.status);
        if metrics.requests.len() < OUTCOMES_MAX || metrics.requests.contains_key(&outcome) {
            *metrics.requests.entry(outcome).or_default() += 1;
        }
        metrics.buckets.iter_mut().zip(BUCKETS).for_each(|(count, bound)| *count += u64::from(seconds <= bound));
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
