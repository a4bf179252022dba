//! Tests one cluster that spans a public server, a home network, a strict NAT and a network that blocks UDP. It also
//! follows `docs/networking/home-and-cloud.md`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Program, Sandbox, becomes, eventually, request, step};
use serde_json::Value;
use testkit::image::Image;

const WALK_THROUGH: &str = include_str!("../../../docs/networking/home-and-cloud.md");

/// `node-1` is public, `node-2` and `node-3` are at home, `node-4` is behind a strict NAT, and `node-5` has no UDP.
const SITES: &str = "public:1,home:2,strict:1,blocked:1";

/// How long a path or a rule may take to appear on a busy machine.
const LIMIT: Duration = Duration::from_secs(45);

/// The pod of the DaemonSet on one node.
struct Peer {
    node: String,
    pod: String,
    ip: String,
}

#[test]
fn cluster_works_across_nats() {
    let sandbox = Sandbox::with_sites("nat", SITES).unwrap();
    let kubectl = sandbox.newest("node-1");
    let peers = deploy(&sandbox, &kubectl).unwrap();

    step("pods reach each other on all pairs of nodes", || all_pairs(&kubectl, &peers));
    step("neighbors use their LAN, and a strict NAT needs the relay", || paths(&sandbox));
    step("pods reach a Service by name", || {
        peers.iter().try_for_each(|peer| exec(&kubectl, peer, "timeout 5 wget -qO- http://web/", &["Hello from"]))
    });
    step("pods reach the API", || peers.iter().try_for_each(|peer| api_from_pod(&sandbox, &kubectl, peer)));
    step("logs and exec work through a node behind another NAT", || streams(&sandbox, &peers));
    step("port-forward reaches a pod behind a strict NAT", || port_forward(&kubectl, &peers[3]));
    step("pods reach a host-network pod behind a NAT", || host_network(&kubectl, &peers));
    step("the public node serves HTTPS from pods at home", || ingress(&sandbox, &kubectl));
    step("traffic resumes after the NATs forget their mappings", || {
        ["node-2", "node-4", "node-5"]
            .iter()
            .try_for_each(|node| sandbox.chaos(&format!("reset-nat {node}")).map(drop))?;
        all_pairs(&kubectl, &peers)
    });
}

/// Starts the walk-through's website and the test's own pods. Returns the latter in the order of their nodes.
fn deploy(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<Vec<Peer>> {
    let home = ["node-2", "node-3"].map(String::from);
    sandbox.import_on(&home, "busybox-1.36", Image::busybox("docker.io/library/busybox:1.36")?)?;
    becomes("label node node-2 node-3 location=home --overwrite", &["labeled"]).run(kubectl, "default")?;
    let block = WALK_THROUGH.split("```yaml\n").nth(1).and_then(|rest| rest.split("```").next());
    let lines = block.context("the walk-through has no manifest")?.lines();
    let manifest: Vec<_> = lines.map(|line| line.strip_prefix("   ").unwrap_or(line)).collect();
    kubectl.prints("apply -f -", &manifest.join("\n"), &["ingress.networking.k8s.io/web created"])?;
    kubectl.prints("apply -f -", include_str!("nat/peers.yaml"), &["created"])?;
    let columns = "custom-columns=:.spec.nodeName,:.metadata.name,:.status.podIP,:.status.containerStatuses[0].ready";
    kubectl.until(&format!("get pods -l app=peer --sort-by=.spec.nodeName -o {columns}"), LIMIT * 2, |output| {
        let list = output.prints(&[])?;
        let ready = list.lines().filter_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [node, pod, ip, "true"] => Some(Peer { node: node.into(), pod: pod.into(), ip: ip.into() }),
            _ => None,
        });
        let peers: Vec<_> = ready.collect();
        ensure!(peers.len() == sandbox.names().len(), "{list}");
        Ok(peers)
    })
}

/// Runs a script in a pod until it succeeds and prints `parts`.
fn exec(kubectl: &Kubectl, peer: &Peer, script: &str, parts: &[&str]) -> Result<()> {
    eventually(&format!("`{script}` succeeds on {}", peer.node), LIMIT, || {
        kubectl.program(&format!("exec {} -- sh -ec", peer.pod)).arg(script).run()?.prints(parts).map(drop)
    })
}

fn all_pairs(kubectl: &Kubectl, peers: &[Peer]) -> Result<()> {
    let download = |to: &Peer| format!("echo {} $(timeout 5 wget -qO- {}:8080/large | tail -1);", to.node, to.ip);
    let script: String = peers.iter().map(download).collect();
    let expected: Vec<_> = peers.iter().map(|to| format!("{} 50000", to.node)).collect();
    let expected: Vec<_> = expected.iter().map(String::as_str).collect();
    peers.iter().try_for_each(|from| exec(kubectl, from, &script, &expected))
}

