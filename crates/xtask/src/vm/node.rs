//! Installs Mesh in the machine and runs pods on it. kubectl runs on the host, where it is much faster.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use testkit::image::Image;

use super::guest::{ADDRESS, Guest, eventually};

/// A self-contained image.
pub(super) const BUSYBOX: &str = "example.local/busybox:1";

/// An image that has only links into `/usr`, which pods mount from the machine. Its stop signal is systemd's.
const DEBIAN: &str = "example.local/debian:1";

/// A script that runs until the container is stopped.
pub(super) const SERVE: &str = "trap 'exit 0' TERM 37; sleep infinity & wait";

/// Prints the process IDs of the node and its data plane.
pub(super) const MESH_PIDS: &str = "pgrep -f '^[^ ]*(mesh|exe) (up|dataplane)'";

/// The machine with a running node.
pub(super) struct Node {
    pub(super) guest: Guest,
    kubectl: PathBuf,
}

impl Node {
    /// Creates a cluster with `older`, or else with `package`, which is left in `/share/mesh.deb`.
    pub(super) fn install(guest: Guest, kubectl: PathBuf, package: &Path, older: Option<&Path>) -> Result<Self> {
        for (from, to) in [(package, "mesh.deb"), (older.unwrap_or(package), "first.deb")] {
            fs::copy(from, guest.shared(to)).with_context(|| format!("cannot read {}", from.display()))?;
        }

        Image::busybox(BUSYBOX)?.write(&guest.shared("busybox.tar"))?;

        let mut debian =
            Image::new(DEBIAN).file("etc/passwd", b"root:x:0:0::/:/bin/sh\n", 0o644)?.dir("tmp", 0o1777)?;
        for dir in ["bin", "sbin", "lib", "lib64"] {
            debian = debian.link(dir, &format!("usr/{dir}"))?;
        }
        debian.set("StopSignal", json!("SIGRTMIN+3")).write(&guest.shared("debian.tar"))?;

        guest.run(
            "systemctl is-system-running --wait || true
            mv /usr/bin/crun /root/crun # Most machines have only runc.
            dpkg -i /share/first.deb
            mesh up --service
            mesh image import /share/busybox.tar /share/debian.tar
            mesh kubeconfig > /share/kubeconfig",
        )?;

        let node = Self { guest, kubectl };
        eventually("the default ServiceAccount", || node.kubectl("get serviceaccount default"))?;
        Ok(node)
    }

    /// Runs kubectl with whitespace-separated arguments and returns its trimmed output.
    pub(super) fn kubectl(&self, arguments: &str) -> Result<String> {
        self.kubectl_with(arguments, "")
    }

    /// Runs a shell script in a pod's first container and returns its trimmed output.
    pub(super) fn exec(&self, pod: &str, script: &str) -> Result<String> {
        self.kubectl_with(&format!("exec -i {pod} -- sh -e"), script).with_context(|| format!("`{script}` failed"))
    }

    pub(super) fn kubectl_with(&self, arguments: &str, input: &str) -> Result<String> {
        let mut command = Command::new(&self.kubectl);
        command.env("KUBECONFIG", self.guest.shared("kubeconfig")).env("KUBECACHEDIR", self.guest.shared("cache"));
        command.arg(format!("--server=https://127.0.0.1:{}", self.guest.api_port));
        command.args(["--tls-server-name", ADDRESS, "--request-timeout=60s"]).args(arguments.split_whitespace());

        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        // The pipe closes at the end of this statement, so kubectl sees the end of its input.
        child.stdin.take().context("kubectl has no input")?.write_all(input.as_bytes())?;

        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "kubectl {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    pub(super) fn create(&self, object: &Value) -> Result<()> {
        self.kubectl_with("create --validate=false -f -", &object.to_string()).map(drop)
    }

    pub(super) fn get(&self, what: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.kubectl(&format!("get {what} -o json"))?)?)
    }

    /// Waits until a pod satisfies `holds`, and returns it.
    pub(super) fn await_pod(&self, name: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        eventually(&format!("pod {name}"), || {
            let pod = self.get(&format!("pod {name}"))?;
            ensure!(holds(&pod), "its status is {}", pod["status"]);
            Ok(pod)
        })
    }

    /// Creates a pod and waits until its first container runs.
    pub(super) fn start(&self, pod: &Value) -> Result<Value> {
        self.create(pod)?;
        self.await_pod(name(pod), is_running)
    }

    /// Runs a pod once, and returns each container's output if all succeed.
    pub(super) fn run(&self, mut pod: Value) -> Result<Vec<String>> {
        pod["spec"]["restartPolicy"] = json!("Never");
        self.create(&pod)?;
        let ended = self.await_pod(name(&pod), has_ended)?;

        let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
        let log_of = |container: &Value| {
            self.kubectl(&format!("logs {} -c {}", name(&pod), container["name"].as_str().unwrap_or_default()))
        };
        let logs: Result<Vec<String>> = containers.map(log_of).collect();

        ensure!(ended["status"]["phase"] == "Succeeded", "the pod failed: {logs:?} {}", ended["status"]);
        logs
    }

    /// Deletes all workloads and waits until their pods are gone.
    pub(super) fn delete_pods(&self) -> Result<()> {
        eventually("the deletion of all pods", || {
            self.kubectl("delete deployments,pods --all --wait=false")?;
            let left = self.kubectl("get pods -o name")?;
            ensure!(left.is_empty(), "{left}");
            Ok(())
        })
    }

    /// Returns the warning Events and the end of the node's log.
    pub(super) fn diagnostics(&self) -> String {
        let parts = [
            self.kubectl("get events --field-selector=type=Warning"),
            self.guest.run("journalctl -u mesh -n 15 -o cat"),
        ];
        parts.map(|part| part.unwrap_or_else(|error| format!("{error:#}"))).join("\n")
    }
}

/// Returns a container that runs a shell script with the machine's programs.
pub(super) fn container(name: &str, script: &str) -> Value {
    json!({
        "name": name, "image": DEBIAN, "command": ["sh", "-ec", script],
        "volumeMounts": [{ "name": "usr", "mountPath": "/usr", "readOnly": true }],
    })
}

/// Returns a pod for containers from [`container`].
pub(super) fn pod(name: &str, containers: &[Value]) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": { "containers": containers, "volumes": [{ "name": "usr", "hostPath": { "path": "/usr" } }] },
    })
}

/// Mounts a volume at `/data` in a pod's first container.
pub(super) fn with_volume(mut pod: Value, mut source: Value) -> Value {
    source["name"] = json!("data");
    let mount = json!({ "name": "data", "mountPath": "/data" });
    for (list, item) in [("/spec/volumes", source), ("/spec/containers/0/volumeMounts", mount)] {
        if let Some(list) = pod.pointer_mut(list).and_then(Value::as_array_mut) {
            list.push(item);
        }
    }
    pod
}

fn name(pod: &Value) -> &str {
    pod["metadata"]["name"].as_str().unwrap_or_default()
}

/// Returns the status of a pod's first container.
pub(super) fn container_status(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

pub(super) fn is_running(pod: &Value) -> bool {
    container_status(pod)["state"]["running"].is_object()
}

pub(super) fn has_ended(pod: &Value) -> bool {
    pod["status"]["phase"] == "Succeeded" || pod["status"]["phase"] == "Failed"
}
