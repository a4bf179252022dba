//! Parses the command line. `cargo xtask soak --help` describes the options.

use anyhow::{Context, Result, bail, ensure};

use crate::faults::{self, Fault};

pub(crate) struct Options {
    nodes: usize,
    pub(crate) hours: f64,
    pub(crate) seed: u64,
    pub(crate) kills: usize,
    pub(crate) machines: usize,
    pub(crate) sites: Option<String>,
    /// Faults to inject once each, instead of the measurements and the random faults.
    pub(crate) faults: Option<Vec<Fault>>,
}

impl Options {
    pub(crate) fn parse() -> Result<Self> {
        let mut options = Self { nodes: 5, hours: 1.0, seed: 1, kills: 32, machines: 20, sites: None, faults: None };

        let mut args = std::env::args().skip(1);
        while let Some(name) = args.next() {
            let value = args.next().with_context(|| format!("{name}: missing value"))?;
            let wrong = || format!("{name} {value:?}: expected a number");
            match name.as_str() {
                "--nodes" => options.nodes = value.parse().with_context(wrong)?,
                "--hours" => options.hours = value.parse().with_context(wrong)?,
                "--seed" => options.seed = value.parse().with_context(wrong)?,
                "--kills" => options.kills = value.parse().with_context(wrong)?,
                "--machines" => options.machines = value.parse().with_context(wrong)?,
                "--sites" => options.sites = Some(value),
                "--faults" => options.faults = Some(value.split(',').map(faults::named).collect::<Result<_>>()?),
                _ => bail!(
                    "{name}: unknown option; use --nodes, --sites, --hours, --seed, --faults, --kills or --machines"
                ),
            }
        }

        ensure!(options.nodes >= 3, "--nodes {}: at least 3 nodes are needed to survive a failure", options.nodes);
        Ok(options)
    }

    /// Returns the flags for `mesh dev up`. With their own disks, the nodes do not report the host's free space.
    pub(crate) fn cluster_flags(&self) -> String {
        match &self.sites {
            Some(sites) => format!("--sites {sites} --disks"),
            None => format!("--nodes {} --disks", self.nodes),
        }
    }
}
