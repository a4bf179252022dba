//! `/livez`, `/readyz` and `/healthz`: named checks with upstream's output format.
//!
//! See <https://kubernetes.io/docs/reference/using-api/health-checks/>.

use std::fmt::Write;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;

/// A health check. Returns `Err(reason)` while unhealthy.
pub type Check = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The endpoints that include a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Liveness: a failure means that a restart would help.
    Live,
    /// Readiness: a failure means that requests should go elsewhere.
    Ready,
}

/// A server's health checks.
pub struct Health {
    checks: RwLock<Vec<(&'static str, Probe, Check)>>,
    /// The last result of each check, by name and endpoint.
    last: Family<[(&'static str, String); 2], Gauge>,
    /// The number of results, by name, status and endpoint.
    totals: Family<[(&'static str, String); 3], Counter>,
    /// When the counters started, in Unix seconds.
    started: i64,
}

impl Default for Health {
    fn default() -> Self {
        let started = clock::now().as_second();
        Self { checks: RwLock::default(), last: Family::default(), totals: Family::default(), started }
    }
}

impl std::fmt::Debug for Health {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.checks.read().iter().map(|(name, ..)| name)).finish()
    }
}

/// The result of running health checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Whether all checks passed.
    pub ok: bool,
    /// One line per check.
    pub text: String,
}

impl Health {
    /// Adds a check. [`Probe::Live`] checks also count for readiness.
    pub fn add(&self, name: &'static str, probe: Probe, check: Check) {
        self.checks.write().push((name, probe, check));
    }

    /// Runs the checks of an endpoint, or only the named one. Returns `None` if there is no check with that name.
    pub async fn report(&self, endpoint: &str, only: Option<&str>, excluded: &[&str]) -> Option<Report> {
        if only.is_none_or(|name| name == "ping") {
            self.observe("ping", endpoint, true);
        }

        if only == Some("ping") {
            return Some(Report { ok: true, text: "ok".into() });
        }

        let includes_readiness = endpoint != "livez";
        let checks: Vec<_> = self
            .checks
            .read()
            .iter()
            .filter(|(_, probe, _)| includes_readiness || *probe == Probe::Live)
            .cloned()
            .collect();

        let mut text = if only.is_none() { "[+]ping ok\n".to_owned() } else { String::new() };
        let mut ok = true;
        let mut found = only.is_none();
        for (name, _, check) in checks.iter().filter(|(name, ..)| only.is_none_or(|only| only == *name)) {
            found = true;
            let mut result = Ok(());
            if !excluded.contains(name) {
                result = check().await;
                self.observe(name, endpoint, result.is_ok());
            }

            ok &= result.is_ok();
            _ = match result {
                Ok(()) => writeln!(text, "[+]{name} ok"),
                Err(_) => writeln!(text, "[-]{name} failed: reason withheld"),
            };
        }

        _ = write!(text, "{endpoint} check {}", if ok { "passed" } else { "failed" });
        found.then_some(Report { ok, text })
    }

    /// Records the result of a check for [`Health::slis`]. `document` is the endpoint, such as `healthz`.
    pub fn observe(&self, name: &str, document: &str, ok: bool) {
        let name = ("name", name.to_owned());
        let endpoint = ("type", document.to_owned());
        let status = ("status", if ok { "success" } else { "error" }.to_owned());
        self.last.get_or_create(&[name.clone(), endpoint.clone()]).set(i64::from(ok));
        self.totals.get_or_create(&[name, status, endpoint]).inc();
    }

    /// Returns `/metrics/slis`: the results of the checks that clients have run.
    pub fn slis(&self) -> String {
        let mut registry = Registry::default();
        registry.register("kubernetes_healthcheck", "The last result of a health check", self.last.clone());
        registry.register("kubernetes_healthchecks", "The results of a health check", self.totals.clone());
        registry.register("process_start_time_seconds", "When the server started", ConstGauge::new(self.started));

        let mut text = String::new();
        encode(&mut text, &registry).expect("writing into memory does not fail");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn check(document: &str, only: Option<&str>, expect: Option<(bool, &str)>) {
        let health = Health::default();
        health.add("storage", Probe::Ready, Arc::new(|| Box::pin(async { Err("no quorum".to_owned()) })));
        let report = health.report(document, only, &[]).await;
        assert_eq!(report.as_ref().map(|r| (r.ok, r.text.as_str())), expect);
    }

    #[tokio::test]
    async fn reports_failed_check() {
        check("livez", None, Some((true, "[+]ping ok\nlivez check passed"))).await;
        let failed = "[+]ping ok\n[-]storage failed: reason withheld\nreadyz check failed";
        check("readyz", None, Some((false, failed))).await;
        check("readyz", Some("nothing"), None).await;
        check("readyz", Some("ping"), Some((true, "ok"))).await;
    }
}
