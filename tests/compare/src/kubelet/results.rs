//! The output directory: `cases/CASE.json`, and for each node its logs and `CASE.json` with one observation per attempt.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use compare::Facts;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::difference::ABSENT;
use crate::files::read_text;
use crate::kubelet::case::Case;

/// The name under which a node records what is left after all of its pods were deleted.
pub(crate) const WHOLE_NODE: &str = "node";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
pub(crate) enum Side {
    Reference,
    Mesh,
}

impl Side {
    pub(crate) const BOTH: [Self; 2] = [Self::Reference, Self::Mesh];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Reference => "reference",
            Self::Mesh => "mesh",
        }
    }

    /// Returns the cgroup of the node, and the name of its child that contains the pods.
    pub(crate) fn cgroups(self) -> (&'static str, &'static str) {
        match self {
            Self::Reference => ("mesh-compare", "kubepods"),
            Self::Mesh => ("mesh/compare", "pods"),
        }
    }
}

/// One run of a case on one node.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Observation {
    /// Why the observation is incomplete.
    pub(crate) error: Option<String>,
    /// Warning events, for the reader. They are not compared.
    pub(crate) warnings: Vec<String>,
    pub(crate) stages: Vec<Stage>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Stage {
    pub(crate) name: String,
    /// The facts that changed since the previous stage. A container's facts start with `NAME: `.
    pub(crate) changed: Facts,
}

impl Observation {
    pub(crate) fn push(&mut self, name: &str, mut facts: Facts) {
        let earlier: Facts = self.stages.iter().flat_map(|stage| stage.changed.clone()).collect();
        for (fact, value) in earlier {
            if *facts.entry(fact.clone()).or_insert_with(|| ABSENT.to_owned()) == value {
                facts.remove(&fact);
            }
        }

        self.stages.push(Stage { name: name.to_owned(), changed: facts });
    }

    /// Returns a fact's value at a stage.
    pub(crate) fn value(&self, stage: usize, fact: &str) -> &str {
        self.stages
            .iter()
            .take(stage + 1)
            .rev()
            .find_map(|stage| stage.changed.get(fact))
            .map_or(ABSENT, String::as_str)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Results {
    dir: PathBuf,
}

impl Results {
    pub(crate) fn create(dir: &Path) -> Result<Self> {
        for name in ["cases", Side::Reference.name(), Side::Mesh.name()] {
            fs::create_dir_all(dir.join(name)).with_context(|| format!("cannot create {}", dir.display()))?;
        }

        Ok(Self { dir: dir.canonicalize()? })
    }

    pub(crate) fn node_dir(&self, side: Side) -> PathBuf {
        self.dir.join(side.name())
    }

    /// Stores a case, and discards its earlier observations except for those that may be reused.
    pub(crate) fn add_case(&self, case: &Case, reuse: &[Side]) -> Result<()> {
        let path = self.path("cases", &case.name);
        let text = serde_json::to_string_pretty(case)?;
        let is_unchanged = fs::read_to_string(&path).is_ok_and(|stored| stored == text);

        for side in Side::BOTH {
            if is_unchanged && reuse.contains(&side) {
                continue;
            }

            self.store(side, &case.name, &[])?;
            if case.scenario.is_none() {
                self.store(side, WHOLE_NODE, &[])?;
            }
        }

        Ok(fs::write(path, text)?)
    }

    pub(crate) fn observations(&self, side: Side, case: &str) -> Result<Vec<Observation>> {
        read(&self.path(side.name(), case))
    }

    pub(crate) fn add_observation(&self, side: Side, case: &str, observation: Observation) -> Result<()> {
        let mut observations = self.observations(side, case)?;
        observations.push(observation);
        self.store(side, case, &observations)
    }

    fn store(&self, side: Side, case: &str, observations: &[Observation]) -> Result<()> {
        // Renamed into place, so that an interrupted run can be reused.
        let path = self.path(side.name(), case);
        let partial = path.with_extension("partial");
        fs::write(&partial, serde_json::to_vec_pretty(observations)?)?;
        Ok(fs::rename(partial, path)?)
    }

    fn path(&self, dir: &str, case: &str) -> PathBuf {
        self.dir.join(dir).join(format!("{case}.json"))
    }
}

fn read<T: DeserializeOwned + Default>(path: &Path) -> Result<T> {
    if !path.exists() {
        return Ok(T::default());
    }

    serde_json::from_str(&read_text(path)?).with_context(|| format!("cannot parse {}", path.display()))
}
