//! Scenarios for the two ways to try several nodes on one machine: Docker Compose and `mesh dev`.
//!
//! The nodes' addresses are reachable only inside the machine, so kubectl runs there.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::image::Image;
use testkit::system;

use super::guest::{Guest, eventually};
use super::node::BUSYBOX;

const NODES: [&str; 3] = ["node-1", "node-2", "node-3"];

/// What the pod in `web.yaml` reads from its cgroup's `memory.max`.
const MEMORY_LIMIT: &str = "33554432";

const COMPOSE: &str = "cd /root/mesh && BASE=base BUILDER=base docker compose";

/// Installs the package, and copies the files that the scenarios need.
pub(super) fn prepare(guest: &Guest, root: &Path, package: &Path) -> Result<()> {
    fs::copy(package, guest.shared("mesh.deb")).with_context(|| format!("cannot read {}", package.display()))?;
    fs::write(guest.shared("web.yaml"), include_str!("web.yaml"))?;
    Image::busybox(BUSYBOX)?.write(&guest.shared("busybox.tar"))?;

    let mut tar = Command::new("tar");
    tar.arg("-cf").arg(guest.shared("compose.tar")).current_dir(root);
    system::run(tar.args(["docker-compose.yml", "Dockerfile", ".dockerignore", "packaging/docker"]))?;

    // Docker runs for `mesh dev` too, as on most developers' machines. Its firewall rules drop forwarded packets.
    guest.run("systemctl is-system-running --wait || true; dpkg -i /share/mesh.deb; systemctl start docker").map(drop)
}

pub(super) fn compose(guest: &mut Guest) -> Result<()> {
    guest.run(
        "install -D /usr/bin/mesh /root/mesh/target/image/mesh
        tar -C /root/mesh -xf /share/compose.tar
        docker import /opt/docker-base.tar base",
    )?;
    guest.run(&format!("{COMPOSE} build node-1"))?;
    guest
        .run(&format!("{COMPOSE} up --build --wait {0} || {{ {COMPOSE} logs --tail 20; false; }}", NODES.join(" ")))?;

    let mut addresses = Vec::new();
    for (node, host) in NODES.into_iter().zip(11..) {
        guest.run(&format!(
            "docker cp /share/busybox.tar mesh-{node}-1:/tmp/
            docker exec mesh-{node}-1 mesh image import /tmp/busybox.tar"
        ))?;
        addresses.push(format!("10.83.7.{host}"));
    }

    guest
        .run(&format!("{COMPOSE} exec -T node-1 mesh kubeconfig --server https://127.0.0.1:6443 > /root/kubeconfig"))?;
    survives_losing_a_node(guest, &addresses, "--compose mesh")?;

    guest.run("test ! -e /sys/fs/cgroup/mesh").context("the pods' cgroups are outside their nodes' containers")?;
    guest.run(&format!("{COMPOSE} down --volumes")).map(drop)
}

pub(super) fn mesh_dev(guest: &mut Guest) -> Result<()> {
    guest.run("mesh dev up; mesh dev kubeconfig > /root/kubeconfig")?;
    guest.run("mesh image load /share/busybox.tar --kubeconfig /root/kubeconfig")?;

    let addresses = guest.run("mesh dev status -o json | jq -r '.nodes[].address'")?;
    let addresses: Vec<String> = addresses.lines().map(str::to_owned).collect();
    survives_losing_a_node(guest, &addresses, "--name dev")?;

    guest.run("mesh dev down").map(drop)
}

/// Kills the node of a Deployment's only pod, and calls the replacement through its Service on every node.
fn survives_losing_a_node(guest: &Guest, addresses: &[String], chaos_target: &str) -> Result<()> {
    ensure!(addresses.len() == NODES.len(), "the nodes' addresses are {addresses:?}");
    guest.run("kubectl --kubeconfig /root/kubeconfig create --validate=false -f /share/web.yaml")?;

    let victim = serving_node(guest, &addresses[0])?;
    guest.run(&format!("mesh chaos kill {victim} {chaos_target}"))?;

    for (_, address) in NODES.iter().zip(addresses).filter(|(node, _)| **node != victim) {
        ensure!(serving_node(guest, address)? != victim, "the pod on {victim} outlived its node");
    }

    guest.run(&format!("mesh chaos heal {chaos_target}"))?;
    addresses.iter().try_for_each(|address| serving_node(guest, address).map(drop))
}

/// Waits until the Service responds at a node's address, and returns the node of the pod that responded.
fn serving_node(guest: &Guest, address: &str) -> Result<String> {
    let response = eventually("the Service", || guest.run(&format!("curl -fsS -m 3 http://{address}:30080/")));
    let response = response.with_context(|| {
        let events = guest.run(&format!("kubectl --kubeconfig /root/kubeconfig -s https://{address}:6443 get events"));
        events.unwrap_or_else(|error| format!("{error:#}"))
    })?;

    let (node, limit) = response.split_once(' ').with_context(|| format!("unexpected response {response:?}"))?;
    ensure!(limit == MEMORY_LIMIT, "the pod's memory limit is {limit}");
    Ok(node.to_owned())
}
