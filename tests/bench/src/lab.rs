//! The environment that benchmarks run in. Nodes start on first use and stop when the run ends.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use bench::Sample;
use cluster::{Launch, Node, Sandbox};

use crate::fleet::Fleet;
use crate::node;
use crate::options::Workload;
use crate::output_of;
use crate::quiet::HomeResults;
use crate::row::{Measurement, Outcome};
use crate::sandbox;
use crate::traffic::ROUNDS;
use crate::upstream::Binaries;
use crate::volumes::failover;

/// The binaries to run, and the nodes' working directory.
#[derive(Clone, Debug)]
pub(crate) struct Programs {
    /// The binary under test.
    pub(crate) mesh: PathBuf,
    /// The load generator. Built only if a benchmark needs it.
    pub(crate) load: Option<PathBuf>,
    /// The scheduler benchmark. Built only if a benchmark needs it.
    pub(crate) scheduler: Option<PathBuf>,
    /// Runs many workers in one process. Built only if a benchmark needs it.
    pub(crate) swarm: Option<PathBuf>,
    /// Upstream's control plane, if it should run too.
    pub(crate) upstream: Option<Binaries>,
    /// Upstream's kubelet, if one was named.
    pub(crate) kubelet: Option<PathBuf>,
    /// The directory for all node data.
    pub(crate) dir: PathBuf,
}

/// The nodes and the benchmark parameters.
#[derive(Debug)]
pub(crate) struct Lab {
    pub(crate) programs: Programs,
    /// Duration of a throughput measurement, in seconds.
    pub(crate) seconds: u32,
    /// Number of repetitions of slow benchmarks.
    pub(crate) repeats: u16,
    /// How long elections are counted.
    pub(crate) election_minutes: u32,
    /// How long an idle cluster is measured.
    pub(crate) quiet_time: Duration,
    /// The cached results of the idle four-node cluster.
    pub(crate) quiet_home: Option<HomeResults>,
    /// Number of Jobs in each round of the ageing benchmarks.
    pub(crate) round_jobs: u32,
    /// Number of pods in the lifecycle benchmarks.
    pub(crate) pods: u32,
    /// Number of their runs.
    pub(crate) life_runs: u16,
    /// Parameters of the large cluster.
    pub(crate) workers: u32,
    pub(crate) deployments: u32,
    pub(crate) rolled: u32,
    /// The large cluster, once it has been started.
    pub(crate) fleet: Option<Fleet>,
    /// The sizes of the `ingress-routes-`, `ingress-ws-` and `node-` benchmarks.
    pub(crate) routes: u32,
    pub(crate) websockets: u32,
    pub(crate) node_pods: u32,
    /// The parameters of the `volume-failover-` benchmarks, and their database once it has been loaded.
    pub(crate) failover: crate::options::FailoverOptions,
    pub(crate) database: Option<failover::Database>,
    /// The outcomes of [`Lab::shared_run`], by name.
    shared_runs: BTreeMap<&'static str, Result<Vec<Outcome>>>,
    node: Option<Node>,
    sandbox: Option<Sandbox>,
    /// The cached network results, in the order of `traffic::NetworkPath`.
    pub(crate) traffic: Option<[Measurement; 4]>,
}

impl Lab {
    /// Removes the leftovers of a previous run. Starts no node.
    ///
    /// # Errors
    /// Fails if they cannot be removed.
    pub(crate) fn open(programs: Programs, workload: &Workload) -> Result<Self> {
        let Workload { seconds, repeats, election_minutes, workers, deployments, rolled, .. } = *workload;
        let dir = &programs.dir;
        node::remove_dir(dir)?;
        std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
        Ok(Self {
            programs,
            seconds,
            repeats,
            election_minutes,
            quiet_time: Duration::from_secs(60) * workload.quiet_minutes,
            quiet_home: None,
            round_jobs: workload.round_jobs,
            pods: workload.pods / 5 * 5,
            life_runs: workload.life_runs,
            workers,
            deployments,
            rolled: rolled.map_or(deployments, |rolled| rolled.min(deployments)),
            fleet: None,
            routes: workload.routes,
            websockets: workload.websockets,
            node_pods: workload.node_pods,
            failover: workload.failover,
            database: None,
            shared_runs: BTreeMap::new(),
            node: None,
            sandbox: None,
            traffic: None,
        })
    }

