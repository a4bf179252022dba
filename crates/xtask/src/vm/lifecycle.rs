//! Scenarios that the node and its pods must survive: an upgrade, a reboot, a power cut and memory exhaustion.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::containers::DEFAULT_PROFILE;
use super::guest::eventually;
use super::host_services::REACH_API;
use super::node::{MESH_PIDS, Node, SERVE, container, container_status, has_ended, is_running, pod, with_volume};

/// Installing the package over a running node restarts no container, and leaves the pods' logs readable.
pub(super) fn upgrade(node: &mut Node) -> Result<()> {
    let before = node.start(&pod("old", &[container("c", SERVE)]))?;
    node.guest.run("dpkg -i /share/mesh.deb")?;

    eventually("the pod's network", || node.kubectl(&format!("exec old -- {REACH_API}")))?;
    eventually("the pods' memory limit", || memory_limit(node))?;

    let after = node.get("pod old")?;
    let is_same = container_status(&after)["containerID"] == container_status(&before)["containerID"];
    ensure!(is_same && is_running(&after), "the container was restarted: {}", after["status"]);

    let private = node.guest.run("find /var/log/pods /var/log/containers -type d ! -perm 755")?;
    ensure!(private.is_empty(), "log collectors cannot read {private}");
    Ok(())
}

/// After a reboot, a bare pod that was stopped gracefully runs again, and a Deployment has no dead pods.
pub(super) fn reboot(node: &mut Node) -> Result<()> {
    let replica = pod("replica", &[container("c", SERVE)]);
    let template = json!({ "metadata": { "labels": { "app": "web" } }, "spec": replica["spec"] });
    node.create(&json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" },
        "spec": { "selector": { "matchLabels": { "app": "web" } }, "template": template },
    }))?;

    let mut bare = container("c", SERVE);
    bare["lifecycle"] = json!({ "preStop": { "exec": { "command": ["touch", "/data/stopped"] } } });
    node.start(&with_volume(pod("bare", &[bare]), json!({ "emptyDir": {} })))?;

    let await_replica = |node: &Node| {
        eventually("exactly one running replica", || {
            let list = node.get("pods -l app=web")?;
            let pods = list["items"].as_array().context("no list")?;
            ensure!(pods.len() == 1 && is_running(&pods[0]), "{:?}", node.kubectl("get pods"));
            Ok(())
        })
    };
    await_replica(node)?;

    node.guest.reboot()?;
    await_restart(node, "bare")?;
    node.kubectl("exec bare -- ls /data/stopped")?;
    await_replica(node)
}

/// After a power cut, a pod with the `RuntimeDefault` AppArmor profile runs again under that profile.
pub(super) fn power_cut(node: &mut Node) -> Result<()> {
    let mut confined = container("c", SERVE);
    confined["securityContext"] = json!({ "appArmorProfile": { "type": "RuntimeDefault" } });
    node.start(&pod("confined", &[confined]))?;

    // A pod that has run for a while has its checkpoint on disk, and is not admitted again.
    node.guest.run("sync")?;
    node.guest.power_cycle()?;

    await_restart(node, "confined")?;
    let profile = node.kubectl("exec confined -- cat /proc/1/attr/current")?;
    ensure!(profile == DEFAULT_PROFILE, "the profile is {profile}");

    let settings = node.guest.run("cd /proc/sys; cat kernel/panic vm/overcommit_memory")?;
    ensure!(settings == "10\n1", "the service left the kernel settings at {settings:?}");

    eventually("the pod's network", || node.kubectl(&format!("exec confined -- {REACH_API}"))).map(drop)
}

/// Memory is reserved for the system, and a pod that takes all the rest is killed instead of Mesh.
pub(super) fn memory(node: &mut Node) -> Result<()> {
    let pids = node.guest.run(MESH_PIDS)?;
    let scores = node.guest.run(&format!("for pid in $({MESH_PIDS}); do cat /proc/$pid/oom_score_adj; done"))?;
    ensure!(scores == "-999\n-999", "the OOM scores are {scores:?}");

    let status = node.get("node vm1")?["status"].take();
    let bytes = |list: &str| Some(status[list]["memory"].as_str()?.strip_suffix("Ki")?.parse::<u64>().ok()? << 10);
    let (capacity, allocatable) = bytes("capacity").zip(bytes("allocatable")).context("the node has no memory")?;
    let limit = eventually("the pods' memory limit", || memory_limit(node))?;
    ensure!(allocatable < limit && limit <= capacity - (256 << 20), "{allocatable} < {limit} < {capacity}");

    let script = "fill='dd if=/dev/zero of=/dev/null bs=1200M'; $fill & $fill";
    let mut hog = pod("hog", &[container("c", script)]);
    hog["spec"]["restartPolicy"] = json!("Never");
    node.create(&hog)?;

    let ended = node.await_pod("hog", has_ended)?;
    let was_evicted = ended["status"]["reason"] == "Evicted";
    let was_killed = container_status(&ended)["state"]["terminated"]["reason"] == "OOMKilled";
    ensure!(was_evicted || was_killed, "{}", ended["status"]);

    ensure!(node.guest.run(MESH_PIDS)? == pids, "the node or its data plane was restarted");
    Ok(())
}

fn memory_limit(node: &Node) -> Result<u64> {
    let limit = node.guest.run("cat /sys/fs/cgroup/mesh/vm1/pods/memory.max")?;
    limit.parse().with_context(|| format!("the limit is {limit}"))
}

fn await_restart(node: &Node, name: &str) -> Result<()> {
    let has_restarted = |pod: &Value| is_running(pod) && container_status(pod)["restartCount"] != 0;
    let pod = node.await_pod(name, |pod| has_restarted(pod) || has_ended(pod))?;
    ensure!(has_restarted(&pod), "pod {name} has ended: {}", pod["status"]);
    Ok(())
}
