//! One injection of a fault: the means to break the cluster, and the checks that apply while it is broken.
//!
//! A failed check is recorded instead of returned, so that the fault is still repaired.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use chaos_checker::{
    Checker, Client, Finding, Impact, Incident, Observations, Outcome, Problem, Promise, REPORT_LIMIT, SERVE_LIMIT,
    STEADY_PERIOD, Scope,
};
use cluster::{Sandbox, SeededRng, Workload, eventually};

use crate::outside::UpstreamDns;

/// The longest time without an acknowledged write while a quorum is connected.
pub(crate) const WRITE_LIMIT: Duration = SERVE_LIMIT;

/// How long the nodes may take to elect a leader.
const LEADER_LIMIT: Duration = Duration::from_secs(60);

/// The usual time between two results of `mesh status` on one node.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);

/// The duration of a fault whose effects must be reported.
const LONG_FAULT: Duration = Duration::from_secs(45);

/// The number of details in a violation. The timeline has all of them.
const SHOWN_DETAILS: usize = 6;

pub(crate) struct Trial<'a> {
    pub(crate) sandbox: &'a Sandbox,
    pub(crate) workload: &'a Workload,
    pub(crate) checker: &'a Checker,
    pub(crate) upstream: &'a UpstreamDns,
    pub(crate) rng: SeededRng,
    /// The periods in which a fault removed the quorum on purpose.
    pub(crate) without_quorum: Vec<Range<Instant>>,
    /// The current fault. The function that injects it adds what only that function knows.
    pub(crate) incident: Incident,
    /// For each kind of client, how many outages were long enough to need a report.
    pub(crate) long_outages: BTreeMap<&'static str, usize>,
    pub(crate) violations: Vec<String>,
}

pub(crate) fn leader(sandbox: &Sandbox) -> Result<String> {
    eventually("a leader", LEADER_LIMIT, || {
        sandbox.names().iter().find_map(|node| sandbox.leader(node).ok()).context("no node knows a leader")
    })
}

/// Describes a period without a fault. The soak test's cluster has enough voters and relays to lose any one node.
pub(crate) fn no_fault(began: Duration) -> Incident {
    Incident {
        impact: Impact::Other,
        node: String::new(),
        scope: Scope::Path,
        victims: Vec::new(),
        suspects: Vec::new(),
        keeps_quorum: true,
        keeps_paths: true,
        began,
        active: began..began,
        ended: began,
    }
}

