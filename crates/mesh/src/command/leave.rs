//! `mesh leave`: moves this node's volumes, drains it, and then removes it from the cluster.
//!
//! The flags and the order of steps follow `kubectl drain`. `membership::drain` decides what happens to each
//! pod.

pub(super) mod completion;
mod remains;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use admin_protocol::Request;
use anyhow::{Context, Result, bail, ensure};
use api_json::json;
use cli_common::text::printable;
use membership::drain::{Options, Pass};
use node_base::data_dir::state::MachineState;
use tokio::time::{Instant, sleep};
use volume_core::evacuation::Evacuation;
use volume_core::{Action, describe};
use volume_manager::requests::{Selector, VolumeStatus, evacuation};

use super::down;
use crate::cli::{ClientArgs, DrainArgs};
use crate::systemd::{self, NODE_UNIT};
use kubectl_mesh::target::Target;

/// How often to poll for terminating pods.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long to wait before retrying an eviction that a disruption budget denied, as in kubectl.
const RETRY_PERIOD: Duration = Duration::from_secs(5);

/// Timeout for one drain pass, which runs several rounds of evictions with their own retries.
const PASS_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for a list of the volumes, which is only informative.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for leaving the cluster and stopping the remaining pods.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(90);

/// Leaves the cluster, or continues where an interrupted leave has stopped, and prints the result.
pub(crate) async fn run(args: &DrainArgs, deletes_volumes: bool, client_args: &ClientArgs) -> Result<()> {
    let data_dir = &client_args.at.data_dir;

    let left = if admin_socket::running(data_dir).await? {
        leave_and_wait(args, deletes_volumes, data_dir).await
    } else {
        remains::clear(data_dir, deletes_volumes)
    };

    // This does not depend on the outcome, because an earlier command may have been interrupted just before it.
    let has_left = matches!(MachineState::read(data_dir), Ok(MachineState::Left(_)));
    if has_left && systemd::manages(data_dir) && NODE_UNIT.is_enabled() {
        match NODE_UNIT.run("disable") {
            Ok(()) => eprintln!("disabled {NODE_UNIT}"),
            Err(error) => eprintln!("warning: {error:#}"),
        }
    }

    let name = left?;
    let message = format!("node {name} has left the cluster, and its state in {} is deleted", data_dir.display());
    client_args.output.print(&json!({ "name": name }), message)
}

/// Like [`leave`], but also waits until the node has emptied its data directory.
async fn leave_and_wait(args: &DrainArgs, deletes_volumes: bool, data_dir: &Path) -> Result<String> {
    // The process ID comes from the admin socket, which the node closes once it has left.
    let pid = admin_socket::process(data_dir).await?;
    let name = leave(args, deletes_volumes, data_dir).await?;

    let unfinished = || format!("node {name} has left the cluster, but {} still holds its state", data_dir.display());
    match pid {
        // This command runs in the node's container, and would end together with it.
        Some(1) => return Ok(name),
        // The node runs in another PID namespace.
        Some(0) | None => completion::wait(data_dir).await.with_context(unfinished)?,
        Some(pid) => down::wait_for_exit(pid).await.with_context(unfinished)?,
    }

    let state = MachineState::read(data_dir)?;
    let is_cleared = !matches!(state, MachineState::Member | MachineState::FormerMember);
    ensure!(is_cleared, "{}: see the node's log, and repeat the command", unfinished());

    if deletes_volumes && matches!(state, MachineState::Left(_)) {
        // The node may have been killed between its state and its volumes.
        remains::delete(data_dir, true)?;
    }
    Ok(name)
}

