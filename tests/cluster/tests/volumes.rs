//! Tests backups, moves and restores of local volumes on real nodes.

mod application;
mod disk_pressure;
mod distant;
mod failover;
mod faults;
mod fence;
mod manual;
mod patroni;
mod s3;
mod snapshots;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Program, Sandbox, eventually};
use serde_json::Value;

/// How long anything may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

/// A StatefulSet `NAME` whose pod appends consecutive numbers to `/data/log` and then writes the same number to `/data/last`.
const COUNTER: &str = include_str!("volumes/counter.yaml");

/// A sandbox, and the voter through which the test reaches it.
struct Site {
    sandbox: Sandbox,
    via: std::cell::RefCell<String>,
}

impl Site {
    fn start(name: &str, nodes: usize) -> Result<Self> {
        Sandbox::start(name, nodes).map(Self::new)
    }

    fn new(sandbox: Sandbox) -> Self {
        Self { sandbox, via: "node-1".to_owned().into() }
    }

    fn kubectl(&self) -> Kubectl {
        self.sandbox.newest(&self.via.borrow())
    }

    fn run(&self, arguments: &str) -> Result<String> {
        self.kubectl().prints(arguments, "", &[])
    }

    fn mesh(&self, arguments: &str) -> Program {
        self.sandbox.on(&self.via.borrow(), arguments).limit(LIMIT)
    }

    fn becomes(&self, arguments: &str, parts: &[&str]) -> Result<String> {
        self.kubectl().becomes(arguments, parts, LIMIT)
    }

    /// Starts a counter whose claim has these annotations, and returns its node.
    fn counter(&self, name: &str, annotations: &str) -> Result<String> {
        self.kubectl().prints("apply -f -", &COUNTER.replace("NAME", name).replace("ANNOTATIONS", annotations), &[])?;
        self.count(name)?;
        self.becomes("get pv -o jsonpath={.items[*].metadata.annotations}", &["used-bytes"])?;
        eventually("the volume is in use", LIMIT, || {
            let volume = self.volume(name)?;
            ensure!(
                volume["usage"]["isMissing"] == false && !volume["obstacle"].to_string().contains("no pod"),
                "{volume}"
            );
            Ok(volume["node"].as_str().context("no node")?.to_owned())
        })
    }

    /// Waits until a counter runs, checks that its log has no gap, and returns its last number.
    fn count(&self, name: &str) -> Result<usize> {
        let log = self.becomes(&format!("exec {name}-0 -- cat /data/log"), &["1\n"])?;
        ensure!(
            log.lines().zip(1_usize..).all(|(line, number)| line == number.to_string()),
            "the log has a gap: {log}"
        );
        Ok(log.lines().count())
    }

    fn volumes(&self) -> Result<Vec<Value>> {
        Ok(serde_json::from_str(&self.mesh("volume list -o json").run()?.prints(&[])?)?)
    }

    /// Returns the status of a counter's volume.
    fn volume(&self, name: &str) -> Result<Value> {
        let is_it = |volume: &Value| volume["claim"] == format!("data-{name}-0") && !volume["node"].is_null();
        self.volumes()?.into_iter().find(is_it).with_context(|| format!("{name} has no volume"))
    }

    fn node_of(&self, name: &str) -> Result<String> {
        Ok(self.volume(name)?["node"].as_str().context("no node")?.to_owned())
    }

    fn volumes_dir(&self, node: &str) -> PathBuf {
        self.sandbox.node_dir(node).join("data/volumes")
    }

    /// Returns the directory of a counter's current copy.
    fn dir(&self, name: &str) -> Result<PathBuf> {
        Ok(self.volumes_dir(&self.node_of(name)?).join(self.volume(name)?["handle"].as_str().context("no handle")?))
    }

    /// Returns a check of whether a task has used a counter's work directory since this call. It compares modification
    /// times, because a backup removes its staged files before the upload ends, and polling can miss them.
    fn watch_work(&self, name: &str) -> Result<impl Fn() -> bool> {
        let dir = self.dir(name)?;
        let work = dir.with_file_name(".work").join(dir.file_name().context("no handle")?);
        let modified = move || work.metadata().and_then(|metadata| metadata.modified()).ok();
        let before = modified();
        Ok(move || modified() != before)
    }

    /// Returns the nodes other than these.
    fn others(&self, nodes: &[&str]) -> Vec<String> {
        self.sandbox.names().into_iter().filter(|node| !nodes.contains(&node.as_str())).collect()
    }

    /// Sends later commands to another node than this one.
    fn avoid(&self, node: &str) {
        self.via.replace(self.others(&[node]).remove(0));
    }

    /// Cuts a node's power, after choosing another one to talk to.
    fn kill(&self, node: &str) -> Result<()> {
        self.avoid(node);
        self.sandbox.dev(&format!("kill {node}")).map(drop)
    }

    /// Starts a node, and waits until every node is ready.
    fn revive(&self, node: &str) -> Result<()> {
        self.sandbox.dev(&format!("start {node}"))?;
        self.becomes("get nodes", &["!NotReady"])?;
        eventually("all members are reachable", LIMIT, || self.mesh("status").run()?.prints(&["3 of 3 members"]))
            .map(drop)
    }

    /// Waits until no volume has an operation or a cleanup left.
    fn settle(&self) -> Result<()> {
        eventually("all operations end", LIMIT, || {
            let busy = self
                .volumes()?
                .into_iter()
                .find(|one| !one["operation"].is_null() || one["cleanups"] != serde_json::json!([]));
            busy.map_or(Ok(()), |volume| anyhow::bail!("{volume}"))
        })
    }
}