/// Checks that the routers force the paths that the other steps are meant to cover.
fn paths(sandbox: &Sandbox) -> Result<()> {
    [("node-3", false), ("node-4", true), ("node-5", true)].into_iter().try_for_each(|(to, is_relayed)| {
        eventually(&format!("the path from node-2 to {to}"), LIMIT, || {
            let output = sandbox.on("node-2", &format!("ping {to} -c 1 -o json")).run()?.prints(&[])?;
            let ping: Value = serde_json::from_str(&output)?;
            let relayed = ["controlPath", "podsPath"].map(|path| !ping[path]["via"]["relay"].is_null());
            ensure!(relayed == [is_relayed; 2], "{ping}");
            Ok(())
        })
    })
}

/// The image has no TLS client, so this runs curl in the network namespace of one of the node's pods.
fn api_from_pod(sandbox: &Sandbox, kubectl: &Kubectl, peer: &Peer) -> Result<()> {
    let token = kubectl.prints("create token default", "", &[])?;
    let uid = kubectl.prints(&format!("get pod {} -o jsonpath={{.metadata.uid}}", peer.pod), "", &[])?;
    let namespace = format!("--net=/run/mesh-dev/{}/{}/mesh/netns/{uid}", sandbox.name, peer.node);
    // Several requests, because the Service may have several endpoints.
    let urls = "https://10.43.0.1/version ".repeat(5);
    let curl = format!("{namespace} curl -fsSk --fail-early -m 5 --noproxy * --oauth2-bearer {}", token.trim());
    let curl = format!("{curl} -H 'Connection: close' {urls}");
    eventually("the API responds", LIMIT, || Program::new(Path::new("nsenter"), &curl).run()?.prints(&["gitVersion"]))
        .map(drop)
}

fn streams(sandbox: &Sandbox, peers: &[Peer]) -> Result<()> {
    for (through, peer) in peers.iter().cycle().skip(2).zip(peers) {
        let kubectl = sandbox.newest(&through.node);
        let text = format!("peer on {}", peer.node);
        eventually("the pod's log", LIMIT, || kubectl.prints(&format!("logs {}", peer.pod), "", &[&text]))?;
        exec(&kubectl, peer, "cat /www/index.html", &[&text])?;
    }
    Ok(())
}

fn port_forward(kubectl: &Kubectl, peer: &Peer) -> Result<()> {
    let forward = kubectl.follow(&format!("port-forward --address 127.0.0.1 {} :8080", peer.pod))?;
    let line = forward.wait_for_line("Forwarding from")?;
    let address = line.split_whitespace().nth(2).context("no address")?.parse()?;
    let reply = request(address, "GET", "/", b"", LIMIT)?;
    ensure!(reply.text.contains(&format!("peer on {}", peer.node)), "{reply:?}");
    Ok(())
}

fn host_network(kubectl: &Kubectl, peers: &[Peer]) -> Result<()> {
    kubectl.prints("wait --for=condition=Ready pod/host --timeout=45s", "", &["met"])?;
    // At home, the pod's LAN address belongs to another node.
    let ip = kubectl.prints("get pod host -o jsonpath={.status.podIP}", "", &["!192.168."])?;
    let script = format!("timeout 5 wget -qO- {ip}:8081");
    peers.iter().try_for_each(|peer| exec(kubectl, peer, &script, &["host network"]))
}

fn ingress(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let made = rcgen::generate_simple_self_signed(["www.example.com".to_owned()])?;
    let public = sandbox.address("node-1")?;
    let dir = sandbox.root().display();
    std::fs::write(sandbox.root().join("tls.crt"), made.cert.pem())?;
    std::fs::write(sandbox.root().join("tls.key"), made.signing_key.serialize_pem())?;
    kubectl.prints(&format!("create secret tls web-tls --cert={dir}/tls.crt --key={dir}/tls.key"), "", &["created"])?;
    kubectl.until("get ingress web -o jsonpath={.status.loadBalancer.ingress[*].ip}", LIMIT, |output| {
        let listed = output.prints(&[])?;
        ensure!(listed == public, "it lists {listed}");
        Ok(())
    })?;
    let curl = format!("-sS -m 5 --noproxy * --cacert {dir}/tls.crt --resolve www.example.com:443:{public}");
    eventually("a pod at home responds", LIMIT, || {
        let page = Program::new(Path::new("curl"), &curl).arg("https://www.example.com/").run()?.prints(&[])?;
        ensure!(["Hello from node-2", "Hello from node-3"].contains(&page.trim()), "{page}");
        Ok(())
    })
}
