//! Probe timing and thresholds.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/pod-lifecycle/#container-probes>.

use api_views::{Container, Probe};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::pod_history::PodHistory;
use crate::pod_spec::defaults;
use crate::step::{Outcome, Step, StepResult};
use crate::text::{later, seconds};

mod lookup;

pub use lookup::{check, hook};

/// The kind of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ProbeKind {
    /// Delays the other probes until it succeeds.
    Startup,
    /// Restarts the container when it fails.
    Liveness,
    /// Makes the container ready when it succeeds.
    Readiness,
}

/// The action of a probe or hook, with ports and addresses resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Check {
    /// Run a command in the container.
    Exec {
        /// The executable and its arguments.
        command: Vec<String>,
    },
    /// An HTTP GET request. Status 200 to 399 is a success. Certificates are not verified. A redirect to another host
    /// is a success with a warning.
    Http(HttpCheck),
    /// Open a TCP connection.
    Tcp {
        /// The IP address or hostname.
        host: String,
        /// Port.
        port: u16,
    },
    /// `grpc.health.v1.Health/Check`.
    Grpc {
        /// The IP address.
        host: String,
        /// Port.
        port: u16,
        /// The service name, or empty.
        service: String,
    },
    /// The action cannot run, for example because a named port does not exist.
    Impossible {
        /// The error message.
        message: String,
    },
}

/// The request of an HTTP probe or hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpCheck {
    /// Whether to use TLS.
    pub tls: bool,
    /// The IP address or hostname.
    pub host: String,
    /// Port.
    pub port: u16,
    /// The path and query as the spec has them, which may need escaping.
    pub path: String,
    /// Request headers, those from the spec first. A `Host` header sets the request's host.
    pub headers: Vec<(String, String)>,
}

/// The result of one probe run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The probe succeeded.
    Success,
    /// The probe succeeded with a warning.
    Warning(String),
    /// The probe failed because of its exit code, HTTP status or a refused connection. Holds at most 10 KiB of output.
    Failure(String),
    /// The probe could not be run. It counts neither as a success nor as a failure.
    Error(String),
}

/// The state of one probe for one container attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The container attempt.
    pub attempt: u32,
    /// The effective result. `None` until a threshold is reached.
    pub result: Option<bool>,
    /// The number of consecutive equal results.
    pub run: u32,
    /// Whether those results were successes.
    pub last: bool,
    /// When the next run is due. `None` before the first.
    pub next_at: Option<Timestamp>,
}

/// The effect of a probe result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The effective result is unchanged.
    None,
    /// The effective result changed.
    Result,
    /// A liveness or startup probe reached its failure threshold, so the container must restart.
    Restart,
}

impl ProbeKind {
    /// Returns the name used in Events.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }

    /// Returns the container's probe of this kind.
    #[must_use]
    pub fn of(self, container: &Container) -> Option<&Probe> {
        match self {
            Self::Startup => container.startup_probe_opt(),
            Self::Liveness => container.liveness_probe_opt(),
            Self::Readiness => container.readiness_probe_opt(),
        }
    }

    /// All kinds, with the startup probe first.
    pub const ALL: [Self; 3] = [Self::Startup, Self::Liveness, Self::Readiness];
}

/// Returns whether `result` is a probe success that changes nothing. It needs no new plan, because the probe is already
/// scheduled to repeat.
#[must_use]
pub fn is_unchanged_success(history: &PodHistory, result: &StepResult) -> bool {
    let Step::Probe { target, probe_kind: kind, .. } = &result.step else { return false };
    if result.outcome != Outcome::Probed(ProbeResult::Success) {
        return false;
    }

    let state = history.containers.get(&target.name).and_then(|container| container.probes.get(kind));
    state.is_some_and(|state| state.attempt == target.attempt && state.is_settled())
}

