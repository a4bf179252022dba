//! `mesh check [--pre]`: prints one line per check, and fails if any check fails.

use std::time::Duration;

use actors::home::MEMBERSHIP;
use anyhow::{Result, bail};

use crate::admin::{Request, client};
use crate::check::facts::Facts;
use crate::check::{Finding, State, pre, running};
use crate::cli::NodeArgs;
use crate::config;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::{Output, colours, painted, table};

/// How long the node may take to collect diagnostics. Probes of unreachable members take several seconds to time out.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);

/// The ANSI color of each state.
const COLOURS: [(&str, u8); 3] = [("ok", 32), ("warn", 33), ("FAIL", 31)];

/// Checks the running node, or runs the preflight checks if there is no node yet.
pub(crate) async fn run(before: bool, output: Output, node: &NodeArgs) -> Result<()> {
    let config = config::load(node)?;
    // A stopped member does not get the preflight checks: the user should see that it is not running.
    let is_none = !config.data_dir.join(MEMBERSHIP).exists() && !client::running(&config.data_dir).await?;
    let findings = if before || is_none {
        if !before {
            eprintln!("There is no node on this machine yet. Running the preflight checks (--pre).");
        }
        pre::before(&config)
    } else {
        let facts: Facts = client::ask_for(&config.data_dir, &Request::Check, ANSWER_LIMIT).await?;
        running(&facts)
    };
    output.tell(&with_both_names(&findings, fields::CHECK)?, shown(&findings))?;
    let failed: Vec<_> = findings.iter().filter(|one| one.verdict.state == State::Fail).map(|one| one.name).collect();
    if !failed.is_empty() {
        bail!("{} of {} checks failed: {}", failed.len(), findings.len(), failed.join(", "));
    }
    Ok(())
}

/// Renders a table with one row per check, followed by its suggested fix.
pub(super) fn shown(findings: &[Finding]) -> String {
    let word = |state| match state {
        State::Ok => "ok",
        State::Warn => "warn",
        State::Fail => "FAIL",
    };
    let rows = findings.iter().flat_map(|Finding { name, verdict }| {
        let line = vec![word(verdict.state).to_owned(), (*name).to_owned(), verdict.figure.clone()];
        let remedy =
            (!verdict.remedy.is_empty()).then(|| vec![String::new(), String::new(), format!("-> {}", verdict.remedy)]);
        std::iter::once(line).chain(remedy)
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
