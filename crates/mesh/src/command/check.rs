//! `mesh check [--pre]`: prints one line per check, and fails if any check fails.

use std::time::Duration;

use actors::data_dir::MEMBERSHIP;
use actors::handles::problems::Problem;
use anyhow::{Result, bail};
use serde::Serialize;

use crate::admin::{Request, client};
use crate::check::diagnostics::Diagnostics;
use crate::check::problems::{self, ProblemOutput};
use crate::check::{Finding, State, pre, running};
use crate::cli::NodeArgs;
use crate::config;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::{Output, colours, painted, table};

/// How long the node may take to collect diagnostics. Probes of unreachable members take several seconds to time out,
/// and so does a firewall.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The ANSI color of each state.
const COLOURS: [(&str, u8); 3] = [("ok", 32), ("warn", 33), ("FAIL", 31)];

/// One entry of `-o json`.
#[derive(Serialize)]
struct FindingOutput<'a> {
    #[serde(flatten)]
    finding: &'a Finding,
    /// The list is nested, because scripts expect one entry per check.
    #[serde(skip_serializing_if = "Option::is_none")]
    problems: Option<Vec<ProblemOutput<'a>>>,
}

/// Checks the running node, or runs the preflight checks if there is no node yet.
pub(crate) async fn run(preflight: bool, output: Output, node: &NodeArgs) -> Result<()> {
    let mut config = config::load(node)?;
    actors::boot::ip_family::adapt(&mut config, &[]);

    // A stopped member does not get the preflight checks: the user should see that it is not running.
    let has_no_node = !config.data_dir.join(MEMBERSHIP).exists() && !client::running(&config.data_dir).await?;
    let mut listed = Vec::new();
    let findings = if preflight || has_no_node {
        if !preflight {
            eprintln!("There is no node on this machine yet. Running the preflight checks (--pre).");
        }
        pre::run(&config).await
    } else {
        let diagnostics: Diagnostics =
            client::call_with_timeout(&config.data_dir, &Request::Check, RESPONSE_TIMEOUT).await?;
        listed = diagnostics.problems.clone().unwrap_or_default();
        running(&diagnostics)
    };

    let with_list = |finding| FindingOutput {
        finding,
        problems: (finding.name == problems::NAME).then(|| ProblemOutput::of_all(&listed)),
    };
    let json = with_both_names(&findings.iter().map(with_list).collect::<Vec<_>>(), fields::CHECK)?;
    output.print(&json, render(&findings) + &render_problems(&listed))?;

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
pub(super) fn render_problems(listed: &[Problem]) -> String {
    if listed.is_empty() { String::new() } else { format!("\n\n{}", paint_states(problems::render(listed))) }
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
