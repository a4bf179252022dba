//! The recorded sample: some cases of one run with the reference's outcomes, one on each line.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::case::Case;
use super::outcome::Outcome;
use crate::files::read_text;

const FILE: &str = "sample.jsonl";

/// A case, and what the reference did with it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Recorded {
    pub(super) case: Case,
    pub(super) outcome: Outcome,
}

pub(super) fn read(data: &Path) -> Result<Vec<Recorded>> {
    let parse = |line: &str| serde_json::from_str(line).with_context(|| format!("invalid line in {FILE}: {line}"));
    read_text(&data.join(FILE))?.lines().map(parse).collect()
}

pub(super) fn write(data: &Path, run: &[Recorded]) -> Result<()> {
    let mut text = String::new();
    for recorded in run.iter().filter(|recorded| recorded.case.is_sampled) {
        text += &serde_json::to_string(recorded)?;
        text.push('\n');
    }

    fs::write(data.join(FILE), text).with_context(|| format!("cannot write {FILE}"))
}
