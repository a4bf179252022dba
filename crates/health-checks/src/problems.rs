//! Presents the cluster's list of problems in `mesh status` and `mesh check`.

use cli_common::text::{printable, table};
use health_types::groups::{self, ProblemGroup};
use health_types::problem::{APPLICATION, CLUSTER, Problem, Severity};
use health_types::verdict::{State, Verdict, as_problems};
use serde::Serialize;

use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, fail, ok, warn};

/// The name of the check that stands for the whole list.
pub const NAME: &str = "problems";

/// Maximum number of consequences that are printed for one cause.
const CONSEQUENCES_MAX: usize = 30;

pub(super) const CHECKS: &[Check<Diagnostics>] = &[Check { name: NAME, evaluate }];

/// A problem in JSON output. It also has the field names of release 0.1.0.
#[derive(Serialize)]
pub struct ProblemOutput<'a> {
    #[serde(flatten)]
    problem: &'a Problem,
    figure: &'a str,
    remedy: &'a str,
}

impl<'a> ProblemOutput<'a> {
    /// Adds the old field names to each problem.
    pub fn of_all(problems: &'a [Problem]) -> Vec<Self> {
        let output = |problem: &'a Problem| Self { problem, figure: &problem.message, remedy: &problem.suggested_fix };
        problems.iter().map(output).collect()
    }
}

/// Returns the entry that replaces the list if the node does not provide it.
pub fn unknown(node: &str) -> Problem {
    let fix = format!("restart mesh on {node}, so that it runs the installed release");
    Problem::warn(NAME, "the running node did not list the cluster's problems", fix).on(node)
}

/// The cluster's problems together with the failing workloads, which may be their consequences.
pub struct Overview<'a> {
    problems: Vec<Problem>,
    verdicts: &'a [Verdict],
}

impl<'a> Overview<'a> {
    /// Combines the cluster's list with the workloads' verdicts.
    pub fn new(listed: &[Problem], verdicts: &'a [Verdict]) -> Self {
        Self { problems: listed.iter().cloned().chain(verdicts.iter().filter_map(as_problem)).collect(), verdicts }
    }

    /// Returns the overview of what a node has reported.
    pub fn of(diagnostics: &'a Diagnostics) -> Self {
        Self::new(diagnostics.problems.as_deref().unwrap_or_default(), &diagnostics.applications)
    }

    /// Returns the cluster's problems by cause. A workload that fails by itself is not one of them.
    pub fn groups(&self) -> Vec<ProblemGroup<'_>> {
        let mut groups = groups::by_cause(&self.problems, self.verdicts);
        groups.retain(|group| group.cause.name != APPLICATION);
        groups
    }

    /// Returns the workloads that are in no group.
    pub fn other_workloads(&self) -> Vec<Verdict> {
        let groups = self.groups();
        let is_explained = |verdict: &Verdict| {
            let id = verdict.id.to_string();
            let mut consequences = groups.iter().flat_map(|group| &group.consequences);
            consequences.any(|problem| problem.name == APPLICATION && problem.subject == id)
        };
        self.verdicts.iter().filter(|verdict| !is_explained(verdict)).cloned().collect()
    }
}

/// A workload that is listed below its cause has no row in the table of workloads, so its message has the count.
fn as_problem(verdict: &Verdict) -> Option<Problem> {
    let mut problem = as_problems(std::slice::from_ref(verdict)).pop()?;
    problem.message = format!("{} {} serving: {}", verdict.id, serving(verdict), verdict.cause.as_ref()?.message);
    Some(problem)
}

/// Returns how many of a workload's pods serve, as in `2/3`.
pub fn serving(verdict: &Verdict) -> String {
    // The pods of a workload that is down may be fine, but then its Service or Ingress brings them no client.
    let serving = if verdict.state == State::Down { 0 } else { verdict.serving };
    format!("{serving}/{}", verdict.desired)
}

/// Counts the causes, as in `2 problems`.
pub fn count(groups: &[ProblemGroup<'_>]) -> String {
    match groups.len() {
        1 => "1 problem".to_owned(),
        many => format!("{many} problems"),
    }
}

/// Renders a table with one entry per cause, followed by its consequences and its next steps.
pub fn render(groups: &[ProblemGroup<'_>]) -> String {
    let mut rows = Vec::new();
    for group in groups {
        let state = if group.state == Severity::Fail { "FAIL" } else { "warn" };
        rows.push([state, &group.cause.name, &group.cause.node, &group.cause.message].map(printable).to_vec());
        rows.extend(details(group).iter().map(|line| ["", "", "", line].map(printable).to_vec()));
    }
    table(&["STATE", "CHECK", "NODE", "PROBLEM"], rows.into_iter())
}

/// Returns the lines below a cause. The steps come last, where a full screen still shows them.
fn details(group: &ProblemGroup<'_>) -> Vec<String> {
    let shown = group.consequences.iter().take(CONSEQUENCES_MAX);
    let mut lines: Vec<String> = shown.map(|problem| format!("- {}", problem.message)).collect();
    if group.consequences.len() > CONSEQUENCES_MAX {
        lines.push(format!("- and {} more; see `-o json`", group.consequences.len() - CONSEQUENCES_MAX));
    }

    match group.next_steps.as_slice() {
        [only] => lines.push(format!("-> {only}")),
        steps => lines.extend((1..).zip(steps).map(|(number, step)| format!("-> {number}. {step}"))),
    }
    lines
}

/// Returns the messages of one check's problems.
pub(super) fn messages(diagnostics: &Diagnostics, check: &str) -> Vec<String> {
    let listed = diagnostics.problems.iter().flatten().filter(|problem| problem.name == check);
    listed.map(|problem| problem.message.clone()).collect()
}

/// Another node's failure only warns, because scripts use the exit code to decide about this node.
fn evaluate(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let own = diagnostics.status.name.as_str();
    let Some(problems) = &diagnostics.problems else {
        let unknown = unknown(own);
        return warn(unknown.message, unknown.suggested_fix);
    };
    if problems.is_empty() {
        return ok("none in the cluster");
    }

    let mut failures = problems.iter().filter(|problem| problem.state == Severity::Fail);
    let grade = if failures.any(|problem| [own, CLUSTER].contains(&problem.node.as_str())) { fail } else { warn };
    let count = count(&Overview::of(diagnostics).groups());
    grade(format!("{count} in the cluster"), "follow the next step of each; `mesh status` also lists them")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_below_its_cause_says_how_many_pods_serve() {
        let verdict = serde_json::json!({
            "namespace": "shop", "kind": "Postgres", "name": "db",
            "state": "degraded", "serving": 2, "desired": 3, "services": [],
            "cause": { "layer": "route", "object": "", "message": "a pod is unreachable", "suggestedFix": "" },
        });

        let problem = as_problem(&serde_json::from_value(verdict).unwrap()).unwrap();
        assert_eq!(problem.message, "Postgres shop/db 2/3 serving: a pod is unreachable");
    }
}
