//! Measures the time until a node is usable after a start, a join or a leader failure.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bench::{Sample, cpu_microseconds};

use crate::lab::Lab;
use crate::node::{self, Node};
use crate::row::Measurement;

/// Number of the first node for these benchmarks.
const FIRST: u16 = 2;

/// Number of voters in the failover benchmarks.
const VOTERS: u16 = 3;

/// Number of nodes that join one cluster.
const JOINERS: u16 = 2;

/// Kills per repetition. Percentiles need more samples.
const KILLS: u16 = 4;

/// The delay that a slow disk adds to each sync.
const SLOW_SYNC: Duration = Duration::from_millis(26);

/// Number of writes before a node is killed.
const WRITES: u32 = 20;

/// Measures bootstrapping single-node clusters.
pub(crate) fn bootstrapped(lab: &mut Lab) -> Result<Measurement> {
    repeat(lab.repeats, || {
        let mut node = lab.spare(FIRST);
        let started = start(&mut node, None)?;
        node.wipe()?;
        Ok(vec![started])
    })
}

/// Measures repeated restarts of one node after `kill -9`.
pub(crate) fn restarted(lab: &mut Lab) -> Result<Measurement> {
    let mut node = lab.spare(FIRST);
    start(&mut node, None)?;
    let measured = repeat(lab.repeats, || {
        node.kill()?;
        Ok(vec![start(&mut node, None)?])
    })?;
    node.wipe()?;
    Ok(measured)
}

/// Measures nodes joining a new cluster.
pub(crate) fn joined(lab: &mut Lab) -> Result<Measurement> {
    repeat(lab.repeats.div_ceil(JOINERS), || {
        let mut nodes = vec![lab.spare(FIRST)];
        start(&mut nodes[0], None)?;
        let line = nodes[0].cli(&["token", "create"])?;
        let mut samples = Vec::new();
        for number in 1..=JOINERS {
            let mut node = lab.spare(FIRST + number);
            samples.push(start(&mut node, Some(&line))?);
            nodes.push(node);
        }
        nodes.into_iter().try_for_each(Node::wipe)?;
        Ok(samples)
    })
}

/// Kills the leader of three voters and writes through another node.
pub(crate) fn failover(lab: &mut Lab) -> Result<Measurement> {
    kill_leaders(lab, voters(lab)?)
}

/// Like [`failover`], with every sync as slow as the p99 of a virtual machine's disk.
pub(crate) fn failover_slowly(lab: &mut Lab) -> Result<Measurement> {
    let nodes = spares(lab).map(|node| node.slowed(SLOW_SYNC)).collect::<Result<_>>()?;
    kill_leaders(lab, cluster(nodes)?)
}

fn kill_leaders(lab: &Lab, mut nodes: Vec<Node>) -> Result<Measurement> {
    let measured = repeat(lab.repeats * KILLS, || Ok(vec![gap(lab, &mut nodes)?]))?;
    nodes.into_iter().try_for_each(Node::wipe)?;
    Ok(measured)
}

/// Starts a new cluster of three voters.
pub(crate) fn voters(lab: &Lab) -> Result<Vec<Node>> {
    cluster(spares(lab).collect())
}

fn spares(lab: &Lab) -> impl Iterator<Item = Node> {
    (FIRST..FIRST + VOTERS).map(|number| lab.spare(number))
}

fn cluster(mut nodes: Vec<Node>) -> Result<Vec<Node>> {
    start(&mut nodes[0], None)?;
    let line = nodes[0].cli(&["token", "create"])?;
    for node in &mut nodes[1..] {
        start(node, Some(&line))?;
    }
    node::settled(&mut nodes)?;
    Ok(nodes)
}

/// Kills the leader and restarts it. Returns the time until the next successful write, and the CPU time used.
pub(crate) fn gap(lab: &Lab, nodes: &mut [Node]) -> Result<(Duration, u64)> {
    node::settled(nodes)?;
    let status = nodes[0].ready()?;
    let leader = nodes.iter().position(|node| status["leader"] == *node.name).context("there is no leader")?;
    let all = nodes.len();
    let pids = (0..all).map(|turn| nodes[(leader + turn) % all].pid()).collect::<Result<Vec<_>>>()?;
    // The PIDs start with the leader. Writes go to the next node.
    let other = &nodes[(leader + 1) % all];
    let sample = lab.load_at("failover", WRITES, &other.server, &other.cli(&["kubeconfig"])?, &pids)?;
    let leader = &mut nodes[leader];
    leader.kill()?;
    start(leader, None)?;
    Ok((Duration::from_secs_f64(sample.seconds), sample.cpu as u64))
}

/// Starts a node. Returns the time until it is ready, and the CPU time used.
fn start(node: &mut Node, join: Option<&str>) -> Result<(Duration, u64)> {
    let began = Instant::now();
    node.start(join)?;
    node.ready()?;
    Ok((began.elapsed(), cpu_microseconds(&[node.pid()?])?))
}

/// Repeats `run` and aggregates the elapsed and CPU times.
pub(crate) fn repeat(times: u16, mut run: impl FnMut() -> Result<Vec<(Duration, u64)>>) -> Result<Measurement> {
    let (began, mut all) = (Instant::now(), Vec::new());
    for _ in 0..times {
        all.extend(run()?);
    }
    let cpu = all.iter().map(|(_, cpu)| cpu).sum();
    let latencies: Vec<_> = all.into_iter().map(|(time, _)| time).collect();
    Ok(Measurement::time(&Sample::new(latencies.len() as u64, latencies, began.elapsed(), cpu)))
}
