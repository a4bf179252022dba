//! Tests that actions outside the Kubernetes API appear in `mesh audit`, with their user and without secrets.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Launch, Node, eventually, step};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

const LOCAL: &str = "mesh:local:";

#[test]
fn administrative_actions_are_audited() {
    let mut cluster = Cluster::start(1).unwrap();
    let hardening = "create secret generic mesh-hardening -n kube-system --from-literal profile=cis";
    cluster.newest(0).becomes(hardening, &["created"], LIMIT).unwrap();

    step("credentials", || credentials(&cluster));
    step("members", || members(&mut cluster));
    step("commands that run without a node", || offline(&mut cluster));
}

/// Waits until the matching events contain all the parts, and returns them.
fn audited(cluster: &Cluster, node: &Node, filter: &str, parts: &[&str]) -> Result<String> {
    eventually(filter, LIMIT, || {
        let search = node.command(&format!("audit -o json {filter}"));
        search.env("KUBECONFIG", cluster.kubeconfig(node)).run()?.prints(parts)
    })
}

fn credentials(cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes[0];

    for (command, resource) in
        [("token create", "jointokens"), ("backup key", "recoverykeys"), ("ui", "dashboardtokens")]
    {
        let output = node.command(command).run()?.prints(&[])?;
        let secret = output.split(['.', ' ', '\n']).rfind(|part| part.len() > 20).context("no secret was printed")?;

        audited(cluster, node, resource, &[LOCAL])?;
        ensure!(!audited(cluster, node, "", &[])?.contains(secret), "the log has the output of `mesh {command}`");
    }

    node.command("kubeconfig --user ann --group system:masters").run()?.prints(&[])?;
    audited(cluster, node, "kubeconfigs/ann --verb create", &[LOCAL, "system:masters", "X509SHA256="])?;

    eventually("the feature level allows revocations", LIMIT, || node.command("revoke ann").run()?.prints(&[]))?;
    audited(cluster, node, "kubeconfigs/ann --verb revoke --code 200", &[LOCAL]).map(drop)
}

fn members(cluster: &mut Cluster) -> Result<()> {
    cluster.grow()?;
    cluster.settle()?;
    cluster.nodes[1].command("leave").run()?.prints(&[])?;
    cluster.nodes[1].wait_for_exit()?;

    let node = &cluster.nodes[0];
    audited(cluster, node, "members/n2 --verb join", &["mesh:token:", "sourceIPs"])?;
    audited(cluster, node, "members/n2 --verb leave", &["system:node:n2"])?;
    audited(cluster, node, "members/n2 --verb delete", &["system:node:n1"])?;

    let line = node.command("token create").run()?.prints(&["mesh join"])?;
    let id = line.rsplit('.').nth(1).context("no token")?;
    node.command(&format!("token revoke {id}")).run()?.prints(&[])?;
    Node::new(cluster.root(), "late")?.program(Launch::Join(line.trim()), "").run()?.fails_with(&["revoked"])?;
    audited(cluster, node, "members/late --code 403", &[id]).map(drop)
}

fn offline(cluster: &mut Cluster) -> Result<()> {
    let file = cluster.root().join("cluster.backup");
    cluster.nodes[0].command(&format!("backup -o {}", file.display())).run()?.prints(&[])?;
    audited(cluster, &cluster.nodes[0], "backups --verb export", &[LOCAL])?;

    cluster.nodes[0].stop()?;
    cluster.nodes[0].command("recover --yes-lose-data").run()?.prints(&[])?;
    cluster.restart(0)?;
    audited(cluster, &cluster.nodes[0], "clusters --verb recover", &[LOCAL])?;

    cluster.nodes[0].stop()?;
    std::fs::remove_file(cluster.nodes[0].dir.join("member.json"))?;
    cluster.nodes[0]
        .command(&format!("restore {} --name n1 --advertise 127.0.0.1", file.display()))
        .run()?
        .prints(&[])?;
    cluster.restart(0)?;
    audited(cluster, &cluster.nodes[0], "clusters --verb restore", &[LOCAL]).map(drop)
}
