//! `mesh check [--pre]`: prints one line per check, and fails if any check fails.

use std::time::Duration;

use actors::data_dir::MEMBERSHIP;
use anyhow::{Result, bail};

use crate::admin::{Request, client};
use crate::check::diagnostics::Diagnostics;
use crate::check::{Finding, State, pre, running};
use crate::cli::NodeArgs;
use crate::config;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::{Output, colours, painted, table};

/// How long the node may take to collect diagnostics. Probes of unreachable members take several seconds to time out.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The ANSI color of each state.
const COLOURS: [(&str, u8); 3] = [("ok", 32), ("warn", 33), ("FAIL", 31)];

/// Checks the running node, or runs the preflight checks if there is no node yet.
pub(crate) async fn run(preflight: bool, output: Output, node: &NodeArgs) -> Result<()> {
    let config = config::load(node)?;
    // A stopped member does not get the preflight checks: the user should see that it is not running.
    let has_no_node = !config.data_dir.join(MEMBERSHIP).exists() && !client::running(&config.data_dir).await?;
    let findings = if preflight || has_no_node {
        if !preflight {
            eprintln!("There is no node on this machine yet. Running the preflight checks (--pre).");
        }
        pre::run(&config).await
    } else {
        let diagnostics: Diagnostics =
            client::call_with_timeout(&config.data_dir, &Request::Check, RESPONSE_TIMEOUT).await?;
        running(&diagnostics)
    };
    output.print(&with_both_names(&findings, fields::CHECK)?, render(&findings))?;
    let failed: Vec<_> = findings.iter().filter(|one| one.result.state == State::Fail).map(|one| one.name).collect();
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), findings.len(), failed.join(", "));
    }
    Ok(())
}

/// Renders a table with one row per check, followed by its suggested fix.
pub(super) fn render(findings: &[Finding]) -> String {
    let word = |state| match state {
        State::Ok => "ok",
        State::Warn => "warn",
        State::Fail => "FAIL",
    };
    let rows = findings.iter().flat_map(|Finding { name, result }| {
        let line = vec![word(result.state).to_owned(), (*name).to_owned(), result.message.clone()];
        let fix = (!result.suggested_fix.is_empty())
            .then(|| vec![String::new(), String::new(), format!("-> {}", result.suggested_fix)]);
        std::iter::once(line).chain(fix)
    });
    let text = table(&["STATE", "CHECK", "RESULT"], rows);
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