impl State {
    /// Returns whether another success would change nothing.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.result == Some(true) && self.last
    }

    /// Returns when the probe is next due for a container that started at `started_at`. A time too far in the future
    /// means that the clock was set back, and is ignored.
    #[must_use]
    pub fn due(&self, kind: ProbeKind, probe: &Probe, started_at: Timestamp, now: Timestamp) -> Timestamp {
        let period = defaults::probe_period_seconds(probe);
        let delay = match kind {
            ProbeKind::Readiness => probe.initial_delay_seconds(),
            // Upstream's timer starts just before the container, and skips the ticks within the initial delay.
            // Manifests rely on the time until the next tick: an earlier probe would kill slow starters.
            ProbeKind::Startup | ProbeKind::Liveness => (probe.initial_delay_seconds() / period + 1) * period,
        };

        let first = if started_at > now { now } else { later(started_at, seconds(delay)) };
        let next = self.next_at.filter(|next| *next <= later(now, seconds(period)));
        next.map_or(first, |next| next.max(first))
    }

    /// Records the result of a probe that started at `probed_at`.
    pub fn record(
        &mut self,
        kind: ProbeKind,
        probe: &Probe,
        probe_result: &ProbeResult,
        probed_at: Timestamp,
    ) -> Change {
        self.next_at = Some(later(probed_at, seconds(defaults::probe_period_seconds(probe))));
        let succeeded = match probe_result {
            ProbeResult::Success | ProbeResult::Warning(_) => true,
            ProbeResult::Failure(_) => false,
            // An error says nothing about the container's health.
            ProbeResult::Error(_) => return Change::None,
        };

        self.run = if self.run > 0 && self.last == succeeded { self.run.saturating_add(1) } else { 1 };
        self.last = succeeded;

        let threshold =
            if succeeded { defaults::probe_success_threshold(probe) } else { defaults::probe_failure_threshold(probe) };
        if i64::from(self.run) < threshold || self.result == Some(succeeded) {
            return Change::None;
        }

        self.result = Some(succeeded);
        if succeeded || kind == ProbeKind::Readiness { Change::Result } else { Change::Restart }
    }
}

