//! Builds the binaries that the chosen benchmarks need.

use std::path::PathBuf;

use anyhow::{Context, Result};
use testkit::build::build;

use crate::lab::Programs;
use crate::options::Options;
use crate::row::Benchmark;
use crate::upstream::Binaries;
use crate::workspace_root;

/// The name prefixes of the benchmarks that do not use the load generator.
const WITHOUT_LOAD: &[&str] =
    &["ageing-", "wear-", "nat-", "volume-", "quiet-", "dead-machine", "ingress-", "dns-", "overlay-", "node-"];

/// Gives the dependencies the features that they have in `cargo xtask test`. Cargo adds those of the dev-dependencies
/// only if it builds a test or an example.
const AS_IN_TESTS: &[&str] = &["--workspace", "--example", "demo"];

/// An executable of the workspace.
struct Target {
    package: &'static str,
    /// Cargo's flag for the kind of target.
    kind: &'static str,
    name: &'static str,
}

const MESH: Target = Target { package: "mesh", kind: "--bin", name: "mesh" };
const LOAD: Target = Target { package: "bench", kind: "--bin", name: "load" };
const SCHEDULER: Target = Target { package: "scheduler", kind: "--example", name: "bench" };
const SWARM: Target = Target { package: "actors", kind: "--example", name: "swarm" };

impl Target {
    /// Builds this target alone. In one build with the others, `mesh` would get the features of their dependencies,
    /// such as tokio's `test-util`, and differ from the packaged binary.
    fn build(&self, profile: &str) -> Result<PathBuf> {
        // Selecting `mesh` lets the others reuse its dependencies, unless they need further features.
        let as_in_packages = ["-p", "mesh", "-p", self.package];
        let packages = if profile == "release" { &as_in_packages } else { AS_IN_TESTS };

        let mut built = build(workspace_root(), profile, &[packages, &[self.kind, self.name]].concat())?;
        built.remove(self.name).with_context(|| format!("cargo did not build {}", self.name))
    }
}

impl Programs {
    /// Builds what the options do not name, and makes `mesh` the binary of all nodes.
    ///
    /// # Errors
    /// Fails if a named file does not exist or a build fails.
    pub(crate) fn build(
        options: &Options,
        profile: &str,
        chosen: &[&Benchmark],
        upstream: Option<Binaries>,
    ) -> Result<Self> {
        let named_mesh = existing("--mesh", options.mesh.as_ref())?;
        let named_swarm = existing("--swarm", options.swarm.as_ref())?;

        let needs_load = chosen.iter().any(|row| !WITHOUT_LOAD.iter().any(|prefix| row.name.starts_with(prefix)));
        let needs_scheduler = chosen.iter().any(|row| row.name == "schedule");
        let needs_swarm = named_swarm.is_none() && chosen.iter().any(|row| row.name.starts_with("fleet-"));

        let mesh = named_mesh.map_or_else(|| MESH.build(profile), Ok)?;
        cluster::use_binary(&mesh)?;

        Ok(Self {
            mesh,
            load: needs_load.then(|| LOAD.build(profile)).transpose()?,
            scheduler: needs_scheduler.then(|| SCHEDULER.build(profile)).transpose()?,
            swarm: needs_swarm.then(|| SWARM.build(profile)).transpose()?.or(named_swarm),
            upstream,
            kubelet: options.kubelet.clone(),
            dir: workspace_root().join("target/bench/lab"),
        })
    }
}

/// Resolves a flag's path, because some benchmarks run the program in another directory.
fn existing(flag: &str, path: Option<&PathBuf>) -> Result<Option<PathBuf>> {
    path.map(|path| path.canonicalize().with_context(|| format!("{flag} {}", path.display()))).transpose()
}
