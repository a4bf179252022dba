//! `mesh check [--pre]`: prints one line per check, and fails if any check fails.

use std::path::Path;
use std::time::Duration;

use admin_protocol::Request;
use anyhow::{Result, bail};
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::{Output, colours, painted, printable, table};
use node_base::data_dir::state::MachineState;
use node_base::handles::problems::groups::ProblemGroup;
use serde::Serialize;

use crate::admin::target::Target;
use crate::check::pre;
use crate::cli::NodeArgs;
use crate::cli::target::{KubeconfigArgs, TargetArgs};
use crate::config;
use health_checks::diagnostics::Diagnostics;
use health_checks::problems::{self, Overview, ProblemOutput};
use health_checks::{Finding, State, running};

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

/// Checks the local node or a kubeconfig's cluster. Runs the preflight checks if there is neither.
pub(crate) async fn run(preflight: bool, api: KubeconfigArgs, output: Output, node: &NodeArgs) -> Result<()> {
    let mut config = config::load(node)?;
    actors::boot::ip_family::adapt(&mut config, &[]);

    let target = if preflight { None } else { find_target(api, node, &config.data_dir).await? };
    let mut listed = Vec::new();
    let mut applications = Vec::new();
    let findings = match target {
        Some(target) => {
            let mut diagnostics: Diagnostics = target.call_with_timeout(&Request::Check, RESPONSE_TIMEOUT).await?;
            if matches!(target, Target::Remote(_)) {
                eprintln!("These checks ran on node {}.", printable(&diagnostics.status.name));
            }

            listed = diagnostics.problems.clone().unwrap_or_default();
            if !listed.is_empty() {
                applications = super::status::failing_applications(&target).await.unwrap_or_default();
                diagnostics.applications.clone_from(&applications);
            }
            running(&diagnostics)
        }
        None => {
            if !preflight {
                eprintln!("There is no node on this machine yet. Running the preflight checks (--pre).");
            }
            pre::run(&config).await
        }
    };

    let overview = Overview::new(&listed, &applications);
    let groups = overview.groups();

    let with_list = |finding| FindingOutput {
        finding,
        problems: (finding.name == problems::NAME).then(|| ProblemOutput::of_all(&listed)),
        problem_groups: (finding.name == problems::NAME).then_some(&groups),
    };
    let json = with_both_names(&findings.iter().map(with_list).collect::<Vec<_>>(), fields::CHECK)?;
    output.print(&json, render(&findings) + &render_problems(&groups))?;

    let failed = findings.iter().filter(|finding| finding.result.state == State::Fail);
    let failed: Vec<_> = failed.map(|finding| finding.name).collect();
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), findings.len(), failed.join(", "));
    }
    Ok(())
}

/// Returns the node to check, or `None` if this machine gets the preflight checks.
async fn find_target(api: KubeconfigArgs, node: &NodeArgs, data_dir: &Path) -> Result<Option<Target>> {
    let mut args = TargetArgs { api, data_dir: None };
    if node.config.is_some() || node.data_dir.is_some() || data_dir != args.data_dir() {
        args.data_dir = Some(data_dir.to_owned());
    }

    match Target::find(&args).await {
        // A stopped member does not get the preflight checks: the user should see that it is not running.
        Ok(Some(Target::Local(dir)))
            if !MachineState::read(&dir).is_ok_and(|state| state.has_node())
                && !admin_socket::running(&dir).await? =>
        {
            Ok(None)
        }
        // A machine that is about to become a node often has the kubeconfig of an earlier cluster.
        Err(error) if !args.api.is_given() => {
            eprintln!("warning: {}", printable(&format!("{error:#}")));
            Ok(None)
        }
        result => result,
    }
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
