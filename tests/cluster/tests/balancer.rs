//! Services of type LoadBalancer: a machine beside the cluster reaches them at their addresses, and an address moves when the node dies
//! that answers for it. Spec: <https://kubernetes.io/docs/concepts/services-networking/service/#loadbalancer>.
//!
//! The client is this machine: it is on the nodes' bridge, in their subnet, and no member.

use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Program, Row, Sandbox, Steps, eventually, row, with};

const WEB: &str = include_str!("balancer/web.yaml");

/// How long one call may take. Short: while an address moves, each is lost.
const CALL_LIMIT: Duration = Duration::from_millis(200);

/// How long until an address works, on a busy machine.
const THERE: Duration = Duration::from_secs(30);

/// How long an address may be away: 2 s of silence, and what a busy machine adds.
const MOVED: Duration = Duration::from_secs(8);

/// How often the node that answers is killed.
const DEATHS: usize = 3;

const START: &[Row] = &[
    row("create namespace a", &["created"]),
    with("apply -n a -f -", WEB, &["service/first created", "service/second created"]),
    row("rollout status -n a daemonset/web --timeout=120s", &["successfully rolled out"]),
];

/// One request from this machine; the answer.
fn call(address: IpAddr) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&SocketAddr::new(address, 80), CALL_LIMIT)?;
    stream.set_read_timeout(Some(CALL_LIMIT))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.contains("web-on-"), "{answer:?}");
    Ok(answer)
}

/// A Service's addresses, once it has some.
fn addresses(kubectl: &Kubectl, service: &str) -> Result<Vec<IpAddr>> {
    let path = "jsonpath={.status.loadBalancer.ingress[*].ip}";
    eventually("there is an address", THERE, || {
        let said = kubectl.prints(&format!("get -n a service {service} -o {path}"), "", &["."])?;
        said.split_whitespace().map(|ip| ip.parse().context("an address")).collect()
    })
}

/// A command that prints these parts sooner or later.
fn becomes(kubectl: &Kubectl, arguments: &str, parts: &[&str]) -> Result<()> {
    eventually(arguments, THERE, || kubectl.prints(arguments, "", parts)).map(drop)
}

fn ip(arguments: &str) -> Result<String> {
    Program::new(Path::new("ip"), arguments).run()?.prints(&[])
}

/// The node that answers for an address, as this machine knows it.
fn holder(sandbox: &Sandbox, address: IpAddr) -> Result<String> {
    let known = ip(&format!("neigh show {address}"))?;
    let mac = known.split_whitespace().skip_while(|word| *word != "lladdr").nth(1).context("nobody answered")?;
    let has =
        |node: &String| ip(&format!("-n {} link show eth0", sandbox.namespace(node))).is_ok_and(|it| it.contains(mac));
    sandbox.names().into_iter().find(has).with_context(|| format!("no node is at {mac}"))
}

/// Kills the node that answers, and measures how long nobody does.
fn death(sandbox: &Sandbox, address: IpAddr) -> Result<()> {
    let node = holder(sandbox, address)?;
    sandbox.dev(&format!("kill {node}"))?;
    let killed = Instant::now();
    eventually("another node answers", THERE, || call(address))?;
    let away = killed.elapsed();
    let next = holder(sandbox, address)?;
    println!("    {address} moved from {node} to {next} within {:.2} s", away.as_secs_f32());
    ensure!(next != node && away < MOVED, "after {away:?} {next} answers instead of {node}");
    sandbox.dev(&format!("start {node}"))?;
    eventually("it answers again", THERE, || {
        call(address)?;
        ensure!(holder(sandbox, address)? == node, "not yet");
        Ok(())
    })
}

#[test]
fn addresses_work_from_outside_and_move_with_the_living() {
    let sandbox = Sandbox::start("balancer", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let mut steps = Steps::new();
    steps.step("a server runs on every node", || START.iter().try_for_each(|row| row.run(&kubectl, "a")));
    steps.step("without a pool the nodes lend their addresses, each port to one Service", || {
        let nodes = addresses(&kubectl, "first")?;
        ensure!(nodes.len() == 3, "{nodes:?}");
        nodes.into_iter().try_for_each(|node| eventually("a node serves", THERE, || call(node).map(drop)))?;
        let told = ["SyncLoadBalancerFailed", "port 80/TCP of the nodes is in use by Service a/first"];
        becomes(&kubectl, "get -n a events", &told)?;
        row("get -n a service second", &["<pending>"]).run(&kubectl, "a")
    });
    let subnet = sandbox.address("node-1").unwrap().rsplit_once('.').unwrap().0.to_owned();
    steps.step("with a pool each has an address of its own, and what is wrong in it is told", || {
        let set = format!(
            "create configmap -n kube-system mesh-load-balancer --from-literal=pools={subnet}.240-{subnet}.249,nonsense"
        );
        kubectl.prints(&set, "", &["created"])?;
        becomes(&kubectl, "get -n kube-system events", &["InvalidSetting", "pools: nonsense"])?;
        for (service, last) in [("first", 240), ("second", 241)] {
            becomes(&kubectl, &format!("get -n a service {service}"), &[&format!("{subnet}.{last}")])?;
            eventually("it answers", THERE, || call(format!("{subnet}.{last}").parse()?))?;
        }
        Ok(())
    });
    steps.step("a pod reaches an address from within", || {
        let look = format!("exec -n a daemonset/web -- wget -q -O - http://{subnet}.241/");
        kubectl.prints(&look, "", &["web-on-"]).map(drop)
    });
    steps.step("the node that answers dies again and again: another one does soon", || {
        (0..DEATHS).try_for_each(|_| death(&sandbox, format!("{subnet}.240").parse()?))
    });
    steps.step("with its control process killed a node goes on answering", || {
        let address = format!("{subnet}.240").parse()?;
        let node = holder(&sandbox, address)?;
        sandbox.dev(&format!("kill {node} --only mesh"))?;
        // Who answered while this node was dead does so beside it until it knows that it is back: both lead to the pods.
        let stays = eventually("the same node answers", THERE, || {
            ip(&format!("neigh flush {address}"))?;
            call(address)?;
            ensure!(holder(&sandbox, address)? == node, "another one answers");
            Ok(())
        });
        sandbox.dev(&format!("start {node}"))?;
        stays
    });
    steps.step("a Service that goes, and one that changes its type, let go of theirs", || {
        row("delete -n a service first --timeout=30s", &["deleted"]).run(&kubectl, "a")?;
        row("patch -n a service second -p '{\"spec\":{\"type\":\"ClusterIP\"}}'", &["patched"]).run(&kubectl, "a")?;
        let rest = "get -n a service second -o jsonpath={.spec.type}{.metadata.finalizers}{.status}";
        becomes(&kubectl, rest, &["ClusterIP{\"loadBalancer\":{}}"])
    });
    steps.end();
}
