//! Stops a node's processes, by accident and on purpose.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Sandbox, eventually, step};
use nix::sys::signal::{Signal, kill};

use super::{KILL_TIME, LIMIT, deploy, holds_for, mesh_processes};

/// The manual's promise.
const REPLACED_WITHIN: Duration = Duration::from_secs(90);

/// Stops processes together, and waits until each has a successor.
fn are_replaced(sandbox: &Sandbox, node: &str, names: &[&str]) -> Result<()> {
    let before = mesh_processes(sandbox, node)?;
    for name in names {
        kill(*before.get(*name).with_context(|| format!("no {name} in {before:?}"))?, Signal::SIGSTOP)?;
    }

    eventually("the processes are replaced", REPLACED_WITHIN, || {
        let now = mesh_processes(sandbox, node)?;
        ensure!(names.iter().all(|name| now.get(*name).is_some_and(|pid| *pid != before[*name])), "{now:?}");
        sandbox.on(node, "status --wait 1").run()?.prints(&[]).map(drop)
    })
}

#[test]
fn every_hung_process_is_replaced() {
    let sandbox = Sandbox::start("hung-process", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    let node = step("a volume with failover gets a watchdog", || {
        // The lease outlasts the hangs, so that the pod stays.
        kubectl.prints("annotate sc local-failover local.mesh.dev/failover-after=5m", "", &[])?;
        kubectl.prints("cordon node-1", "", &[])?;

        let manifest = include_str!("../volumes/counter.yaml").replace("NAME", "a").replace("ANNOTATIONS", "");
        let manifest = manifest.replace("accessModes:", "storageClassName: local-failover\n        accessModes:");
        kubectl.prints("apply -f -", &manifest, &[])?;
        kubectl.becomes("get pod a-0", &["Running"], LIMIT)?;
        deploy(&sandbox, "node-1", "app", 2)?;

        let node = kubectl.prints("get pod a-0 -o jsonpath={.spec.nodeName}", "", &[])?;
        eventually("the watchdog runs", LIMIT, || mesh_processes(&sandbox, &node)?.remove("watchdog").context("none"))?;
        Ok(node)
    });

    step("the guard", || are_replaced(&sandbox, &node, &["guard"]));
    step("the control process", || are_replaced(&sandbox, &node, &["join"]));
    step("the processes that have outlived it", || are_replaced(&sandbox, &node, &["dataplane", "logger", "watchdog"]));

    step("the containers have kept running, and their logs continue", || {
        let restarts = "get pods -o jsonpath={.items[*].status.containerStatuses[0].restartCount}";
        kubectl.prints(restarts, "", &["0 0 0"])?;

        for pod in kubectl.prints("get pods -l app=app -o name", "", &[])?.lines() {
            kubectl.becomes(&format!("logs {pod} --since 3s"), &["tick"], LIMIT)?;
        }
        Ok(())
    });
}

#[test]
fn node_without_pods_or_supervisor_replaces_itself() {
    let mut cluster = Cluster::start(1).unwrap();
    let node = &mut cluster.nodes[0];
    node.pause().unwrap();

    let replaced = eventually("the node responds", REPLACED_WITHIN, || {
        ensure!(node.log().contains("restarted as a member"), "{}", node.log());
        node.ready()
    });

    // The replacement is no child of this test.
    let down = node.command("down").run();
    replaced.unwrap();
    down.unwrap().prints(&["is down"]).unwrap();
}

#[test]
fn deliberate_stops_and_paused_machines_are_left_alone() {
    let sandbox = Sandbox::start("deliberate", 4).unwrap();
    let processes = |node| mesh_processes(&sandbox, node);
    let paused = processes("node-1").unwrap();
    let suspended = processes("node-2").unwrap();

    let are_unchanged = || {
        ensure!(processes("node-1")? == paused && processes("node-2")? == suspended);
        Ok(())
    };

    step("nothing is replaced or started again", || {
        sandbox.chaos("pause node-1")?;
        suspended.values().try_for_each(|pid| kill(*pid, Signal::SIGSTOP))?;
        sandbox.control_kill("node-3")?;

        let terminated = processes("node-4")?["join"];
        kill(terminated, Signal::SIGSTOP)?;
        eventually("it has stopped", LIMIT, || {
            ensure!(std::fs::read_to_string(format!("/proc/{terminated}/status"))?.contains("(stopped)"));
            Ok(())
        })?;
        kill(terminated, Signal::SIGTERM)?;

        holds_for(KILL_TIME, are_unchanged)?;
        for node in ["node-3", "node-4"] {
            ensure!(processes(node)?.keys().eq(["dataplane"]), "{node}: {:?}", processes(node));
        }
        Ok(())
    });

    step("nothing is killed after the resume", || {
        kill(suspended["guard"], Signal::SIGCONT)?;
        suspended.values().try_for_each(|pid| kill(*pid, Signal::SIGCONT))?;
        sandbox.chaos("heal")?;

        holds_for(Duration::from_secs(25), are_unchanged)
    });
}
