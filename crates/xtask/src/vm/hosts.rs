//! Scenarios for hosts that differ from the stock machine: containerd 2, and kernels that lack what pods need.

use anyhow::{Result, ensure};
use serde_json::json;

use super::guest::eventually;
use super::host_services::REACH_API;
use super::node::{Node, SERVE, container, container_status, pod};

/// A pod survives the upgrade to containerd 2, and that release's soft limit of 1,024 open files reaches no new pod.
pub(super) fn containerd_2(node: &mut Node) -> Result<()> {
    let before = node.start(&pod("old", &[container("c", SERVE)]))?;

    node.guest.run("dpkg -i --force-confnew /opt/containerd-2.deb; systemctl restart containerd")?;
    eventually("the new version", || {
        let version = node.kubectl("get node vm1 -o jsonpath={.status.nodeInfo.containerRuntimeVersion}")?;
        ensure!(version.starts_with("containerd://2."), "it is {version}");
        Ok(())
    })?;
    let unit_limit = node.guest.run("systemctl show containerd --value -p LimitNOFILESoft")?;
    ensure!(unit_limit == "1024", "containerd's unit has a soft limit of {unit_limit}, so this test proves nothing");

    node.start(&pod("new", &[container("c", SERVE)]))?;
    let limits = node.exec("new", "prlimit --pid 1 --nofile --raw --noheadings -o SOFT; ulimit -Sn")?;
    ensure!(limits == "524288\n524288", "the container and an exec may open {limits:?} files");
    node.exec("new", REACH_API)?;

    let output = node.run(pod("logs", &[container("c", "echo hello")]))?;
    ensure!(output == ["hello"], "the log is {output:?}");

    node.exec("old", "true")?;
    let after = node.get("pod old")?;
    ensure!(container_status(&after)["containerID"] == container_status(&before)["containerID"], "a pod restarted");
    await_check(node, "^ok +runc")
}

/// The node is NotReady without the memory controller or a module of its rules, and runs pods without cpu and pids.
pub(super) fn missing_features(node: &mut Node) -> Result<()> {
    node.guest.reboot_with("cgroup_disable=memory")?;
    await_ready(node, "False", "cgroup_enable=memory")?;
    await_check(node, "^FAIL +control groups")?;

    node.guest.run("printf 'install %s /bin/false\n' nft_fib_inet veth > /etc/modprobe.d/missing.conf")?;
    node.guest.reboot_with("cgroup_disable=cpu,pids")?;
    await_ready(node, "False", "nft_fib_inet")?;
    await_ready(node, "False", "modprobe veth")?;

    node.guest.run("rm /etc/modprobe.d/missing.conf")?;
    await_ready(node, "True", "")?;
    await_check(node, "^warn +control groups.*cpu.*pids")?;

    let mut limited = container("c", "cat /sys/fs/cgroup/memory.max");
    limited["resources"] = json!({ "limits": { "cpu": "500m", "memory": "64Mi" } });
    let output = node.run(pod("limited", &[limited]))?;
    ensure!(output == ["67108864"], "the memory limit is {output:?}");
    Ok(())
}

/// Waits until the Ready condition has this status, and a message that contains this text.
pub(super) fn await_ready(node: &Node, status: &str, message: &str) -> Result<()> {
    eventually(&format!("Ready={status} with {message:?}"), || {
        let ready = node.kubectl(r#"get node vm1 -o jsonpath={.status.conditions[?(@.type=="Ready")]}"#)?;
        ensure!(ready.contains(&format!(r#""status":"{status}""#)) && ready.contains(message), "it is {ready}");
        Ok(())
    })
}

/// Waits until a line of `mesh check` matches an extended regular expression.
pub(super) fn await_check(node: &Node, pattern: &str) -> Result<()> {
    let script = format!("mesh check | tee /run/check.out; grep -E '{pattern}' /run/check.out");
    eventually("`mesh check`", || node.guest.run(&script)).map(drop)
}
