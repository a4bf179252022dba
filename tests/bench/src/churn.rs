//! Measures whether a node's memory grows while namespaces and pods come and go.
//!
//! A cycle creates a namespace with a Deployment of one real pod and a Service, and deletes it once the pod is ready.
//! No name is used twice, so that anything kept per name adds up.

use std::ops::Range;

use anyhow::{Context, Result};
use bench::cpu_microseconds;
use cluster::{BUSYBOX, Sandbox};

use crate::lab::Lab;
use crate::row::Measurement;
use crate::sandbox::{self, SandboxExt};

const CYCLES: usize = 3000;

/// The cycles that run at once. Memory is sampled after each batch.
const BATCH: usize = 25;

/// The cycles whose samples are averaged. The first such stage is the warm-up, in which the watch history, the log
/// cache and the table of request IDs fill.
const STAGE: usize = 500;

/// The objects of one cycle.
const OBJECTS: &str = "
---
apiVersion: v1
kind: Namespace
metadata: {name: NAME, labels: {bench: churn}}
---
apiVersion: v1
kind: Service
metadata: {name: NAME, namespace: NAME}
spec: {selector: {app: NAME}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME, namespace: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: main, image: 'IMAGE', command: [sh, -c, 'trap exit TERM; echo NAME; sleep 999 & wait']}]
";

/// Reports by how much the anonymous memory of both processes grew between the second stage and the last.
pub(crate) fn run(_: &mut Lab) -> Result<Measurement> {
    measure(&sandbox::start("bench-churn", "--nodes 1")?)
}

fn measure(sandbox: &Sandbox) -> Result<Measurement> {
    let control = sandbox.pid("node-1", "mesh")?;
    let dataplane = sandbox.pid("node-1", "dataplane")?;
    let cpu_before = cpu_microseconds(&[control, dataplane])?;

    let mut samples = Vec::new();
    for first in (0..CYCLES).step_by(BATCH) {
        run_cycles(sandbox, first..first + BATCH)?;
        samples.push(anonymous_mib(control)? + anonymous_mib(dataplane)?);
    }

    let cpu = cpu_microseconds(&[control, dataplane])? - cpu_before;
    let mean = |stage: &[f64]| stage.iter().sum::<f64>() / stage.len() as f64;
    let stages: Vec<f64> = samples.chunks(STAGE / BATCH).map(mean).collect();

    Ok(Measurement {
        value: stages[stages.len() - 1] - stages[1],
        latency: None,
        cpu: cpu as f64 / 1e3 / CYCLES as f64,
        note: format!("mean MiB of every {STAGE} cycles: {stages:.1?}"),
    })
}

fn run_cycles(sandbox: &Sandbox, numbers: Range<usize>) -> Result<()> {
    let template = OBJECTS.replace("IMAGE", BUSYBOX);
    let objects: String = numbers.map(|number| template.replace("NAME", &format!("churn-{number}"))).collect();
    sandbox.deploy(&objects)?;

    sandbox.run_kubectl(&["delete", "namespaces", "--selector=bench=churn", "--timeout=300s"])?;
    Ok(())
}

fn anonymous_mib(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("the process has exited")?;
    let kib: f64 = line.trim_end_matches("kB").trim().parse()?;

    Ok(kib / 1024.0)
}