impl Trial<'_> {
    /// Makes these nodes the only ones with the fault, and the only ones that Mesh may eject.
    pub(crate) fn set_victims(&mut self, nodes: Vec<String>) {
        self.incident.suspects.clone_from(&nodes);
        self.incident.victims = nodes;
    }

    /// Declares that the fault affects all nodes alike, so that none may be ejected.
    pub(crate) fn affect_all_alike(&mut self) {
        self.incident.victims = self.sandbox.names();
        self.incident.suspects.clear();
    }

    /// Runs `wait` between the injection and the repair of a fault. The promises count from its start.
    pub(crate) fn while_active(&mut self, wait: impl FnOnce(&mut Self)) {
        let injected = self.checker.now();
        wait(self);
        self.incident.active = injected..self.checker.now();
    }

    pub(crate) fn other_node(&mut self, node: &str) -> String {
        let others: Vec<_> = self.sandbox.names().into_iter().filter(|name| name != node).collect();
        self.rng.pick(&others).clone()
    }

    pub(crate) fn dev(&self, command: &str) -> Result<()> {
        self.checker.log(format_args!("== mesh dev {command}"));
        self.sandbox.dev(command).map(drop)
    }

    pub(crate) fn chaos(&self, command: &str) -> Result<()> {
        self.checker.log(format_args!("== mesh chaos {command}"));
        self.sandbox.chaos(command).map(drop)
    }

    /// Injects a fault with `mesh chaos`, runs `hold`, and heals it. The checker then applies the promises of `impact`.
    pub(crate) fn chaos_with(&mut self, impact: Impact, node: &str, command: &str, hold: fn(&mut Self)) -> Result<()> {
        self.checker.prepare(&impact, node)?;
        self.incident.impact = impact;
        self.incident.began = self.checker.now();

        self.chaos(command)?;
        self.while_active(hold);

        self.chaos("heal")?;
        self.incident.ended = self.checker.now();
        Ok(())
    }

    /// Keeps a fault active, and requires writes meanwhile. One in three lasts long enough to need a report.
    pub(crate) fn hold(&mut self) {
        let short = Duration::from_secs(5 + self.rng.below(16));
        let duration = *self.rng.pick(&[short, short, LONG_FAULT]);

        self.while_active(|trial| {
            trial.expect_write();
            // awaited: the duration of the fault
            std::thread::sleep(duration);
            trial.expect_write();
        });
    }

    /// Runs `checks`, and keeps a fault active for long enough that failing clients need a report.
    pub(crate) fn hold_long(&mut self, checks: impl FnOnce(&mut Self)) {
        self.while_active(|trial| {
            let started = Instant::now();
            checks(trial);
            // awaited: the duration of the fault
            std::thread::sleep(LONG_FAULT.saturating_sub(started.elapsed()));
        });
    }

    pub(crate) fn expect_write(&mut self) {
        self.record(self.workload.next_write(Instant::now(), WRITE_LIMIT).map(drop));
    }

    /// Requires the selected clients to work steadily within `limit`.
    pub(crate) fn expect_working(&mut self, limit: Duration, selected: impl Fn(&Client) -> bool) {
        self.expect_steady("clients work during the fault", limit, |observed, since| {
            // TCP's backoff can stall an established connection for longer than the path was down.
            observed.failing_clients(since, |client| selected(client) && !client.target.is_connection())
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
            let since = self.checker.now().saturating_sub(STEADY_PERIOD);
            ensure_none(&failures(&self.checker.observations(), since))
        }));
    }

    /// Requires each of `reporters` to list a problem of one of `checks` that names `node`.
    pub(crate) fn expect_problem(&mut self, reporters: &[String], checks: &[&str], node: &str) {
        let since = self.checker.now();
        let what = format!("`mesh status` reports {checks:?} for {node}");
        // The quorum belongs to no single node.
        let is_expected =
            |problem: &Problem| checks.contains(&&*problem.check) && (problem.names(node) || problem.check == "quorum");

        self.record(eventually(&what, REPORT_LIMIT + SAMPLE_INTERVAL, || {
            let observed = self.checker.observations();
            let mut missing = reporters.to_vec();
            missing.retain(|reporter| !observed.reports(reporter, since, is_expected));

            ensure!(missing.is_empty(), "not on {}", missing.join(", "));
            Ok(())
        }));
    }

    /// Waits for the recovery from a healed fault, prints its effects, and records the broken promises.
    pub(crate) fn assess(&mut self) -> Result<()> {
        let began = self.incident.began;
        let assessment = self.checker.assess(&self.incident)?;
        assessment.lines().iter().for_each(|line| println!("     {line}"));

        for loss in &assessment.losses {
            *self.long_outages.entry(loss.kind).or_default() += loss.long_outages;
        }

        // A run must not pass because it could not see the Nodes.
        let is_blind = |finding: &Finding| finding.promise == Promise::NO_EJECTION && finding.outcome != Outcome::Kept;
        let broken = assessment.promises.iter().filter(|finding| finding.is_broken() || is_blind(finding));
        self.violations.extend(broken.map(|finding| format!("at {began:.0?}: {finding}")));
        Ok(())
    }

    pub(crate) fn record(&mut self, result: Result<()>) {
        if let Err(error) = result {
            println!("     FAILED: {error:#}");
            self.violations.push(format!("at {:.0?}: {error}", self.checker.now()));
        }
    }
}

fn ensure_none(details: &[String]) -> Result<()> {
    let shown = &details[..details.len().min(SHOWN_DETAILS)];
    ensure!(details.is_empty(), "{} in total\n       {}", details.len(), shown.join("\n       "));
    Ok(())
}