    /// Stops all nodes and removes their data.
    ///
    /// # Errors
    /// Fails if their data cannot be removed.
    pub(crate) fn close(self) -> Result<()> {
        drop(self.fleet);
        drop(self.database);
        drop(self.sandbox);
        drop(self.node);

        node::remove_dir(&self.programs.dir)
    }

    /// Returns the duration of one round, if a measurement is divided into rounds.
    pub(crate) fn round_seconds(&self) -> u32 {
        self.seconds.div_ceil(ROUNDS as u32)
    }

    /// Returns one result of a run that several benchmarks share. A run happens once, even if it fails.
    pub(crate) fn shared_run(
        &mut self,
        name: &'static str,
        index: usize,
        run: fn(&Self) -> Result<Vec<Outcome>>,
    ) -> Result<Outcome> {
        if !self.shared_runs.contains_key(name) {
            self.shared_runs.insert(name, run(self));
        }

        let results = self.shared_runs[name].as_ref().map_err(|error| anyhow!("{error:#}"))?;
        Ok(results[index].clone())
    }

    /// Returns a node without data that is not started yet. Number 0 is the node for the request benchmarks.
    pub(crate) fn spare(&self, number: u16) -> Result<Node> {
        node::fresh(&self.programs.dir, number)
    }

    /// Starts a new cluster of one [`Lab::spare`] node.
    pub(crate) fn start_spare(&self, number: u16) -> Result<Node> {
        let mut node = self.spare(number)?;
        node::start(&mut node, Launch::Up, "")?;
        Ok(node)
    }

    /// Returns the node for the request benchmarks, starting it if necessary.
    ///
    /// # Errors
    /// Fails if it does not start.
    pub(crate) fn node(&mut self) -> Result<&Node> {
        if self.node.is_none() {
            self.node = Some(self.start_spare(0)?);
        }
        self.node.as_ref().context("the node was not started")
    }

    /// Returns two nodes that can run pods, starting them if necessary.
    ///
    /// # Errors
    /// Fails if they do not start. They require root and containerd.
    pub(crate) fn sandbox(&mut self) -> Result<&Sandbox> {
        if self.sandbox.is_none() {
            self.sandbox = Some(sandbox::start("bench", "--nodes 2")?);
        }
        self.sandbox.as_ref().context("the sandbox was not started")
    }

    /// Runs a load against the node for the request benchmarks.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub(crate) fn load(&mut self, what: &str, count: u32) -> Result<Sample> {
        let node = self.node()?;
        let kubeconfig = node::kubeconfig(node)?;
        let pid = node.pid()?;

        self.load_at(what, count, &kubeconfig, &[pid])
    }

    /// Runs a load against the kubeconfig's server and measures the CPU time of `pids`.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub(crate) fn load_at(&self, what: &str, count: u32, kubeconfig: &str, pids: &[u32]) -> Result<Sample> {
        let path = self.kubeconfig(kubeconfig)?;
        let pids = pids.iter().map(u32::to_string).collect::<Vec<_>>().join(",");
        let mut command = Command::new(self.programs.load.as_ref().context("cargo did not build the load generator")?);
        command.args([what, &count.to_string()]).arg(path).args([pids, self.seconds.to_string()]);
        Ok(serde_json::from_str(&output_of(&mut command)?)?)
    }

    fn kubeconfig(&self, text: &str) -> Result<PathBuf> {
        let path: &Path = &self.programs.dir.join("kubeconfig");
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
        Ok(path.into())
    }
}
