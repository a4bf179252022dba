//! Scenarios about what a container gets from the host's kernel, systemd and containerd.

use anyhow::{Result, ensure};
use serde_json::json;

use super::guest::eventually;
use super::node::{BUSYBOX, Node, SERVE, container, container_status, has_ended, pod, with_volume};

/// What a container with the default AppArmor profile reads from `/proc/self/attr/current`.
pub(super) const DEFAULT_PROFILE: &str = "cri-containerd.apparmor.d (enforce)";

/// Containers get the default profile unless they are privileged or an annotation names another.
pub(super) fn apparmor(node: &mut Node) -> Result<()> {
    node.guest.run("echo 'profile own flags=(attach_disconnected) { file, signal, }' | apparmor_parser -r")?;

    let mut containers =
        ["plain", "privileged", "annotated"].map(|name| container(name, "cat /proc/self/attr/current"));
    containers[1]["securityContext"] = json!({ "privileged": true, "appArmorProfile": { "type": "RuntimeDefault" } });
    let mut pod = pod("apparmor", &containers);
    pod["metadata"]["annotations"] =
        json!({ "container.apparmor.security.beta.kubernetes.io/annotated": "localhost/own" });

    let outputs = node.run(pod)?;
    // Debian runs runc under a profile that only has a name, and a container without a profile inherits it.
    ensure!(
        outputs[0] == DEFAULT_PROFILE && outputs[1].contains("unconfined") && outputs[2] == "own (enforce)",
        "{outputs:?}"
    );

    Ok(())
}

/// A container that meets the restricted Pod Security Standard can use file capabilities and ptrace, and sees no
/// interrupt counts.
pub(super) fn oci_spec(node: &mut Node) -> Result<()> {
    node.guest.run("install -D /usr/bin/grep /opt/caps/grep; setcap cap_net_bind_service+p /opt/caps/grep")?;

    let script = "strace -qqe trace=none echo traced; wc -c < /proc/interrupts";
    let mut containers = [container("capable", ""), container("shell", script)];
    // A shell in between would lose the capability.
    containers[0]["command"] = json!(["/data/grep", "CapPrm", "/proc/self/status"]);

    for container in &mut containers {
        container["securityContext"] = json!({
            "runAsUser": 1000, "allowPrivilegeEscalation": false, "seccompProfile": { "type": "RuntimeDefault" },
            "capabilities": { "drop": ["ALL"], "add": ["NET_BIND_SERVICE"] },
        });
    }

    let outputs =
        node.run(with_volume(pod("hardened", &containers), json!({ "hostPath": { "path": "/opt/caps" } })))?;
    ensure!(outputs == ["CapPrm:\t0000000000000400", "traced\n0"], "{outputs:?}");
    Ok(())
}

/// The unit's umask affects neither user namespaces nor log collectors, and the data directory stays private.
pub(super) fn umask(node: &mut Node) -> Result<()> {
    let script = "cat /etc/hosts /var/run/secrets/kubernetes.io/serviceaccount/token > /data/x; cat /proc/self/uid_map";
    let mut reader = container("c", script);
    reader["image"] = json!(BUSYBOX);
    reader["volumeMounts"] = json!([]);

    let mut pod = with_volume(pod("users", &[reader]), json!({ "emptyDir": {} }));
    pod["spec"]["hostUsers"] = json!(false);
    pod["spec"]["securityContext"] = json!({ "runAsUser": 1000 });

    let outputs = node.run(pod)?;
    ensure!(outputs[0].ends_with(" 65536"), "the ID map is {outputs:?}");

    let modes = node
        .guest
        .run("cd /var/log; stat -c %a containers pods pods/*_users_* pods/*_users_*/c{,/0.log} ../lib/mesh | xargs")?;
    ensure!(modes == "755 755 755 755 640 700", "the modes are {modes}");

    Ok(())
}

/// A pod without a RuntimeClass runs with containerd's `default_runtime_name`.
pub(super) fn default_runtime(node: &mut Node) -> Result<()> {
    node.guest.run(
        r#"printf '#!/bin/sh\ntouch /run/gpu-used\nexec runc "$@"\n' > /usr/local/bin/gpu
        chmod +x /usr/local/bin/gpu
        cp /etc/containerd/config.toml /root/config.toml
        printf '%s\n' 'version = 2' '[plugins."io.containerd.grpc.v1.cri".containerd]' 'default_runtime_name = "gpu"' \
            'runtimes.gpu.options.BinaryName = "/usr/local/bin/gpu"' > /etc/containerd/config.toml"#,
    )?;

    let ran = node.run(pod("gpu", &[container("c", "true")]));
    node.guest.run("mv /root/config.toml /etc/containerd/config.toml; rm /run/gpu-used")?;
    ran.map(drop)
}