/// Returns the Event reason and message for a probe result, or `None` for a success.
#[must_use]
pub fn event_for(kind: ProbeKind, probe_result: &ProbeResult) -> Option<(&'static str, String)> {
    let kind = kind.as_str();
    match probe_result {
        ProbeResult::Success => None,
        ProbeResult::Warning(text) => Some(("ProbeWarning", format!("{kind} probe warning: {text}"))),
        ProbeResult::Failure(text) => Some(("Unhealthy", format!("{kind} probe failed: {text}"))),
        ProbeResult::Error(text) => {
            Some(("Unhealthy", format!("{kind} probe errored and resulted in unknown state: {text}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use api_json::{Value, json};
    use jiff::SignedDuration;

    use super::*;

    fn probe(fields: Value) -> Probe {
        fields.into()
    }

    /// In `results`, `+` is a success, `-` a failure and `?` an error, one period apart. In `expect`, `.` is no change,
    /// `r` a new result and `R` a restart.
    fn check_run(kind: ProbeKind, fields: Value, results: &str, expect: &str, result: Option<bool>) {
        let probe = probe(fields);
        let mut state = State::default();
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let mut found = String::new();
        for probe_result in results.chars() {
            let probe_result = match probe_result {
                '+' => ProbeResult::Success,
                '-' => ProbeResult::Failure("no".into()),
                _ => ProbeResult::Error("no".into()),
            };
            let at = state.due(kind, &probe, start, state.next_at.unwrap_or(start));
            found.push(match state.record(kind, &probe, &probe_result, at) {
                Change::None => '.',
                Change::Result => 'r',
                Change::Restart => 'R',
            });
            assert_eq!(state.next_at, Some(later(at, seconds(defaults::probe_period_seconds(&probe)))));
        }
        assert_eq!((found.as_str(), state.result), (expect, result), "{results}");
    }

    #[test]
    fn thresholds_count_consecutive_results() {
        check_run(ProbeKind::Readiness, json!({}), "+", "r", Some(true));
        check_run(ProbeKind::Readiness, json!({}), "+--+--+---", "r........r", Some(false));
        check_run(ProbeKind::Readiness, json!({"successThreshold": 2}), "+-++", "...r", Some(true));
        check_run(ProbeKind::Liveness, json!({}), "--+---", "..r..R", Some(false));
        check_run(ProbeKind::Startup, json!({"failureThreshold": 1}), "-", "R", Some(false));
        check_run(ProbeKind::Readiness, json!({"failureThreshold": 2}), "---", ".r.", Some(false));
    }

    #[test]
    fn errors_neither_count_nor_reset_the_count() {
        check_run(ProbeKind::Liveness, json!({}), "????", "....", None);
        check_run(ProbeKind::Liveness, json!({}), "--?-", "...R", Some(false));
        check_run(ProbeKind::Readiness, json!({}), "+????", "r....", Some(true));
    }

    #[test]
    fn first_probe_waits_for_initial_delay() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        for (kind, delay, expect) in
            [(ProbeKind::Readiness, 7, 7), (ProbeKind::Startup, 0, 10), (ProbeKind::Liveness, 15, 20)]
        {
            let probe = probe(json!({"initialDelaySeconds": delay}));
            assert_eq!(State::default().due(kind, &probe, start, start), later(start, seconds(expect)));
        }
    }

    #[test]
    fn exec_probe_expands_literal_variables() {
        let env = json!([{"name": "A", "value": "old"}, {"name": "A", "value": "1"}, {"name": "B", "valueFrom": {}}]);
        let container = Container::from(json!({"env": env}));
        let probe = probe(json!({"exec": {"command": ["$(A),$(B),$(date),$$"]}}));
        assert_eq!(check(&probe, &container, None), Check::Exec { command: vec!["1,,$(date),$".into()] });
    }

    #[test]
    fn clock_set_back_does_not_delay_probes() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let probe = probe(json!({"initialDelaySeconds": 7, "periodSeconds": 5}));
        let check = |started: i64, next: Option<i64>, now: i64, expect: i64| {
            let at = |second: i64| start.checked_add(SignedDuration::from_secs(second)).unwrap();
            let state = State { next_at: next.map(at), ..State::default() };
            assert_eq!(
                state.due(ProbeKind::Readiness, &probe, at(started), at(now)),
                at(expect),
                "{started} {next:?} {now}"
            );
        };
        check(0, Some(105), 100, 105);
        check(0, Some(90), 100, 90);
        check(0, Some(700), 100, 7);
        check(600, None, 100, 100);
        check(600, Some(105), 100, 105);
        check(600, Some(700), 100, 100);
    }

    #[test]
    fn events_match_upstream() {
        let check = |probe_result: ProbeResult, expect: Option<(&'static str, &str)>| {
            assert_eq!(
                event_for(ProbeKind::Liveness, &probe_result),
                expect.map(|(reason, text)| (reason, text.to_owned()))
            );
        };
        check(ProbeResult::Success, None);
        check(
            ProbeResult::Failure("HTTP probe failed with statuscode: 500".into()),
            Some(("Unhealthy", "Liveness probe failed: HTTP probe failed with statuscode: 500")),
        );
        check(
            ProbeResult::Error("x".into()),
            Some(("Unhealthy", "Liveness probe errored and resulted in unknown state: x")),
        );
        check(ProbeResult::Warning("x".into()), Some(("ProbeWarning", "Liveness probe warning: x")));
    }

    #[test]
    fn resolves_named_ports_and_addresses() {
        let container = Container::from(json!({"ports": [{"name": "web", "containerPort": 8080}]}));
        let ip = Some(IpAddr::from([10, 0, 0, 3]));
        let found = check(
            &probe(json!({"httpGet": {"port": "web", "path": "ok", "httpHeaders": [{"name": "Host", "value": "h"}]}})),
            &container,
            ip,
        );
        let headers = [("Host", "h"), ("User-Agent", api::version::PROBE_USER_AGENT), ("Accept", "*/*")]
            .map(|(name, value)| (name.into(), value.into()));
        assert_eq!(
            found,
            Check::Http(HttpCheck {
                tls: false,
                host: "10.0.0.3".into(),
                port: 8080,
                path: "ok".into(),
                headers: headers.into()
            })
        );
        let missing = check(&probe(json!({"tcpSocket": {"port": "http"}})), &container, ip);
        assert_eq!(missing, Check::Impossible { message: "strconv.Atoi: parsing \"http\": invalid syntax".into() });
        assert_eq!(
            check(&probe(json!({"tcpSocket": {"port": 5, "host": "x"}})), &container, None),
            Check::Tcp { host: "x".into(), port: 5 }
        );
    }
}
