//! The report of a run. The text is printed as the run progresses, and the JSON at its end.

use std::fmt::Display;

use anyhow::{Result, ensure};
use chaos_checker::{Assessment, Finding, Outcome};
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::{Output, printable};
use serde::Serialize;

/// The faults of a run and their effects.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// The random seed, which reproduces the same faults.
    pub(super) seed: u64,
    /// The faults in the order they were injected.
    faults: Vec<Episode>,
    /// Whether the cluster recovered after each fault.
    pub(super) survived: bool,
    /// Whether faults were assessed, and broke no promise.
    passed: bool,
    /// Each promise, with its outcome in the whole run.
    promises: Vec<Finding>,
    /// The clients and faults that do not suit the cluster.
    not_checked: Vec<String>,
    #[serde(skip)]
    output: Output,
}

/// One fault and its effects.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Episode {
    /// Seconds from the start of the run until the fault was injected.
    pub(super) at: f32,
    /// The name for `--faults`.
    pub(super) name: &'static str,
    /// The first affected node.
    pub(super) node: String,
    pub(super) nodes: Vec<String>,
    /// A description of the fault.
    pub(super) fault: String,
    #[serde(rename = "lasted")]
    pub(super) duration_seconds: f32,
    #[serde(flatten)]
    pub(super) peers: PeerHealth,
    /// Seconds from healing until the cluster had recovered, or `None` if it did not.
    #[serde(rename = "wellAfter")]
    pub(super) recovery_seconds: Option<f32>,
    #[serde(flatten)]
    pub(super) assessment: Assessment,
}

/// Whether the nodes without the fault called themselves ready. This does not affect the verdict.
#[derive(Debug, Default, Serialize)]
pub(super) struct PeerHealth {
    /// The highest number of nodes that were unhealthy in one poll.
    #[serde(rename = "othersIll")]
    pub(super) unhealthy_peers: usize,
    /// The most recent reason why a node was unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) why: Option<String>,
    #[serde(rename = "looks")]
    pub(super) polls: u32,
    /// How many polls found all of the nodes ready.
    #[serde(rename = "wellLooks")]
    pub(super) healthy_polls: u32,
}

impl Report {
    pub(super) fn new(seed: u64, output: Output) -> Self {
        Self {
            seed,
            faults: Vec::new(),
            survived: true,
            passed: false,
            promises: Vec::new(),
            not_checked: Vec::new(),
            output,
        }
    }

    pub(super) fn print_line(&self, line: impl Display) {
        if self.output == Output::Table {
            println!("{}", printable(&line.to_string()));
        }
    }

    /// Records a client or fault that cannot be checked.
    pub(super) fn skip(&mut self, description: String) {
        if !self.not_checked.contains(&description) {
            self.not_checked.push(description);
        }
    }

    pub(super) fn add(&mut self, episode: Episode) {
        let Episode { at, name, fault, duration_seconds, recovery_seconds, .. } = &episode;
        let nodes = episode.nodes.join(", ");
        let recovery = recovery_seconds.map_or("DID NOT RECOVER".into(), |time| format!("recovered after {time:.0} s"));

        self.print_line(format_args!("{at:5.0} s  {name} on {nodes}: {fault} for {duration_seconds:.1} s; {recovery}"));
        for line in episode.assessment.lines() {
            self.print_line(format_args!("           {line}"));
        }

        self.survived &= recovery_seconds.is_some();
        self.faults.push(episode);
    }

    /// Prints the summary, and fails if a promise was broken. A run that ended with an error is not complete.
    pub(super) fn finish(mut self, is_complete: bool) -> Result<()> {
        self.promises = Finding::summarize(self.faults.iter().flat_map(|episode| &episode.assessment.promises));
        let broken = self.promises.iter().filter(|finding| finding.is_broken()).count();
        let kept = self.promises.iter().filter(|finding| finding.outcome == Outcome::Kept).count();
        let marginal = self.promises.iter().filter(|finding| matches!(finding.outcome, Outcome::Marginal(_))).count();
        self.passed = is_complete && broken == 0 && kept > 0;

        if self.output == Output::Json {
            println!("{}", serde_json::to_string_pretty(&with_both_names(&self, fields::CHAOS_RUN)?)?);
        }

        self.print_line("");
        self.promises.iter().for_each(|finding| self.print_line(finding));
        self.not_checked.iter().for_each(|skipped| self.print_line(format_args!("not checked  {skipped}")));

        let seed = self.seed;
        let total = self.promises.len();
        ensure!(broken == 0, "the cluster broke {broken} of {total} promises; repeat the run with --seed {seed}");

        if self.passed {
            let faults = self.faults.len();
            let unchecked = total - kept - marginal;
            self.print_line(format_args!(
                "survived {faults} faults with seed {seed}: {kept} promises kept, {marginal} marginal, {unchecked} not checked"
            ));
        }
        Ok(())
    }
}
