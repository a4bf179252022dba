//! Tests that LoadBalancer Services are reachable from outside the cluster, and that an address moves when the node
//! that announces it dies.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#loadbalancer>.
//!
//! The client is the test host. It is on the nodes' bridge and subnet but is not a member.

mod api_address;
mod outages;
mod sick_nodes;

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, KubectlCase, Program, Sandbox, eventually, row, step, with};

const WEB: &str = include_str!("balancer/web.yaml");

/// The timeout for one call. It is short because calls are lost while an address moves.
const CALL_LIMIT: Duration = Duration::from_millis(200);

/// How long an address may take to work on a busy machine.
const READY_LIMIT: Duration = Duration::from_secs(30);

/// How long an address may be unreachable: 2 s for failure detection plus slack for a busy machine.
const FAILOVER_LIMIT: Duration = Duration::from_secs(8);

/// How many times the announcing node is killed.
const DEATHS: usize = 3;

const START: &[KubectlCase] = &[
    row("create namespace a", &["created"]),
    with("apply -n a -f -", WEB, &["service/first created", "service/second created"]),
    row("rollout status -n a daemonset/web --timeout=120s", &["successfully rolled out"]),
];

/// Sends one request from the host and returns the response.
fn call(address: IpAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address, 80), CALL_LIMIT)?;
    stream.set_read_timeout(Some(CALL_LIMIT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(response.contains("web-on-"), "{response:?}");
    Ok(response)
}

/// Waits for a Service's addresses and returns them.
fn addresses(kubectl: &Kubectl, service: &str) -> Result<Vec<IpAddr>> {
    let path = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    kubectl.until(&format!("get -n a service {service} -o {path}"), READY_LIMIT, |output| {
        let output = output.prints(&["."])?;
        output.split_whitespace().map(|ip| ip.parse().context("invalid IP address")).collect()
    })
}

/// Waits until a command prints these parts.
fn becomes(kubectl: &Kubectl, arguments: &str, parts: &[&str]) -> Result<()> {
    kubectl.becomes(arguments, parts, READY_LIMIT).map(drop)
}

fn ip(arguments: &str) -> Result<String> {
    Program::new(Path::new("ip"), arguments).run()?.prints(&[])
}

/// Returns the node that announces an address, according to the host's neighbor table.
fn holder(sandbox: &Sandbox, address: IpAddr) -> Result<String> {
    let known = ip(&format!("neigh show {address}"))?;
    let mac = known.split_whitespace().skip_while(|word| *word != "lladdr").nth(1).context("no neighbor entry")?;
    let has =
        |node: &String| ip(&format!("-n {} link show eth0", sandbox.namespace(node))).is_ok_and(|it| it.contains(mac));
    sandbox.names().into_iter().find(has).with_context(|| format!("no node has the MAC address {mac}"))
}

/// Waits until the address's own node answers for it.
///
/// A stand-in also announces the address until it learns that this node is back, and both lead to the pods. The neighbor
/// table therefore cannot tell which node owns an address once a node has died.
fn wait_for_holder(sandbox: &Sandbox, address: IpAddr, node: &str) -> Result<()> {
    eventually("the address's own node announces it", READY_LIMIT, || {
        ip(&format!("neigh flush {address}"))?;
        call(address)?;
        ensure!(holder(sandbox, address)? == node, "another node announces the address");
        Ok(())
    })
}

/// Kills the address's own node, measures the outage, and waits for the address to move back.
fn kill_holder(sandbox: &Sandbox, address: IpAddr, node: &str) -> Result<()> {
    sandbox.dev(&format!("kill {node}"))?;
    let killed = Instant::now();
    eventually("another node responds", READY_LIMIT, || call(address))?;
    let outage = killed.elapsed();
    let next = holder(sandbox, address)?;
    println!("    {address} moved from {node} to {next} within {:.2} s", outage.as_secs_f32());
    ensure!(
        next != node && outage < FAILOVER_LIMIT,
        "after {outage:?}, {next} announces the address instead of {node}"
    );
    sandbox.dev(&format!("start {node}"))?;
    wait_for_holder(sandbox, address, node)
}

#[test]
fn addresses_work_externally_and_fail_over() {
    let sandbox = Sandbox::start("balancer", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("a server runs on every node", || START.iter().try_for_each(|row| row.run(&kubectl, "a")));
    step("without a pool, Services use the nodes' addresses, one Service per port", || {
        let nodes = addresses(&kubectl, "first")?;
        ensure!(nodes.len() == 3, "{nodes:?}");
        nodes.into_iter().try_for_each(|node| eventually("a node serves", READY_LIMIT, || call(node).map(drop)))?;
        let expected = ["SyncLoadBalancerFailed", "port 80/TCP on the nodes is in use by Service a/first"];
        becomes(&kubectl, "get -n a events", &expected)?;
        row("get -n a service second", &["<pending>"]).run(&kubectl, "a")
    });
    let subnet = sandbox.address("node-1").unwrap().rsplit_once('.').unwrap().0.to_owned();
    step("with a pool, each Service has its own address, and invalid entries are reported", || {
        let set = format!(
            "create configmap -n kube-system mesh-load-balancer --from-literal=pools={subnet}.240-{subnet}.249,nonsense"
        );
        kubectl.prints(&set, "", &["created"])?;
        becomes(&kubectl, "get -n kube-system events", &["InvalidSetting", "pools: nonsense"])?;
        for (service, last) in [("first", 240), ("second", 241)] {
            becomes(&kubectl, &format!("get -n a service {service}"), &[&format!("{subnet}.{last}")])?;
            eventually("the address responds", READY_LIMIT, || call(format!("{subnet}.{last}").parse()?))?;
        }
        Ok(())
    });
    step("a pod reaches the address from inside the cluster", || {
        let fetch_command = format!("exec -n a daemonset/web -- wget -q -O - http://{subnet}.241/");
        kubectl.prints(&fetch_command, "", &["web-on-"]).map(drop)
    });
    let address: IpAddr = format!("{subnet}.240").parse().unwrap();
    let mut node = String::new();
    step("the address fails over each time its node dies", || {
        node = holder(&sandbox, address)?;
        (0..DEATHS).try_for_each(|_| kill_holder(&sandbox, address, &node))
    });
    step("a node keeps serving after its control process is killed", || {
        sandbox.dev(&format!("kill {node} --only mesh"))?;
        let stays = wait_for_holder(&sandbox, address, &node);
        sandbox.dev(&format!("start {node}"))?;
        stays
    });
    step("a deleted Service and one that changes type release their addresses", || {
        row("delete -n a service first --timeout=30s", &["deleted"]).run(&kubectl, "a")?;
        row("patch -n a service second -p '{\"spec\":{\"type\":\"ClusterIP\"}}'", &["patched"]).run(&kubectl, "a")?;
        let rest = "get -n a service second -o jsonpath={.spec.type}{.metadata.finalizers}{.status}";
        becomes(&kubectl, rest, &["ClusterIP{\"loadBalancer\":{}}"])
    });
}
