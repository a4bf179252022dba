//! One injection of a fault: the means to break the cluster, and the checks that apply while it is broken.
//!
//! A failed check is recorded instead of returned, so that the fault is still repaired.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::verdict::{Observations, PodClient, Problem, REPORT_LIMIT};
use cluster::{Sandbox, SeededRng, Workload, eventually};

use crate::observer::{Observer, SAMPLE_INTERVAL};
use crate::outside::UpstreamDns;

/// How long the cluster may take to recover from a fault on a busy machine.
pub(crate) const RECOVERY_LIMIT: Duration = Duration::from_secs(120);

/// The longest time without an acknowledged write while a quorum is connected.
pub(crate) const WRITE_LIMIT: Duration = Duration::from_secs(30);

/// How long the nodes may take to elect a leader.
const LEADER_LIMIT: Duration = Duration::from_secs(60);

/// How long results must be good to count as steady. Each client finishes a request in this time.
pub(crate) const STEADY_PERIOD: Duration = Duration::from_secs(10);

/// The duration of a fault whose effects must be reported.
const LONG_FAULT: Duration = Duration::from_secs(45);

/// The number of details in a violation. The timeline has all of them.
const SHOWN_DETAILS: usize = 6;

pub(crate) struct Trial<'a> {
    pub(crate) sandbox: &'a Sandbox,
    pub(crate) workload: &'a Workload,
    pub(crate) observer: &'a Observer,
    pub(crate) upstream: &'a UpstreamDns,
    pub(crate) rng: SeededRng,
    /// The periods in which a fault removed the quorum on purpose.
    pub(crate) without_quorum: Vec<Range<Instant>>,
    pub(crate) violations: Vec<String>,
}

pub(crate) fn leader(sandbox: &Sandbox) -> Result<String> {
    eventually("a leader", LEADER_LIMIT, || {
        sandbox.names().iter().find_map(|node| sandbox.leader(node).ok()).context("no node knows a leader")
    })
}

impl Trial<'_> {
    pub(crate) fn other_node(&mut self, node: &str) -> String {
        let others: Vec<_> = self.sandbox.names().into_iter().filter(|name| name != node).collect();
        self.rng.pick(&others).clone()
    }

    pub(crate) fn dev(&self, command: &str) -> Result<()> {
        self.observer.log(format_args!("== mesh dev {command}"));
        self.sandbox.dev(command).map(drop)
    }

    pub(crate) fn chaos(&self, command: &str) -> Result<()> {
        self.observer.log(format_args!("== mesh chaos {command}"));
        self.sandbox.chaos(command).map(drop)
    }

    /// Keeps a fault active, and requires writes meanwhile. One in three lasts long enough to need a report.
    pub(crate) fn hold(&mut self) {
        let short = Duration::from_secs(5 + self.rng.below(16));
        let duration = *self.rng.pick(&[short, short, LONG_FAULT]);

        self.expect_write();
        // awaited: the duration of the fault
        std::thread::sleep(duration);
        self.expect_write();
    }

    /// Runs `checks`, and keeps a fault active for long enough that failing clients need a report.
    pub(crate) fn hold_long(&mut self, checks: impl FnOnce(&mut Self)) {
        let started = Instant::now();
        checks(self);
        // awaited: the duration of the fault
        std::thread::sleep(LONG_FAULT.saturating_sub(started.elapsed()));
    }

    pub(crate) fn expect_write(&mut self) {
        self.record(self.workload.next_write(Instant::now(), WRITE_LIMIT).map(drop));
    }

    /// Requires the selected clients to work steadily within `limit`.
    pub(crate) fn expect_working(&mut self, limit: Duration, selected: impl Fn(&PodClient) -> bool) {
        self.expect_steady("clients work during the fault", limit, |observed, since| {
            observed.failing_clients(since, &selected)
        });
    }

    /// Requires all clients to work, and all nodes to report nothing.
    pub(crate) fn expect_healthy(&mut self, limit: Duration) {
        self.expect_steady("a healed cluster works and reports nothing", limit, |observed, since| {
            [observed.unhealthy_nodes(since), observed.failing_clients(since, |_| true)].concat()
        });
    }

    fn expect_steady(
        &mut self,
        what: &str,
        limit: Duration,
        failures: impl Fn(&Observations, Duration) -> Vec<String>,
    ) {
        // awaited: a whole period of new results
        std::thread::sleep(STEADY_PERIOD);

        self.record(eventually(what, limit, || {
            let since = self.observer.now().saturating_sub(STEADY_PERIOD);
            ensure_none(&failures(&self.observer.observations(), since))
        }));
    }

    /// Requires each of `reporters` to list a problem of one of `checks` that names `node`.
    pub(crate) fn expect_problem(&mut self, reporters: &[String], checks: &[&str], node: &str) {
        let since = self.observer.now();
        let what = format!("`mesh status` reports {checks:?} for {node}");
        // The quorum belongs to no single node.
        let is_expected =
            |problem: &Problem| checks.contains(&&*problem.check) && (problem.names(node) || problem.check == "quorum");

        self.record(eventually(&what, REPORT_LIMIT + SAMPLE_INTERVAL, || {
            let observed = self.observer.observations();
            let mut missing = reporters.to_vec();
            missing.retain(|reporter| !observed.reports(reporter, since, is_expected));

            ensure!(missing.is_empty(), "not on {}", missing.join(", "));
            Ok(())
        }));
    }

    /// Requires that no wrong pod has responded since `since`, and that every outage was reported.
    pub(crate) fn check_observations(&mut self, since: Duration) {
        let observed = self.observer.observations();
        self.record(ensure_none(&observed.wrong_pods(since)).context("a wrong pod responded"));

        let unreported: Vec<_> = observed
            .outages()
            .iter()
            .filter(|outage| *outage.period.end() >= since && !outage.unreported_on.is_empty())
            .map(|outage| {
                format!("{} during {:.0?}, on {}", outage.client, outage.period, outage.unreported_on.join(", "))
            })
            .collect();
        self.record(ensure_none(&unreported).context("failures were not reported"));
    }

    pub(crate) fn record(&mut self, result: Result<()>) {
        if let Err(error) = result {
            println!("     FAILED: {error:#}");
            self.violations.push(format!("at {:.0?}: {error}", self.observer.now()));
        }
    }
}

fn ensure_none(details: &[String]) -> Result<()> {
    let shown = &details[..details.len().min(SHOWN_DETAILS)];
    ensure!(details.is_empty(), "{} in total\n       {}", details.len(), shown.join("\n       "));
    Ok(())
}
