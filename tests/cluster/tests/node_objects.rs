//! Tests that a member and its Node object stay consistent: registration, health, deletion and a new join.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Cluster, Launch, Node, Sandbox, eventually, mesh, step};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

const SETTINGS: &str = "labels: {disk: ssd}\ntaints: dedicated=db:PreferNoSchedule\n";

/// Prints the labels, the taints and the cordon of node-2.
const GET_SETTINGS: &str = "get node node-2 -o jsonpath={.metadata.labels}{.spec.taints}{.spec.unschedulable}";

const DENY_NEW_NODES: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: no-nodes }
spec:
  matchConstraints:
    resourceRules: [{ apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [nodes] }]
  validations: [{ expression: "false", message: closed today }]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: no-nodes }
spec: { policyName: no-nodes, validationActions: [Deny] }
"#;

#[test]
fn deleted_node_stays_out_of_service_until_its_member_is_removed() {
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, SETTINGS).unwrap();
    let flags = format!("--nodes 2 --config {}", config.path().display());
    let sandbox = Sandbox::start_as(mesh(), "node-objects", &flags).unwrap();
    let kubectl = sandbox.newest("node-1");

    let delete = || -> Result<()> {
        let output = kubectl.run("delete node node-2 --wait=false", "")?;
        ensure!(["`mesh leave`", "`mesh remove node-2`"].iter().all(|part| output.stderr.contains(part)), "{output}");
        output.prints(&["deleted"]).map(drop)
    };
    let status_becomes = |node: &str, parts: &[&str]| {
        eventually("the status", LIMIT, || sandbox.on(node, "status").run()?.prints(parts).map(drop))
    };

    step("the Node has the configured label and taint", || kubectl.prints(GET_SETTINGS, "", &["ssd", "dedicated"]));

    step("the Node of a running machine returns cordoned", || {
        kubectl.prints("taint node node-2 retired:NoSchedule", "", &[])?;
        delete()?;
        kubectl.becomes(GET_SETTINGS, &["retired", "]true"], LIMIT)?;
        kubectl.becomes("get events", &["NodeStillMember"], LIMIT)?;
        status_becomes("node-2", &["Health   healthy"])
    });

    step("a member without a Node is not healthy", || {
        kubectl.prints("apply -f -", DENY_NEW_NODES, &[])?;
        eventually("the policy applies", LIMIT, || {
            let node = r#"{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "probe"}}"#;
            kubectl.fails_with("create --dry-run=server -f -", node, &["closed today"])
        })?;

        delete()?;
        status_becomes("node-2", &["!Health   healthy", "closed today"])?;
        status_becomes("node-1", &["the Node is not Ready", "closed today"])?;

        kubectl.prints("delete -f -", DENY_NEW_NODES, &[])?;
        status_becomes("node-1", &["Health   healthy"])
    });

    step("a new machine inherits nothing from a dead one with its name", || {
        sandbox.dev("kill node-2")?;
        delete()?;
        sandbox.on("node-1", "remove node-2").limit(LIMIT).run()?.prints(&["is removed"])?;

        std::fs::remove_dir_all(sandbox.data_dir("node-2"))?;
        sandbox.dev(&format!("up {flags}"))?;
        kubectl.becomes(GET_SETTINGS, &["dedicated", "!retired", "!]true"], LIMIT).map(drop)
    });
}

#[test]
fn only_a_member_starts_with_an_invalid_label() {
    let mut cluster = Cluster::start(1).unwrap();
    let config = cluster.root().join("config.yaml");
    std::fs::write(&config, "labels:\n  room: living room\n").unwrap();
    let flags = format!("--config {}", config.display());

    step("a join fails before the cluster admits the node", || {
        let node = Node::new(cluster.root(), "n2")?;
        let join = node.program(Launch::Join(&cluster.join_command), &flags);
        join.run()?.fails_with(&["config.yaml, line 2", "room=living room"])?;

        ensure!(!node.dir.exists(), "the data directory was created");
        cluster.nodes[0].command("status").run()?.prints(&["1 of 1 members"]).map(drop)
    });

    step("a member restarts with a warning", || {
        let member = &mut cluster.nodes[0];
        member.stop()?;
        member.launch(Launch::Up, &flags)?;
        member.ready()?;

        let log = std::fs::read_to_string(cluster.root().join("n1.log"))?;
        ensure!(log.contains("warning: configuration file") && log.contains("room=living room"), "{log}");
        Ok(())
    });
}

#[test]
fn machine_can_join_as_soon_as_leave_returns() {
    let cluster = Cluster::start(1).unwrap();
    let join = Launch::Join(&cluster.join_command);

    // From another PID namespace, as on the host of a container, the command cannot watch the node's process.
    for wrapper in ["", "--pid --fork"] {
        step(&format!("leave and join under `unshare {wrapper}`"), || {
            let mut node = Node::new(cluster.root(), "n2")?;
            node.start(join)?;
            node.ready()?;

            let leave = cluster::Program::new("unshare".as_ref(), wrapper).arg(mesh()).arg("leave");
            leave.arg("--data-dir").arg(&node.dir).run()?.prints(&["has left"])?;

            let mut renamed = Node::new(cluster.root(), "renamed")?;
            renamed.dir.clone_from(&node.dir);
            renamed.ports = node.ports;
            let line = renamed.start(join)?;
            ensure!(line.contains("joined"), "{line}");

            renamed.ready()?;
            renamed.command("leave").run()?.prints(&["has left"]).map(drop)
        });
    }
}
