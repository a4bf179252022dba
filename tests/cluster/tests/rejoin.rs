//! Tests that a machine with a wiped disk rejoins under its old name as a new member. The old member must be dead or
//! removed first. The new one takes over its vote, Node object and pods.

use std::path::Path;
use std::process::Child;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Program, Sandbox, becomes, eventually, mesh, named, step};
use serde_json::Value;

/// A pod on the machine that is wiped.
const POD: &str = r#"{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "fixed"}, "spec": {
    "nodeName": "node-3", "terminationGracePeriodSeconds": 1, "tolerations": [{"operator": "Exists"}],
    "containers": [{"name": "c", "image": "mesh.test/busybox:1", "command": ["sh", "-c", "httpd -f -p 8080 -h /tmp"]}]}}"#;

/// The machine that is wiped.
const WIPED: &str = "node-3";

/// The flags for a second node on the same machine.
const BESIDE: &str = "--no-pods --listen 0.0.0.0:17443 --api-listen 0.0.0.0:16443";

/// The node that the test queries.
const OBSERVER: &str = "node-1";

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn wiped_machine_replaces_its_dead_member() {
    let sandbox = Sandbox::start("rejoin", 3).unwrap();
    let kubectl = sandbox.newest(OBSERVER);
    let line = sandbox.on(OBSERVER, "token create").run().unwrap().prints(&["mesh join"]).unwrap();

    let before = id(&sandbox).unwrap();
    step("a pod runs on the machine", || {
        kubectl.prints("apply -f -", POD, &["pod/fixed created"])?;
        becomes("get pod fixed", &["Running"]).run(&kubectl, "")
    });
    step("the name of a live member cannot be taken", || {
        let elsewhere = sandbox.root().join("elsewhere");
        let join = |more: &str| join(&sandbox, &line, &elsewhere, &format!("{BESIDE} {more}")).run();
        join("")?.fails_with(&["node-3", "--replace"])?;
        join("--replace")?.fails_with(&["node node-3 is alive and is not replaced"])?;
        ensure!(id(&sandbox)? == before, "the member changed");
        Ok(())
    });
    let mut joined = None;
    step("the machine's disk is wiped, and it joins as a new member with the same name", || {
        sandbox.dev(&format!("kill {WIPED} --only mesh"))?;
        joined = Some(Running(start(&sandbox, &line, &sandbox.node_dir(WIPED).join("wiped"))?));
        eventually("a new id", LIMIT, || {
            ensure!(id(&sandbox)? != before, "the member still has the old ID");
            Ok(())
        })
    });
    step("there are three voters again", || {
        eventually("three voters", LIMIT, || {
            let voters = named(&cluster_status(&sandbox)?, "voter");
            ensure!(voters == sandbox.names(), "voters are {voters:?}");
            Ok(())
        })
    });
    step("the Node object belongs to the new member and is ready", || {
        let new = id(&sandbox)?;
        kubectl.until(&format!("get node {WIPED} -o json"), LIMIT, |output| {
            let node: Value = serde_json::from_str(&output.prints(&[])?)?;
            ensure!(
                node["metadata"]["annotations"]["mesh.dev/node-id"] == new.as_str(),
                "the Node belongs to another member"
            );
            kubectl.prints(&format!("get node {WIPED}"), "", &[" Ready"]).map(drop)
        })
    });
    step("the node's pod runs again", || becomes("get pod fixed", &["1/1", "Running"]).run(&kubectl, ""));
    drop(joined);
}

/// The process of the rejoined node. The sandbox stops the processes that it starts.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn cluster_status(sandbox: &Sandbox) -> Result<Value> {
    Ok(serde_json::from_str(&sandbox.on(OBSERVER, "status -o json").run()?.prints(&[])?)?)
}

/// Returns the ID of the member that has the name.
fn id(sandbox: &Sandbox) -> Result<String> {
    let status = cluster_status(sandbox)?;
    let members = status["members"].as_array().context("no list of members")?;
    let found = members.iter().find(|member| member["name"] == WIPED).context("no member has the name")?;
    Ok(found["id"].as_str().context("the member has an ID")?.to_owned())
}

/// Returns a `mesh join` command that runs in the machine's network namespace.
fn join(sandbox: &Sandbox, line: &str, data: &Path, more: &str) -> Program {
    let mesh = mesh().display();
    let data = data.display();
    let network = format!("--net=/run/netns/mesh-{}-{WIPED}", sandbox.name);
    let arguments = line.trim().trim_start_matches("mesh ");
    Program::new(Path::new("nsenter"), &format!("{network} {mesh} {arguments} --name {WIPED} --data-dir {data} {more}"))
}

fn start(sandbox: &Sandbox, line: &str, data: &Path) -> Result<Child> {
    let run = Path::new("/run/mesh-dev").join(&sandbox.name).join(WIPED);
    let more = format!(
        "--replace --advertise {} --state-dir {} --containerd-socket {}",
        sandbox.address(WIPED)?,
        run.join("mesh").display(),
        run.join("containerd.sock").display()
    );

    // By default, the node would use the host's /var/lib/kubelet and /var/log, and leave mounts there.
    let dir = sandbox.node_dir(WIPED);
    let program = join(sandbox, line, data, &more).env("MESH_DEVICE_PLUGINS", dir.join("kubelet/device-plugins"));
    program.env("MESH_POD_LOGS", dir.join("var-log")).spawn()
}
