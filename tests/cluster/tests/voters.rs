//! Tests that a standby with the log replaces a dead voter, and that a node with `--voter never` does not.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use cluster::{Cluster, Launch, Load, Node, Workload, eventually, named, step};

/// How many seconds a voter must be unreachable to count as dead. The default of 30 would slow the test down.
const DEAD_SECONDS: u64 = 6;

/// The node that may never vote.
const NEVER: &str = "n5";

/// How long a replacement may take on a busy machine.
const REPLACED: Duration = Duration::from_secs(60);

#[test]
fn standby_replaces_dead_voter() {
    let mut group = Group::start().unwrap();
    let workload = group.cluster.start_workload(Load::default()).unwrap();

    step("of five members, one with --voter never, three are voters and one is a standby", || {
        group.shows(&["n1", "n2", "n3"], &["n4"])
    });
    step("a follower dies: the standby replaces it", || {
        let leader = group.cluster.leader()?;
        let dead = (0..3).find(|node| *node != leader).unwrap_or_default();
        group.replaced(dead, 3)?;
        wait_for_write(&workload)?;
        group.returns(dead)
    });
    step("the leader dies: another node takes over, and the returned standby becomes a voter", || {
        let leader = group.cluster.leader()?;
        let standby = group.standby()?;
        group.replaced(leader, standby)?;
        wait_for_write(&workload)?;
        group.returns(leader)
    });
    step("a voter that is replaced while it is down returns as a worker, and serves the newest state", || {
        let dead = group.follower()?;
        let standby = group.standby()?;
        group.replaced(dead, standby)?;
        group.returns_as_worker(dead)
    });
    step("no write is lost or applied twice, reads are linearizable, watches complete", || {
        println!("    {}", workload.finish()?);
        Ok(())
    });
}

/// Five nodes with custom settings.
struct Group {
    cluster: Cluster,
    settings: String,
}

impl Group {
    fn start() -> Result<Self> {
        let root = tempfile::Builder::new().prefix("mesh-").tempdir()?;
        let config = root.path().join("mesh.yaml");
        std::fs::write(&config, format!("voterDeadSeconds: {DEAD_SECONDS}\n"))?;
        let settings = format!("--config {}", config.display());
        let mut cluster = Cluster::start_with(root, 3, &settings)?;
        for (name, more) in [("n4", ""), (NEVER, "--voter never")] {
            let mut node = Node::new(cluster.root(), name)?;
            node.launch(Launch::Join(&cluster.join_command), &format!("{settings} {more}"))?;
            node.wait_for_line("joined")?;
            node.ready()?;
            cluster.nodes.push(node);
        }
        cluster.write_kubeconfigs()?;
        Ok(Self { cluster, settings })
    }

    /// Waits until all running nodes report these voters and standbys.
    fn shows(&self, voters: &[&str], standbys: &[&str]) -> Result<()> {
        for node in self.cluster.nodes.iter().filter(|node| node.is_running()) {
            eventually(&format!("the expected quorum according to {}", node.name), REPLACED, || {
                let status = node.status()?;
                let actual_voters = named(&status, "voter");
                let actual_standbys = named(&status, "standby");
                ensure!(
                    actual_voters == voters && actual_standbys == standbys,
                    "voters {actual_voters:?}, standbys {actual_standbys:?}"
                );
                Ok(())
            })?;
        }
        Ok(())
    }

    fn standby(&self) -> Result<usize> {
        let running = self.cluster.leader()?;
        let standbys = named(&self.cluster.nodes[running].status()?, "standby");
        let found = self.cluster.nodes.iter().position(|node| standbys == [node.name.as_str()]);
        found.ok_or_else(|| anyhow::anyhow!("standbys are {standbys:?}"))
    }

    fn follower(&self) -> Result<usize> {
        let leader = self.cluster.leader()?;
        let voters = named(&self.cluster.nodes[leader].status()?, "voter");
        let follows = |node: &usize| *node != leader && voters.contains(&self.cluster.nodes[*node].name);
        (0..self.cluster.nodes.len()).find(follows).ok_or_else(|| anyhow::anyhow!("voters are {voters:?}"))
    }

    /// Restarts a node with `--voter never`, although its own log still lists it as a voter or standby.
    fn returns_as_worker(&mut self, node: usize) -> Result<()> {
        let leader = self.cluster.leader()?;
        let voters = named(&self.cluster.nodes[leader].status()?, "voter");
        self.cluster.newest(leader).prints("create configmap later -n default", "", &["created"])?;
        self.cluster.nodes[node].launch(Launch::Up, &format!("{} --voter never", self.settings))?;
        self.shows(&voters.iter().map(String::as_str).collect::<Vec<_>>(), &[])?;
        let kubectl = self.cluster.newest(node);
        kubectl.becomes("get configmap later -n default", &["later"], REPLACED)?;
        Ok(())
    }

    /// Kills a voter and checks that `next` replaces it and that the dead node loses its role.
    fn replaced(&mut self, dead: usize, next: usize) -> Result<()> {
        let running = self.cluster.leader()?;
        let gone = self.cluster.nodes[dead].name.clone();
        let mut want = named(&self.cluster.nodes[running].status()?, "voter");
        want.retain(|name| *name != gone);
        want.push(self.cluster.nodes[next].name.clone());
        want.sort();
        self.cluster.nodes[dead].kill9()?;
        let began = Instant::now();
        self.shows(&want.iter().map(String::as_str).collect::<Vec<_>>(), &[])?;
        println!("    {gone} was replaced within {:.1} s", began.elapsed().as_secs_f32());
        Ok(())
    }

    /// Restarts a node and checks that it becomes a standby without changing the voters.
    fn returns(&mut self, node: usize) -> Result<()> {
        let running = self.cluster.leader()?;
        let before = named(&self.cluster.nodes[running].status()?, "voter");
        let back = &mut self.cluster.nodes[node];
        back.launch(Launch::Up, &self.settings)?;
        back.wait_for_line("restarted as a member")?;
        back.ready()?;
        let name = back.name.clone();
        self.shows(&before.iter().map(String::as_str).collect::<Vec<_>>(), &[&name])
    }
}

/// Waits for an acknowledged write.
fn wait_for_write(workload: &Workload) -> Result<()> {
    let since = Instant::now();
    eventually("writes", REPLACED, || {
        ensure!(workload.written_since(since) > 0, "none");
        Ok(())
    })
}
