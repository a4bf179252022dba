//! Tests that addresses and pods leave a node that is alive but broken (ADR 170). `mesh chaos run` has the other faults,
//! and checks the times.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Kubectl, Program, Sandbox, eventually, step};

use super::{READY_LIMIT, START, becomes, call, holder, ip, wait_for_holder};

/// How long an ejection, an eviction or a return may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

const TAINT: &str = "mesh.dev/unfit";

/// So many requests in a row show that none of three replicas fails.
const REQUESTS: usize = 30;

/// Runs a server on each node, and gives its Service this address.
fn serve_at(kubectl: &Kubectl, address: IpAddr) -> Result<()> {
    START.iter().try_for_each(|row| row.run(kubectl, "a"))?;
    kubectl.prints("delete -n a service second", "", &["deleted"])?;

    let create = format!("create configmap -n kube-system mesh-load-balancer --from-literal=pools={address}");
    kubectl.prints(&create, "", &["created"])?;
    becomes(kubectl, "get -n a service first", &[&address.to_string()])
}

fn in_node(sandbox: &Sandbox, node: &str, line: &str) -> Result<String> {
    let arguments = format!("netns exec {} sh -ec", sandbox.namespace(node));
    Program::new(Path::new("ip"), &arguments).arg(line).run()?.prints(&[])
}

/// Waits until exactly these nodes have the taint.
fn wait_for_ejected(kubectl: &Kubectl, expected: &[&str]) -> Result<()> {
    let columns = "get nodes --no-headers -o custom-columns=NAME:.metadata.name,TAINTS:.spec.taints[*].key";

    kubectl.until(columns, LIMIT, |output| {
        let listing = output.prints(&[])?;
        let tainted = listing.lines().filter(|line| line.contains(TAINT));
        let names: Vec<&str> = tainted.filter_map(|line| line.split(' ').next()).collect();

        ensure!(names == expected, "{listing}");
        Ok(())
    })
}

#[test]
fn clients_avoid_a_node_that_forwards_nothing() {
    let sandbox = Sandbox::start("sick-node", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let subnet = sandbox.address("node-1").unwrap().rsplit_once('.').unwrap().0.to_owned();
    let address: IpAddr = format!("{subnet}.240").parse().unwrap();
    let mut sick = String::new();

    step("a node holds the address", || {
        serve_at(&kubectl, address)?;
        eventually("the address responds", READY_LIMIT, || call(address))?;

        sick = holder(&sandbox, address)?;
        Ok(())
    });

    step("its firewall starts to drop forwarded packets", || {
        in_node(
            &sandbox,
            &sick,
            "nft 'table inet host { chain forward { type filter hook forward priority 0; drop; }; }'",
        )?;
        wait_for_ejected(&kubectl, &[&sick])?;

        eventually("all requests succeed", READY_LIMIT, || (0..REQUESTS).try_for_each(|_| call(address).map(drop)))?;
        ensure!(holder(&sandbox, address)? != sick, "the address has stayed");

        let ready = "get -n a endpointslices -o jsonpath={.items[*].endpoints[?(@.conditions.ready==false)].nodeName}";
        becomes(&kubectl, ready, &[&sick])
    });

    step("it returns after the repair", || {
        in_node(&sandbox, &sick, "nft delete table inet host")?;
        wait_for_ejected(&kubectl, &[])?;
        wait_for_holder(&sandbox, address, &sick)
    });
}

#[test]
fn only_replica_leaves_a_node_without_pod_traffic() {
    let sandbox = Sandbox::start("blocked-overlay", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let placement = "get pods -l app=only -o jsonpath={.items[*].spec.nodeName}";

    step("the pod moves, and its node stays Ready", || {
        kubectl.prints(&format!("create deployment only --image {BUSYBOX} -- sleep 3600"), "", &["created"])?;
        becomes(&kubectl, "get deployment only", &["1/1"])?;
        let sick = kubectl.prints(placement, "", &["node-"])?;

        let rules = "meta l4proto { tcp, udp } th dport 7444 drop; meta l4proto { tcp, udp } th sport 7444 drop";
        let chain = format!("chain input {{ type filter hook input priority 0; {rules}; }}");
        in_node(&sandbox, &sick, &format!("nft 'table inet host {{ {chain}; }}'"))?;
        wait_for_ejected(&kubectl, &[&sick])?;

        kubectl.until(placement, LIMIT, |output| {
            let nodes = output.prints(&[])?;
            ensure!(nodes.split(' ').any(|node| node.starts_with("node-") && node != sick), "{nodes}");
            Ok(())
        })?;
        becomes(&kubectl, "get deployment only", &["1/1"])?;
        kubectl.prints(&format!("get node {sick}"), "", &[" Ready"]).map(drop)
    });
}

/// Waits until the latest log lines show exactly one node that announces the address, and returns it.
fn only_announcer(sandbox: &Sandbox, address: IpAddr, other_than: Option<&str>) -> Result<String> {
    eventually("there is one holder", READY_LIMIT, || {
        let mut holders = sandbox.names();
        holders.retain(|node| {
            let log = std::fs::read_to_string(sandbox.data_dir(node).join("dataplane.log")).unwrap_or_default();
            let latest = log.lines().rfind(|line| line.contains("announcing load balancer addresses"));
            latest.is_some_and(|line| line.contains(&address.to_string()))
        });

        ensure!(holders.len() == 1 && other_than != Some(&holders[0]), "{holders:?}");
        Ok(holders.remove(0))
    })
}

#[test]
fn one_node_holds_an_address_on_a_second_network() {
    let sandbox = Sandbox::start("second-network", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let address = IpAddr::from([192, 168, 50, 200]);
    let switch = sandbox.namespace("node-1");

    step("each node gets a second interface, on a bridge in the first", || {
        ip(&format!("-n {switch} link add switch up type bridge"))?;

        for (node, number) in sandbox.names().iter().zip(1..) {
            let namespace = sandbox.namespace(node);
            ip(&format!("-n {switch} link add {node} master switch up type veth peer name vlan netns {namespace}"))?;
            in_node(&sandbox, node, &format!("ip address add 192.168.50.{number}/24 dev vlan; ip link set vlan up"))?;
        }
        serve_at(&kubectl, address)?;

        // A node decides as soon as it has the rules.
        sandbox.names().iter().try_for_each(|node| {
            eventually("the node serves the address", READY_LIMIT, || {
                ensure!(in_node(&sandbox, node, "nft list table inet mesh")?.contains(&address.to_string()));
                Ok(())
            })
        })
    });

    step("only one of them claims it, until it is unplugged", || {
        let first = only_announcer(&sandbox, address, None)?;

        ip(&format!("-n {switch} link set {first} down"))?;
        only_announcer(&sandbox, address, Some(&first)).map(drop)
    });
}
