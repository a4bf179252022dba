//! Runs pods on a machine that enforces Debian's SELinux policy.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::guest::eventually;
use super::hosts::{await_check, await_ready};
use super::node::{BUSYBOX, Node, container_status, is_running};

/// The kernel arguments that replace AppArmor with SELinux. Debian's policy denies parts of the machine's own boot, so
/// the scenario turns enforcement on.
pub(super) const KERNEL_ARGUMENTS: &str = "security=selinux enforcing=0";

const PRINT_LABEL: &str = r"tr -d '\0' < /proc/self/attr/current; echo";

/// Pods are confined, can use their own volumes and the network, and cannot use the files of the host or of other pods.
pub(super) fn enforcing(node: &mut Node) -> Result<()> {
    node.guest.run("setsebool container_mounton_non_security on; setenforce 1")?;
    ensure!(node.guest.run("cat /sys/fs/selinux/enforce")? == "1", "SELinux is not enforcing");

    let result = missing_rules(node).and_then(|()| confinement(node));
    result.with_context(|| node.guest.run("dmesg | grep 'avc: ' | tail -n 20").unwrap_or_default())
}

/// Without the manual's rules no container starts, so the node must not be Ready.
fn missing_rules(node: &Node) -> Result<()> {
    node.guest.run("setsebool mesh_rules off")?;
    await_check(node, "selinux.md")?;
    await_ready(node, "False", "selinux.md")?;

    node.guest.run("setsebool mesh_rules on")?;
    await_ready(node, "True", "")
}

fn confinement(node: &Node) -> Result<()> {
    await_check(node, "^ok +runc")?;
    node.kubectl_with("create --validate=false -f -", include_str!("selinux.yaml"))?;
    let pod = node.await_pod("confined", |pod| container_status(pod)["ready"] == true)?;

    let label = node.exec("confined", PRINT_LABEL)?;
    let (_, level) = label.split_once(":container_t:").with_context(|| format!("the pod runs as {label}"))?;
    uses_its_own_resources(node)?;

    let uid = pod["metadata"]["uid"].as_str().context("the pod has no UID")?;
    let volume = format!("/var/lib/kubelet/pods/{uid}/volumes/kubernetes.io~empty-dir/disk");
    for (name, security, expected_type, expected_read) in [
        ("other", json!({}), ":container_t:", "denied"),
        ("same-level", json!({ "seLinuxOptions": { "level": level } }), ":container_t:", "written"),
        ("spc", json!({ "seLinuxOptions": { "type": "spc_t" } }), ":spc_t:", "written"),
        ("privileged", json!({ "privileged": true }), ":spc_t:", "written"),
    ] {
        let output = node.run(reader_pod(name, &security, &volume))?.concat();
        ensure!(output.contains(expected_type) && output.contains(expected_read), "pod {name} printed {output:?}");
    }

    node.guest.run("systemctl restart mesh; pkill -KILL -x httpd")?;
    node.await_pod("confined", |pod| is_running(pod) && container_status(pod)["restartCount"] != 0)?;
    node.exec("confined", "cat /disk/file /claim/file /settings/key").map(drop)
}

fn uses_its_own_resources(node: &Node) -> Result<()> {
    ensure!(node.kubectl("logs confined")? == "started", "the log is incomplete");
    node.exec(
        "confined",
        "echo written | tee /file /disk/file /memory/file /claim/file /dev/shm/file /dev/termination-log
        cat /settings/key /etc/resolv.conf /etc/hosts /var/run/secrets/kubernetes.io/serviceaccount/token
        nslookup kubernetes.default.svc.cluster.local.
        nc $KUBERNETES_SERVICE_HOST 443 < /dev/null",
    )?;
    node.exec("confined", "touch /host/file 2>&1 | grep denied").context("a hostPath volume is writable")?;

    node.kubectl(r#"patch configmap settings -p {"data":{"key":"second"}}"#)?;
    eventually("the ConfigMap's update", || node.exec("confined", "grep second /settings/key")).map(drop)
}

/// Returns a pod that prints its label and tries to read a file in a directory of the host.
fn reader_pod(name: &str, security: &Value, dir: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": {
            "containers": [{
                "name": "c", "image": BUSYBOX, "securityContext": security,
                "command": ["sh", "-c", format!("{PRINT_LABEL}; cat /data/file || true")],
                "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            }],
            "volumes": [{ "name": "data", "hostPath": { "path": dir } }],
        },
    })
}