/// Drains the node and removes it from the cluster, after which the node exits by itself. Returns the node's name.
pub(super) async fn leave(args: &DrainArgs, deletes_volumes: bool, data_dir: &Path) -> Result<String> {
    // Otherwise the next step would claim that a node that has left already is still a member.
    if !admin_socket::running(data_dir).await? {
        bail!("mesh is not running: {}", MachineState::read(data_dir)?.explain(data_dir));
    }

    if !args.no_drain {
        if !deletes_volumes {
            evacuate(args, data_dir).await.context("this node has not left the cluster")?;
        }
        drain(args, &Target::Local(data_dir.to_owned()), None).await?;
    }

    // The node may have received new backups during the drain.
    if !deletes_volumes {
        evacuate(args, data_dir).await.context("this node has not left the cluster")?;
    }

    eprintln!("leaving the cluster; the node continues with this if you interrupt the command");
    let request = if deletes_volumes { Request::LeaveDeletingVolumes } else { Request::Leave };
    admin_socket::call_with_timeout(data_dir, &request, LEAVE_TIMEOUT).await
}

/// Moves the volumes and the stored backups to other nodes. Pods keep running until their copies are nearly complete.
async fn evacuate(args: &DrainArgs, data_dir: &Path) -> Result<()> {
    let options = Options { force: args.force, delete_emptydir_data: args.delete_emptydir_data };
    let started = Instant::now();
    let mut shown = BTreeSet::new();

    let listed_before = list_volumes(data_dir).await;

    // The first pass changes nothing, so that a node that cannot leave is not cordoned.
    let mut request = evacuation::Request { move_since: None, hands_over: false, force: args.force };
    loop {
        let pass: Evacuation =
            admin_socket::call_with_timeout(data_dir, &Request::Evacuate { request, options }, PASS_TIMEOUT).await?;
        ensure!(
            pass.errors.is_empty(),
            "{}\nto delete all volumes and backups on this node instead, pass --delete-volume-data",
            pass.errors.iter().map(|error| printable(error)).collect::<Vec<_>>().join("\n")
        );

        // Moving a volume evicts its pods. Without a drain, the node rejects the leave and names the volumes.
        if pass.remaining().is_empty() || args.no_drain && !pass.volumes.is_empty() {
            for line in moves(&listed_before, &list_volumes(data_dir).await) {
                eprintln!("{}", printable(&line));
            }
            return Ok(());
        }

        for line in pass.volumes.iter().map(|line| format!("volume {line}")).chain(pass.backups) {
            if shown.insert(line.clone()) {
                eprintln!("{}", printable(&line));
            }
        }
        if let Some(seconds) = args.timeout.filter(|seconds| started.elapsed().as_secs() >= seconds.unsigned_abs()) {
            bail!("after {seconds} s its data is still being moved; the moves continue, so try again later");
        }

        if request.hands_over {
            sleep(POLL_INTERVAL).await;
        } else {
            request.hands_over = true;
            request.move_since = (!args.no_drain).then_some(pass.revision);
            if request.move_since.is_some() {
                announce_cordon();
            }
        }
    }
}

/// Lists the cluster's volumes for a message. A node that may not vote cannot, and gets an empty list.
async fn list_volumes(data_dir: &Path) -> Vec<VolumeStatus> {
    admin_socket::call_with_timeout(data_dir, &Request::Volumes(Selector::All, Action::List), LIST_TIMEOUT)
        .await
        .unwrap_or_default()
}

/// Returns a line for each volume whose node has changed.
fn moves(before: &[VolumeStatus], after: &[VolumeStatus]) -> Vec<String> {
    let line = |volume: &VolumeStatus| {
        let from = before.iter().find(|earlier| earlier.name == volume.name)?.node.as_ref()?;
        let to = volume.node.as_ref().filter(|node| *node != from)?;
        Some(format!("volume {}: moved from node {from} to node {to}", describe(&volume.name, &volume.record)))
    };
    after.iter().filter_map(line).collect()
}

