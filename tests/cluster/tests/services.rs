//! Tests that Service addresses, DNS names and ports reach pods from every node, including after a node dies.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/service/>,
//! <https://github.com/kubernetes/dns/blob/master/docs/specification.md>.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, row, step, with};
use nix::sched::{CloneFlags, setns};

const WEB: &str = include_str!("services/web.yaml");

/// The number of calls per round. A round rarely misses one of the three servers.
const CALLS: usize = 24;

/// The timeout for one call.
const CALL_LIMIT: Duration = Duration::from_secs(3);

/// How long calls may fail after a node dies: 2 s for failure detection plus slack for a busy machine.
const WITHDRAWN: Duration = Duration::from_secs(20);

/// The first address in the headless Service's DNS response. glibc would always pick the one in the pod's own subnet.
const FIRST_HEADLESS: &str = r#"$(nslookup -type=a headless.a.svc.cluster.local | grep -m1 -o "10[.]42[.].*"):8080"#;

const START: &[KubectlCase] = &[
    row("create namespace a", &["created"]),
    with("apply -n a -f -", WEB, &["deployment.apps/web created"]),
    row("rollout status -n a deployment/web --timeout=120s", &["successfully rolled out"]),
    row("rollout status -n a deployment/caller --timeout=120s", &["successfully rolled out"]),
    becomes("get -n a endpointslices -l kubernetes.io/service-name=web", &["IPv4", "8080", "10.42."]),
    row("get -n a endpoints web", &["10.42.", ":8080"]),
    row("get -n a service web", &["ClusterIP", "10.43.", "80/TCP"]),
    row("get -n a service open", &["NodePort", "80:30111/TCP"]),
    row("get -n a service headless", &["None"]),
    row("get service kubernetes", &["10.43.0.1", "443/TCP"]),
    row("get -n kube-system service kube-dns", &["10.43.0.10", "53/UDP,53/TCP"]),
];

/// Returns the `caller` pods with their nodes.
fn callers(kubectl: &Kubectl) -> Result<Vec<(String, String)>> {
    let path =
        r#"get -n a pods -l app=caller -o 'jsonpath={range .items[*]}{.spec.nodeName} {.metadata.name}{"\n"}{end}'"#;
    let output = kubectl.prints(path, "", &[])?;
    let found: Vec<(String, String)> =
        output.lines().filter_map(|line| line.split_once(' ')).map(|(node, pod)| (node.into(), pod.into())).collect();
    let nodes: BTreeSet<_> = found.iter().map(|(node, _)| node).collect();
    ensure!(nodes.len() == 3, "callers are on {nodes:?}");
    Ok(found)
}

/// Calls a URL repeatedly from a pod. Returns the servers that responded and the number of failures.
fn call(kubectl: &Kubectl, pod: &str, url: &str) -> Result<(BTreeSet<String>, usize)> {
    let seconds = CALL_LIMIT.as_secs();
    let script = format!("for i in $(seq {CALLS}); do timeout {seconds} wget -q -O - {url} || echo failed; done");
    let output = kubectl.prints(&format!("exec -n a {pod} -- sh -c '{script}'"), "", &[])?;
    let failed = output.lines().filter(|line| !line.starts_with("web-")).count();
    Ok((output.lines().filter(|line| line.starts_with("web-")).map(Into::into).collect(), failed))
}

/// Waits until all servers respond. Nodes learn of endpoints at different times and servers are picked at random, so
/// the first round may miss some.
fn all_respond(kubectl: &Kubectl, pod: &str, url: &str) -> Result<()> {
    eventually("all servers respond", WITHDRAWN, || {
        let (servers, failed) = call(kubectl, pod, url)?;
        ensure!(failed == 0 && servers.len() == 3, "{url} from {pod}: {failed} failed, responses from {servers:?}");
        Ok(())
    })
}

