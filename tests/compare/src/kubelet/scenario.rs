//! Scenarios: cases that need a whole node, such as a full disk. Each is a script in `data/kubelet/scenarios` that uses
//! kubectl, and prints one fact on each line.

use std::path::Path;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result};
use compare::Facts;
use serde::{Deserialize, Serialize};

use crate::kubelet::case::Case;
use crate::kubelet::node::Assignment;
use crate::kubelet::results::Observation;

/// The trait of every scenario.
const TRAIT: &str = "scenario";

/// The inputs of a scenario. An observation is reused only while they stay the same.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Scenario {
    seed: u64,
    script: String,
}

pub(super) fn cases(data: &Path, seed: u64) -> Result<Vec<Case>> {
    let mut cases = Vec::new();
    for entry in data.join("scenarios").read_dir()? {
        let path = entry?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let scenario = Some(Scenario { seed, script: fs::read_to_string(path)? });
        cases.push(Case { name, traits: [TRAIT.to_owned()].into(), scenario, ..Case::default() });
    }

    cases.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(cases)
}

impl Scenario {
    /// Runs the scenario with `shell`, which has namespaces of its own, and stores the observation.
    pub(super) fn run(&self, name: &str, mut shell: Command, node: &Assignment) -> Result<()> {
        let side = node.side.name();
        let logs = node.results.node_dir(node.side).join(name);
        fs::create_dir_all(&logs)?;
        eprintln!("{side}: scenario {name}");

        shell.arg(node.data.join("scenario.sh")).arg(side).arg(&logs).arg(name).arg(self.seed.to_string());
        shell.env("TOOLS", env::current_exe()?.with_file_name(""));
        let output = shell.output().context("cannot run setsid")?;

        let text = String::from_utf8_lossy(&output.stdout);
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        let facts: Facts = lines.map(|(fact, value)| (fact.to_owned(), value.to_owned())).collect();

        let mut observation = Observation::default();
        if output.status.success() && !facts.is_empty() {
            observation.push(TRAIT, facts);
        } else {
            observation.error = Some(format!("the script failed: see {}/scenario.log", logs.display()));
        }
        node.results.add_observation(node.side, name, observation)
    }
}