/// Drains this node, or the member `node`.
pub(super) async fn drain(args: &DrainArgs, target: &Target, node: Option<&str>) -> Result<()> {
    let options = Options { force: args.force, delete_emptydir_data: args.delete_emptydir_data };
    let deadline = match args.timeout {
        Some(seconds) => Some(Instant::now() + Duration::from_secs(seconds.try_into()?)),
        None => None,
    };
    let request = match node {
        Some(node) => Request::DrainMember { node: node.to_owned(), options },
        None => Request::Drain { options },
    };

    let (outcome, alternative) = match node {
        Some(_) => ("the node is not drained", "omit --drain"),
        None => ("this node has not left the cluster", "pass --no-drain to leave anyway"),
    };

    let mut progress = Progress::default();
    loop {
        let response = target.call_with_timeout(&request, PASS_TIMEOUT).await;
        let pass: Pass = response.context(format!("{outcome}, and its pods are still running"))?;
        if !pass.left.is_empty() {
            announce_cordon();
        }

        progress.update(&pass).iter().for_each(|line| eprintln!("{line}"));
        if pass.left.is_empty() {
            return Ok(());
        }

        let pause = if pass.refused.is_empty() { POLL_INTERVAL } else { RETRY_PERIOD };
        if deadline.is_some_and(|deadline| Instant::now() + pause > deadline) {
            bail!(
                "{outcome}: after {} s these pods remain: {}; the node is cordoned, so try again, {alternative}, or run \
                 `kubectl uncordon`",
                args.timeout.unwrap_or_default(),
                pass.left.join(", ")
            );
        }
        sleep(pause).await;
    }
}

/// Says so once, and in advance, because an interrupted command cannot.
fn announce_cordon() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        eprintln!("cordoning the node; if you interrupt the command, repeat it or run `kubectl uncordon`");
    });
}

/// Remembers which pods were already reported.
#[derive(Debug, Default)]
struct Progress {
    terminating: BTreeSet<String>,
    skipped: BTreeSet<String>,
}

impl Progress {
    /// Returns one line for each pod whose state changed in this pass.
    fn update(&mut self, pass: &Pass) -> Vec<String> {
        let left: BTreeSet<String> = pass.left.iter().cloned().collect();
        let skipped = pass.skipped.iter().filter(|(pod, _)| self.skipped.insert(pod.clone()));
        let mut lines: Vec<String> =
            skipped.map(|(pod, why)| format!("pod {pod} will stop with the node: {why}")).collect();
        lines.extend(self.terminating.difference(&left).map(|pod| format!("pod {pod} evicted")));
        lines.extend(pass.evicted.iter().map(|pod| format!("evicting pod {pod}")));

        let refused = pass.refused.iter();
        lines.extend(refused.map(|(pod, why)| format!("cannot evict pod {pod}, retrying in {RETRY_PERIOD:?}: {why}")));

        self.terminating = left;
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_new_node_of_each_moved_volume() {
        let on =
            |name: &str, node: &str| VolumeStatus { name: name.into(), node: Some(node.into()), ..Default::default() };

        let lines = moves(&[on("a", "n1"), on("b", "n2")], &[on("a", "n3"), on("b", "n2"), on("c", "n3")]);
        assert_eq!(lines, ["volume a: moved from node n1 to node n3"]);
    }

    #[test]
    fn reports_each_pod_when_its_state_changes() {
        let text = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let pair = |pod: &str| vec![(pod.to_owned(), "why".to_owned())];
        let mut progress = Progress::default();

        let first =
            Pass { evicted: text(&["n/a"]), refused: pair("n/b"), left: text(&["n/a", "n/b"]), skipped: pair("n/c") };
        let lines =
            ["pod n/c will stop with the node: why", "evicting pod n/a", "cannot evict pod n/b, retrying in 5s: why"];
        assert_eq!(progress.update(&first), lines);

        let second = Pass { evicted: text(&["n/b"]), left: text(&["n/b"]), skipped: pair("n/c"), ..Pass::default() };
        assert_eq!(progress.update(&second), ["pod n/a evicted", "evicting pod n/b"]);
        assert_eq!(progress.update(&Pass { skipped: pair("n/c"), ..Pass::default() }), ["pod n/b evicted"]);
    }
}