fn names(kubectl: &Kubectl, pod: &str) -> Result<()> {
    let lookup = |name: &str, parts: &[&str]| kubectl.prints(&format!("exec -n a {pod} -- nslookup {name}"), "", parts);
    lookup("web.a.svc.cluster.local", &["10.43."])?;
    lookup("kubernetes.default.svc.cluster.local", &["10.43.0.1"])?;
    lookup("elsewhere.a.svc.cluster.local", &["canonical name = web.a.svc.cluster.local"])?;
    lookup("-type=a node-2.", &["Name:"])?;
    let headless = lookup("headless.a.svc.cluster.local", &["10.42."])?;
    ensure!(headless.matches("10.42.").count() == 3, "headless: {headless}");
    let none = kubectl.run(&format!("exec -n a {pod} -- nslookup none.a.svc.cluster.local"), "")?;
    ensure!(format!("{none}").contains("NXDOMAIN"), "{none}");
    Ok(())
}

/// Sends one request from the host.
fn outside(address: &str, port: u16, request: &str) -> Result<String> {
    let address = SocketAddr::new(address.parse()?, port);
    let mut stream = TcpStream::connect_timeout(&address, CALL_LIMIT).with_context(|| address.to_string())?;
    stream.set_read_timeout(Some(CALL_LIMIT))?;
    stream.write_all(format!("{request} HTTP/1.0\r\nHost: localhost\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response).with_context(|| address.to_string())?;
    Ok(response)
}

fn node_ports(sandbox: &Sandbox) -> Result<()> {
    for node in sandbox.names() {
        let address = sandbox.address(&node)?;
        let response = eventually("the node port responds", WITHDRAWN, || outside(&address, 30111, "GET /"))?;
        ensure!(response.contains("web-"), "{node} responded with {response:?}");
    }
    Ok(())
}

/// Calls pods on every node through one node's API server, directly and through `kubectl proxy`.
fn proxied(kubectl: &Kubectl) -> Result<()> {
    let raw = |path: &str| format!("get --raw /api/v1/namespaces/a/{path}/proxy/");
    let pods = kubectl.prints("get -n a pods -l app=web -o jsonpath={.items[*].metadata.name}", "", &["web-"])?;
    for pod in pods.split(' ') {
        kubectl.prints(&raw(&format!("pods/{pod}:8080")), "", &[pod])?;
    }
    for service in ["web:80", "web:http", "http:open:80"] {
        kubectl.prints(&raw(&format!("services/{service}")), "", &["web-"])?;
    }
    kubectl.fails_with(&raw("services/nobody:80"), "", &["no endpoints available for service"])?;
    kubectl.fails_with(&raw("services/web:81"), "", &["no service port 81 found for service"])?;
    let proxy = kubectl.follow("proxy --port=0")?;
    let banner = proxy.wait_for_line("Starting to serve on")?;
    let port =
        banner.rsplit(':').next().and_then(|port| port.trim().parse().ok()).context("kubectl proxy printed no port")?;
    let path = "/api/v1/namespaces/a/services/web:80/proxy/index.html";
    let response = outside("127.0.0.1", port, &format!("GET {path}"))?;
    ensure!(response.contains(" 200 ") && response.contains("web-"), "{response}");
    // The 501 comes from the pod, which does not implement the method.
    let response = outside("127.0.0.1", port, &format!("OPTIONS {path}"))?;
    ensure!(response.contains(" 501 "), "{response}");
    Ok(())
}

#[test]
fn services_work_from_every_node_and_survive_node_failure() {
    let sandbox = Sandbox::start("services", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("three servers and three callers run, one per node", || {
        START.iter().try_for_each(|row| row.run(&kubectl, "a"))
    });
    step("every node reaches all servers by address and by name", || {
        let address = kubectl.prints("get -n a service web -o jsonpath={.spec.clusterIP}", "", &["10.43."])?;
        for (_, pod) in callers(&kubectl)? {
            for host in [address.as_str(), "web", "web.a.svc.cluster.local", "elsewhere", FIRST_HEADLESS] {
                all_respond(&kubectl, &pod, &format!("http://{host}/"))?;
            }
            ensure!(call(&kubectl, &pod, "http://headless:8080/")?.1 == 0, "calls to the headless Service failed");
        }
        Ok(())
    });
    step("DNS follows the specification", || names(&kubectl, &callers(&kubectl)?[0].1));
    step("another program can listen on port 53, and DNS keeps working", || {
        let namespace = std::fs::File::open(format!("/run/netns/{}", sandbox.namespace(&callers(&kubectl)?[0].0)))?;
        let binding = std::thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            anyhow::Ok((TcpListener::bind("0.0.0.0:53")?, UdpSocket::bind("0.0.0.0:53")?))
        });

        let _sockets = binding.join().unwrap()?;
        names(&kubectl, &callers(&kubectl)?[0].1)
    });
    step("a pod reaches itself through its Service", || {
        let pod = kubectl.prints("get -n a pods -l app=web -o jsonpath={.items[0].metadata.name}", "", &[])?;
        all_respond(&kubectl, &pod, "http://web/")
    });
    step("a Service without pods refuses connections immediately", || {
        let pod = &callers(&kubectl)?[0].1;
        let began = Instant::now();
        kubectl.fails_with(&format!("exec -n a {pod} -- wget -q -O - http://nobody/"), "", &["refused"])?;
        ensure!(began.elapsed() < CALL_LIMIT, "after {:?}", began.elapsed());
        Ok(())
    });
    step("the API server proxies to pods and Services", || proxied(&kubectl));
    step("every node port reaches a server", || node_ports(&sandbox));
    step("mesh is killed on all nodes: Services and DNS keep working", || without_control(&sandbox, &kubectl));
    step("a node dies: the others' calls succeed again within seconds", || dead_node(&sandbox, &kubectl));
}

/// Checks that a pod's calls keep succeeding while all control processes are down.
fn without_control(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let (_, pod) = &callers(kubectl)?[0];
    let script = "for i in $(seq 1000000); do timeout 3 wget -q -O - http://web/ >> /tmp/calls || echo failed >> /tmp/calls; done";
    kubectl.prints(&format!("exec -n a {pod} -- sh -c '({script}) > /dev/null 2>&1 &'"), "", &[])?;
    for node in sandbox.names() {
        sandbox.dev(&format!("kill {node} --only mesh"))?;
    }
    for node in sandbox.names() {
        sandbox.dev(&format!("start {node}"))?;
    }
    let count_calls = format!("exec -n a {pod} -- sh -c 'grep -c web- /tmp/calls; grep -c failed /tmp/calls; true'");
    let failed = eventually("many calls were made", WITHDRAWN, || {
        let output = kubectl.prints(&count_calls, "", &[])?;
        let counts: Vec<usize> = output.lines().filter_map(|line| line.trim().parse().ok()).collect();
        ensure!(counts.len() == 2 && counts[0] > CALLS, "calls that succeeded and failed: {counts:?}");
        Ok(counts[1])
    })?;
    ensure!(failed == 0, "{failed} calls failed");
    Ok(())
}

fn dead_node(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let callers = callers(kubectl)?;
    let (_, pod) = callers.iter().find(|(node, _)| node == "node-1").context("no caller runs on node-1")?;
    sandbox.dev("kill node-3")?;
    let killed = Instant::now();
    eventually("calls succeed again", WITHDRAWN, || {
        let (servers, failed) = call(kubectl, pod, "http://web/")?;
        ensure!(failed == 0 && servers.len() == 2, "{failed} failed, responses from {servers:?}");
        Ok(())
    })?;
    println!("    calls stopped failing {:.1} s after the kill", killed.elapsed().as_secs_f32());
    becomes("get nodes", &["NotReady"]).run(kubectl, "a")?;
    // A replacement on another node would violate the spread constraint, so it stays pending until the node is back.
    sandbox.dev("start node-3")?;
    row("rollout status -n a deployment/web --timeout=120s", &["successfully rolled out"]).run(kubectl, "a")?;
    becomes("get nodes", &["!NotReady"]).run(kubectl, "a")?;
    eventually("all servers respond", WITHDRAWN, || all_respond(kubectl, pod, "http://web/"))
}
