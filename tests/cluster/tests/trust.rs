//! Tests admission to the cluster and credentials: worker tokens, restricted kubeconfigs, certificate revocation and CA
//! rotation.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Kubectl, Launch, Node, clients, eventually, step};

/// How long a change may take to propagate on a busy machine.
const PROPAGATION_LIMIT: Duration = Duration::from_secs(60);

#[test]
fn cluster_controls_roles_and_credentials() {
    let mut cluster = Cluster::start(3).unwrap();

    step("a worker token admits a member that never votes, whatever its preference", || worker(&mut cluster));
    step("a restricted kubeconfig sets the user and groups, and grants nothing", || restricted_kubeconfig(&cluster));
    step("revoked certificates are rejected, and the user's others keep working", || revoked(&cluster));
    step("new CAs are trusted alongside the old while a voter is down", || begin_rotation(&mut cluster));
    step("the old CAs are removed", || finish_rotation(&cluster));
    step("the voter that was down uses the new CAs", || back(&mut cluster));
    step("a node joins with the new CA, and all nodes restart with it", || joined(&mut cluster));
}

#[test]
fn rotation_remembers_old_credentials_through_a_restart() {
    let mut cluster = Cluster::start(1).unwrap();

    step("a user connects with an old kubeconfig", || {
        let ann = user(&cluster, "ann", "--user ann")?;
        let voter = &cluster.nodes[0];
        eventually("the feature level", PROPAGATION_LIMIT, || voter.command("rotate begin").run()?.prints(&[]))?;

        eventually("the user is listed", PROPAGATION_LIMIT, || {
            ann.prints("auth whoami", "", &["ann"])?;
            voter.command("rotate status").run()?.prints(&[": ann"])
        })?;
        eventually("the voter has stored that", PROPAGATION_LIMIT, || {
            ensure!(voter.log().contains("recorded the users"), "it has not logged it");
            Ok(())
        })
    });
    step("the user still blocks the rotation after the voter has crashed", || {
        cluster.nodes[0].kill9()?;
        cluster.restart(0)?;
        cluster.nodes[0].command("rotate finish").run()?.fails_with(&[": ann"])
    });
}

fn worker(cluster: &mut Cluster) -> Result<()> {
    let first = &cluster.nodes[0];
    eventually("the feature level", PROPAGATION_LIMIT, || {
        first.command("token create --worker --ttl 1h").run()?.prints(&["mesh join"])
    })?;
    let line = first.command("token create --worker").run()?.prints(&["mesh join"])?;
    first.command("token list").run()?.prints(&["ADMITS", "workers", "voters"])?;
    let file = cluster.root().join("token");
    std::fs::write(&file, &line)?;
    let address = line.split_whitespace().nth(2).context("no address")?;
    let line = format!("mesh join {address} --token-file {}", file.display());
    let mut node = Node::new(cluster.root(), "worker")?;
    node.launch(Launch::Join(&line), "--voter prefer")?;
    node.wait_for_line("joined")?;
    node.ready()?;
    // With a regular token it would replace a voter, because it prefers to vote.
    cluster.settle()?;
    ensure!(role(&cluster.nodes[0], "worker")? == "worker", "the node has another role");
    ensure!(!node.dir.join("cluster.key").exists(), "the worker has the cluster key");
    node.command("token list").run()?.fails_with(&["joined with a worker token"])?;
    let replacing = Node::new(&cluster.root().join("elsewhere"), "n1")?;
    replacing.program(Launch::Join(&line), "--replace").run()?.fails_with(&["n1", "--worker"])?;
    node.stop()?;
    eventually("the stopped worker can be removed", PROPAGATION_LIMIT, || {
        cluster.nodes[0].command("remove worker").run()?.prints(&["worker"]).map(drop)
    })
}

fn role(node: &Node, name: &str) -> Result<String> {
    let status = node.status()?;
    let members = status["members"].as_array().context("no members")?;
    let member = members.iter().find(|member| member["name"] == name).context("no such member")?;
    Ok(member["role"].as_str().unwrap_or_default().to_owned())
}

/// Returns a kubectl that uses the output of `mesh kubeconfig ARGUMENTS`, saved as `NAME.kubeconfig`.
fn user(cluster: &Cluster, name: &str, arguments: &str) -> Result<Kubectl> {
    let path = file(cluster, name);
    std::fs::write(
        &path,
        cluster.nodes[0].command(&format!("kubeconfig {arguments}")).run()?.prints(&["kind: Config"])?,
    )?;
    Ok(saved_user(cluster, name))
}

fn saved_user(cluster: &Cluster, name: &str) -> Kubectl {
    Kubectl::new(&clients()[clients().len() - 1], cluster.root(), file(cluster, name))
}

fn file(cluster: &Cluster, name: &str) -> PathBuf {
    cluster.root().join(format!("{name}.kubeconfig"))
}

