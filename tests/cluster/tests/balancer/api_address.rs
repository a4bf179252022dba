//! Tests the API's stable address, and the names that `--tls-san` adds to its certificate.

use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Kubectl, Launch, Node, Sandbox, eventually, named, step};

use super::{READY_LIMIT, becomes, holder, ip};

/// A read that needs a quorum. Its timeout is short because requests are lost while the address moves.
const READ: &str = "get --raw /api/v1/namespaces/default --request-timeout=2s";

fn set_address(kubectl: &Kubectl, address: &str) -> Result<()> {
    let patch = format!(r#"patch -n kube-system configmap mesh-api -p '{{"data":{{"address":"{address}"}}}}'"#);
    kubectl.prints(&patch, "", &["patched"]).map(drop)
}

#[test]
fn kubeconfig_survives_the_node_that_holds_the_address() {
    let sandbox = Sandbox::start("api-address", 4).unwrap();
    let direct = sandbox.newest("node-1");
    let stable = sandbox.newest("stable");
    let node_ip = sandbox.address("node-1").unwrap();
    let address = format!("{}.240", node_ip.rsplit_once('.').unwrap().0);
    let holder = || holder(&sandbox, address.parse()?);

    step("an invalid address is rejected, and a node's own is reported", || {
        let create = "create -n kube-system configmap mesh-api";
        direct.fails_with(&format!("{create} --from-literal=address=a/b"), "", &["is not a DNS name"])?;
        direct.prints(create, "", &["created"])?;

        set_address(&direct, &node_ip)?;
        becomes(&direct, "get -n kube-system events", &["is a node's own address"])
    });

    step("`mesh check` tests the address", || {
        for (address, expected) in [
            (node_ip.as_str(), ":6443 is not assigned"),
            ("198.51.100.240", "198.51.100.240:6443 is not a host address"),
            ("localhost:1", "localhost:1 does not work"),
            (&address, ".240:6443 responds"),
        ] {
            set_address(&direct, address)?;
            eventually("the address is reported", READY_LIMIT, || {
                let output = sandbox.on("node-1", "check").run()?;
                ensure!(output.stdout.contains(expected), "{output}");
                Ok(())
            })?;
        }

        Ok(())
    });

    step("a new kubeconfig uses the stable address", || {
        set_address(&direct, &address)?;
        let kubeconfig = eventually("the address is assigned", READY_LIMIT, || {
            sandbox.on("node-1", "kubeconfig").run()?.prints(&[&address])
        })?;
        fs::write(sandbox.kubeconfig("stable"), kubeconfig)?;

        stable.prints("config view --minify", "", &[&format!("https://{address}:6443")])?;
        becomes(&stable, READ, &["Active"])
    });

    let exclusion = "node.kubernetes.io/exclude-from-external-load-balancers";
    let move_to = |node: &str| {
        direct.prints(&format!("label nodes --all --overwrite {exclusion}="), "", &[])?;
        direct.prints(&format!("label node {node} {exclusion}-"), "", &[])?;

        eventually("the node serves the address", READY_LIMIT, || {
            ip(&format!("neigh flush {address}"))?;
            stable.prints(READ, "", &["Active"])?;
            ensure!(holder()? == node, "another node announces the address");
            Ok(())
        })
    };

    step("a voter and a non-voter can each hold it", || {
        let voters = eventually("there are three voters", READY_LIMIT, || {
            let status = sandbox.on("node-1", "status -o json").run()?.prints(&[])?;
            let voters = named(&serde_json::from_str(&status)?, "voter");
            ensure!(voters.len() == 3, "{voters:?}");
            Ok(voters)
        })?;

        move_to(&voters[0])?;
        move_to(&sandbox.names().into_iter().find(|node| !voters.contains(node)).context("all nodes vote")?)?;
        direct.prints(&format!("label nodes --all {exclusion}-"), "", &[]).map(drop)
    });

    for role in ["holder", "leader"] {
        step(&format!("the kubeconfig works after the {role} dies"), || {
            ip(&format!("neigh flush {address}"))?;
            becomes(&stable, READ, &["Active"])?;
            let node = if role == "holder" { holder()? } else { sandbox.leader("node-1")? };

            sandbox.dev(&format!("kill {node}"))?;
            let killed = Instant::now();
            becomes(&stable, READ, &["Active"])?;
            println!("    the API responded {:.1?} after {node} died", killed.elapsed());

            let write = format!("label namespace default --overwrite survived={role} --request-timeout=5s");
            becomes(&stable, &write, &["labeled"])?;
            sandbox.dev(&format!("start {node}")).map(drop)
        });
    }

    step("a DNS name replaces the Service", || {
        set_address(&direct, "api.mesh.test")?;
        becomes(&direct, "get -n kube-system services,endpointslices", &["!mesh-api"])?;
        becomes(&direct, &format!("{READ} --tls-server-name api.mesh.test"), &["Active"])
    });
}

/// Joins a node that does not vote, with the name `<node>.mesh.test`.
fn join(cluster: &Cluster, name: &str, token_flags: &str) -> Result<Node> {
    let line = eventually("a token is issued", READY_LIMIT, || {
        cluster.nodes[0].command(&format!("token create {token_flags}")).run()?.prints(&["mesh join"])
    })?;

    let mut node = Node::new(cluster.root(), name)?;
    node.launch(Launch::Join(&line), &format!("--voter never --tls-san {name}.mesh.test"))?;
    node.wait_for_line("joined")?;
    Ok(node)
}

#[test]
fn every_voter_has_the_names_of_all_nodes_except_workers() {
    let mut cluster =
        Cluster::start_with(tempfile::tempdir().unwrap(), 1, "--tls-san First.mesh.test,fd00::9").unwrap();
    let kubectl = cluster.newest(0);
    let read_as = |name: &str| format!("{READ} --tls-server-name {name}");

    step("a non-voter adds a name, and leaves", || {
        let mut node = join(&cluster, "trusted", "")?;
        becomes(&kubectl, &read_as("trusted.mesh.test"), &["Active"])?;

        node.stop()?;
        eventually("it is removed", READY_LIMIT, || {
            cluster.nodes[0].command("remove trusted").run()?.prints(&[]).map(drop)
        })
    });

    step("later voters have all names", || {
        cluster.grow()?;
        cluster.grow()?;
        cluster.settle()?;
        cluster.write_kubeconfigs()?;

        for name in ["first.mesh.test", "fd00::9", "trusted.mesh.test"] {
            (0..3).try_for_each(|voter| becomes(&cluster.newest(voter), &read_as(name), &["Active"]))?;
        }
        Ok(())
    });

    step("a worker's name is rejected and reported", || {
        let _worker = join(&cluster, "worker", "--worker")?;
        eventually("the problem is listed", READY_LIMIT, || {
            cluster.nodes[0].command("status").run()?.prints(&["--tls-san worker.mesh.test was rejected"])
        })?;

        kubectl.fails_with(&read_as("worker.mesh.test"), "", &["not worker.mesh.test"]).map(drop)
    });
}
