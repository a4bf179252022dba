//! Presents the cluster's list of problems in `mesh status` and `mesh check`.

use cli_common::text::{printable, table};
use node_base::handles::problems::{CLUSTER, Problem, Severity};
use serde::Serialize;

use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, fail, ok, warn};

/// The name of the check that stands for the whole list.
pub(crate) const NAME: &str = "problems";

pub(super) const CHECKS: &[Check<Diagnostics>] = &[Check { name: NAME, evaluate }];

/// A problem in JSON output. It also has the field names of release 0.1.0.
#[derive(Serialize)]
pub(crate) struct ProblemOutput<'a> {
    #[serde(flatten)]
    problem: &'a Problem,
    figure: &'a str,
    remedy: &'a str,
}

impl<'a> ProblemOutput<'a> {
    pub(crate) fn of_all(problems: &'a [Problem]) -> Vec<Self> {
        let output = |problem: &'a Problem| Self { problem, figure: &problem.message, remedy: &problem.suggested_fix };
        problems.iter().map(output).collect()
    }
}

/// Returns the entry that replaces the list if the node does not provide it.
pub(crate) fn unknown(node: &str) -> Problem {
    let fix = format!("restart mesh on {node}, so that it runs the installed release");
    Problem::warn(NAME, "the running node did not list the cluster's problems", fix).on(node)
}

/// Counts the problems, as in `2 problems`.
pub(crate) fn count(problems: &[Problem]) -> String {
    match problems.len() {
        1 => "1 problem".to_owned(),
        many => format!("{many} problems"),
    }
}

/// Renders a table with one row per problem, followed by its next step.
pub(crate) fn render(problems: &[Problem]) -> String {
    let mut rows = Vec::new();
    for problem in problems {
        let state = if problem.state == Severity::Fail { "FAIL" } else { "warn" };
        rows.push([state, &problem.name, &problem.node, &problem.message].map(printable).to_vec());
        rows.push(["", "", "", &format!("-> {}", problem.suggested_fix)].map(printable).to_vec());
    }
    table(&["STATE", "CHECK", "NODE", "PROBLEM"], rows.into_iter())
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
    grade(format!("{} in the cluster", count(problems)), "follow the next step of each; `mesh status` also lists them")
}
