//! `mesh check`: prints one line per check, and fails if any check fails.

use std::time::Duration;

use admin_protocol::Request;
use anyhow::{Result, bail};
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::{Output, colours, painted, printable, table};
use health_types::groups::ProblemGroup;
use serde::Serialize;

use crate::target::Target;
use health_checks::diagnostics::Diagnostics;
use health_checks::problems::{self, Overview, ProblemOutput};
use health_checks::{Finding, State, running};
use health_types::problem::Problem;
use health_types::verdict::Verdict;

/// How long the node may take to collect diagnostics. Probes of unreachable members take several seconds to time out,
/// and so does a firewall.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The ANSI color of each state.
const COLOURS: [(&str, u8); 3] = [("ok", 32), ("warn", 33), ("FAIL", 31)];

/// One entry of `-o json`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct FindingOutput<'a> {
    #[serde(flatten)]
    finding: &'a Finding,
    /// The list is nested, because scripts expect one entry per check.
    #[serde(skip_serializing_if = "Option::is_none")]
    problems: Option<Vec<ProblemOutput<'a>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem_groups: Option<&'a [ProblemGroup<'a>]>,
}

/// Checks the node that serves the request.
pub async fn run(target: &Target, output: Output) -> Result<()> {
    let mut diagnostics: Diagnostics = target.call_with_timeout(&Request::Check, RESPONSE_TIMEOUT).await?;
    if matches!(target, Target::Remote(_)) {
        eprintln!("These checks ran on node {}.", printable(&diagnostics.status.name));
    }

    let listed = diagnostics.problems.clone().unwrap_or_default();
    if !listed.is_empty() {
        diagnostics.applications = super::status::failing_applications(target).await.unwrap_or_default();
    }
    report(&running(&diagnostics), &listed, &diagnostics.applications, output)
}

/// Prints findings, followed by the cluster's problems. Fails if a check has failed.
pub fn report(findings: &[Finding], listed: &[Problem], applications: &[Verdict], output: Output) -> Result<()> {
    let overview = Overview::new(listed, applications);
    let groups = overview.groups();

    let with_list = |finding| FindingOutput {
        finding,
        problems: (finding.name == problems::NAME).then(|| ProblemOutput::of_all(listed)),
        problem_groups: (finding.name == problems::NAME).then_some(&groups),
    };
    let json = with_both_names(&findings.iter().map(with_list).collect::<Vec<_>>(), fields::CHECK)?;
    output.print(&json, render(findings) + &render_problems(&groups))?;

    let failed = findings.iter().filter(|finding| finding.result.state == State::Fail);
    let failed: Vec<_> = failed.map(|finding| finding.name).collect();
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), findings.len(), failed.join(", "));
    }
    Ok(())
}

/// Renders a table with one row per check, followed by its further lines and its suggested fix.
fn render(findings: &[Finding]) -> String {
    let mut rows = Vec::new();
    for Finding { name, result } in findings {
        let word = match result.state {
            State::Ok => "ok",
            State::Warn => "warn",
            State::Fail => "FAIL",
        };

        let mut lines = result.message.lines().map(str::to_owned);
        rows.push(vec![word.to_owned(), (*name).to_owned(), lines.next().unwrap_or_default()]);

        let fix = (!result.suggested_fix.is_empty()).then(|| format!("-> {}", result.suggested_fix));
        rows.extend(lines.chain(fix).map(|line| vec![String::new(), String::new(), line]));
    }

    paint_states(table(&["STATE", "CHECK", "RESULT"], rows.into_iter()))
}

/// Renders the cluster's problems for the end of a command's output. Empty if there are none.
pub(super) fn render_problems(groups: &[ProblemGroup<'_>]) -> String {
    if groups.is_empty() { String::new() } else { format!("\n\n{}", paint_states(problems::render(groups))) }
}

/// Colors the first word of each row.
fn paint_states(text: String) -> String {
    if !colours() {
        return text;
    }

    let lines = text.lines().map(|line| {
        let (word, rest) = line.split_at(line.find(' ').unwrap_or(line.len()));
        let colour = COLOURS.iter().find(|(state, _)| *state == word);
        colour.map_or_else(|| line.to_owned(), |(_, colour)| painted(*colour, word) + rest)
    });
    lines.collect::<Vec<_>>().join("\n")
}