fn restricted_kubeconfig(cluster: &Cluster) -> Result<()> {
    let ann = user(cluster, "ann", "--user ann --group dev --group ops --ttl 1h")?;
    ann.prints("auth whoami", "", &["ann", "dev ops system:authenticated"])?;
    ann.fails_with("get secrets", "", &["Forbidden", "\"ann\""])?;
    let admin = cluster.newest(0);
    admin.prints("create rolebinding dev -n default --clusterrole=view --group=dev", "", &["created"])?;
    ann.becomes("get configmaps -n default", &["kube-root-ca.crt"], PROPAGATION_LIMIT).map(drop)
}

fn revoked(cluster: &Cluster) -> Result<()> {
    let ann = saved_user(cluster, "ann");
    let again = user(cluster, "again", "--user ann --group dev")?;
    let refused = |kubectl: &Kubectl| {
        eventually("the certificate is rejected", PROPAGATION_LIMIT, || {
            kubectl.fails_with("get configmaps -n default", "", &["You must be logged in"]).map(drop)
        })
    };
    let first = &cluster.nodes[0];
    first
        .command(&format!("revoke --file {}", file(cluster, "ann").display()))
        .run()?
        .prints(&["of ann is revoked"])?;
    refused(&ann)?;
    again.prints("get configmaps -n default", "", &["kube-root-ca.crt"])?;
    first.command("revoke anne --issued").run()?.fails_with(&["no known credential was revoked"])?;
    first.command("revoke ann").run()?.prints(&["ann", "revoked"])?;
    refused(&again)?;
    user(cluster, "ann", "--user ann --group dev")?.prints("get configmaps -n default", "", &["kube-root-ca.crt"])?;
    Ok(())
}

fn begin_rotation(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    cluster.nodes[if leader == 1 { 2 } else { 1 }].stop()?;
    let first = &cluster.nodes[0];
    first.command("rotate status").run()?.prints(&["no rotation is in progress"])?;
    first.command("rotate finish").run()?.fails_with(&["mesh rotate begin"])?;
    first.command("rotate begin").run()?.prints(&["trusted alongside the old"])?;
    first.command("rotate begin").run()?.fails_with(&["already"])?;
    cluster.newest(0).until("get configmap kube-root-ca.crt -n default -o yaml", PROPAGATION_LIMIT, |output| {
        let bundle = output.prints(&[])?;
        ensure!(bundle.matches("BEGIN CERTIFICATE").count() == 2, "{bundle}");
        Ok(())
    })?;
    user(cluster, "new", "")?.prints("get namespaces", "", &["default"])?;
    saved_user(cluster, "ann").prints("get configmaps -n default", "", &["kube-root-ca.crt"])?;
    first.command("rotate finish").run()?.fails_with(&["still needed", "join tokens pin", "ann", "--force"])?;
    first.command("rotate status").run()?.prints(&["voters do not respond"])?;
    first.command("rotate status").run()?.prints(&["still propagating"]).map(drop)
}

fn finish_rotation(cluster: &Cluster) -> Result<()> {
    let first = &cluster.nodes[0];
    eventually("a majority of voters has the next cluster key", PROPAGATION_LIMIT, || {
        first.command("rotate finish --force").run()?.prints(&["removed"])
    })?;
    let new = saved_user(cluster, "new");
    new.becomes("get namespaces", &["default"], PROPAGATION_LIMIT)?;
    eventually("the old CA is rejected", PROPAGATION_LIMIT, || {
        cluster.newest(0).fails_with("get namespaces", "", &["certificate"]).map(drop)
    })?;
    first.command("token list").run()?.prints(&["!voters"]).map(drop)
}

fn back(cluster: &mut Cluster) -> Result<()> {
    let down = cluster.nodes.iter().position(|node| !node.is_running()).context("all nodes are running")?;
    cluster.restart(down)?;
    let node = &cluster.nodes[down];
    let config =
        node.command(&format!("kubeconfig --server https://{}", node.ports.api)).run()?.prints(&["kind: Config"])?;
    std::fs::write(file(cluster, "back"), config)?;
    let back = saved_user(cluster, "back");
    back.becomes("get namespaces", &["default"], PROPAGATION_LIMIT).map(drop)
}

fn joined(cluster: &mut Cluster) -> Result<()> {
    for node in 0..3 {
        let made = eventually("the node has a new certificate", PROPAGATION_LIMIT, || {
            cluster.nodes[node].command("token create --once").run()?.prints(&["mesh join"])
        })?;
        cluster.join_command = made.trim().to_owned();
    }
    cluster.grow()?;
    eventually("all members are reachable", PROPAGATION_LIMIT, || {
        cluster.nodes[3].command("status").run()?.prints(&["4 of 4 members reachable"])
    })?;
    for node in 0..3 {
        cluster.nodes[node].stop()?;
        cluster.restart(node)?;
    }
    cluster.newest(0).prints("get namespaces", "", &["default"]).map(drop)
}