/// systemd boots in a privileged pod, and shuts down cleanly on the image's stop signal, `SIGRTMIN+3`.
pub(super) fn systemd_in_pod(node: &mut Node) -> Result<()> {
    let script = r"mkdir -p /etc/systemd/system
        printf '%s\n' [Unit] DefaultDependencies=no Conflicts=shutdown.target Before=shutdown.target \
            RequiresMountsFor=/data [Service] Type=oneshot RemainAfterExit=yes \
            'ExecStart=touch /data/started' 'ExecStop=touch /data/stopped' \
            > /etc/systemd/system/probe.service
        container=mesh exec /usr/lib/systemd/systemd --unit=probe.service";

    let mut init = container("c", script);
    init["securityContext"] = json!({ "privileged": true });
    let volume = json!({ "hostPath": { "path": "/opt/systemd", "type": "DirectoryOrCreate" } });
    let mut pod = with_volume(pod("systemd", &[init]), volume);
    pod["spec"]["restartPolicy"] = json!("Never");

    node.start(&pod)?;

    eventually("the unit in the pod", || node.guest.run("ls /opt/systemd/started"))?;

    // Unlike a deletion, a deadline leaves the final status to read.
    node.kubectl(r#"patch pod systemd -p {"spec":{"activeDeadlineSeconds":1}}"#)?;

    let ended = node.await_pod("systemd", has_ended)?;
    let state = &container_status(&ended)["state"];
    // The kernel reports a halt in a PID namespace as SIGINT. A kill after the grace period would be 137.
    ensure!(state["terminated"]["exitCode"] == 130, "{state}");
    node.guest.run("ls /opt/systemd/stopped").map(drop)
}

/// A pod's containers share a shim, which keeps working after the first container is OOM-killed. Logs are written while
/// the unit is stopped.
pub(super) fn sidecar(node: &mut Node) -> Result<()> {
    let hungry = "until [ -e /tmp/go ]; do sleep 1; done; exec tail /dev/zero";
    let chatty = format!("trap 'seq 50000; sleep infinity & wait' USR1; set +e; {SERVE}");
    let mut containers = [container("hungry", hungry), container("chatty", &chatty)];

    for container in &mut containers {
        container["resources"] = json!({ "limits": { "memory": "32Mi" } });
    }

    node.start(&pod("sidecar", &containers))?;
    eventually("the second container", || node.kubectl("exec sidecar -c chatty -- true"))?;
    // The container may die before the command's exit is reported.
    let _ = node.kubectl("exec sidecar -c hungry -- touch /tmp/go");

    node.await_pod("sidecar", |pod| {
        let mut statuses = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
        statuses.any(|status| status["lastState"]["terminated"]["reason"] == "OOMKilled" && status["ready"] == true)
    })?;

    let shims = node.guest.run("pgrep -c containerd-shim")?;
    ensure!(shims == "1", "there are {shims} shims");

    let resize =
        json!({ "spec": { "containers": [{ "name": "chatty", "resources": { "limits": { "memory": "64Mi" } } }] } });
    node.kubectl(&format!("patch pod sidecar --subresource=resize -p {resize}"))?;
    eventually("the new limit", || node.kubectl("exec sidecar -c chatty -- grep 67108864 /sys/fs/cgroup/memory.max"))?;

    node.guest.run("systemctl stop mesh; pkill -USR1 -f '^sh -ec trap .seq'")?;
    let logged =
        eventually("the last line", || node.guest.run("grep ' F 50000$' /var/log/pods/*_sidecar_*/chatty/0.log"));
    node.guest.run("systemctl start mesh")?;
    logged.map(drop)
}

/// crun becomes the default unless it has an AppArmor profile, and its containers get the same as runc's.
pub(super) fn crun(node: &mut Node) -> Result<()> {
    node.guest.run("rm -rf /opt/systemd /var/log/pods/*_{users,sidecar}_*; cp /root/crun /usr/bin/crun")?;

    let checks: [fn(&mut Node) -> Result<()>; 6] = [switch_to_crun, apparmor, oci_spec, umask, systemd_in_pod, sidecar];
    let checked = checks.iter().try_for_each(|check| check(node).and(node.delete_pods()));

    node.guest.run("rm /usr/bin/crun; mv /root/crun.profile /etc/apparmor.d/crun")?;
    checked
}

/// The profile stays loaded, so that later checks also cover an operator who selects crun despite it.
fn switch_to_crun(node: &mut Node) -> Result<()> {
    let runtimes = |name: &str| {
        node.start(&pod(name, &[container("c", SERVE)]))?;
        // This file is empty for runc.
        node.guest.run("cat /run/containerd/io.containerd.runtime.v2.task/*/*/runtime")
    };

    let before = runtimes("before");
    node.guest.run("mv /etc/apparmor.d/crun /root/crun.profile; touch /usr/bin")?;
    let outputs = [before?, runtimes("after")?];

    ensure!(outputs == ["", "crun"], "{outputs:?}");
    Ok(())
}
