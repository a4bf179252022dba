//! Tests that an Ingress routes external requests from every node to pods, with TLS where configured, and while a node
//! dies.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/ingress/>.

mod from_k3s;
mod home_lab;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, row, step, with};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

const WEB: &str = include_str!("ingress/web.yaml");
const GATEWAYS: &str = include_str!("ingress/gateways.yaml");

/// The timeout for one request.
const LIMIT: Duration = Duration::from_secs(10);

/// How long a change may take to reach every node on a busy machine.
const PROPAGATION_LIMIT: Duration = Duration::from_secs(20);

/// How long the client keeps sending requests after a node is killed. The failure is detected after 2 s.
const LOAD_AFTER_KILL: Duration = Duration::from_secs(8);

const START: &[KubectlCase] = &[
    row("get ingressclass mesh", &["mesh.dev/ingress"]),
    row("create namespace a", &["created"]),
    with("apply -n a -f -", WEB, &["deployment.apps/web created", "ingress.networking.k8s.io/plain created"]),
    row("rollout status -n a deployment/web --timeout=120s", &["successfully rolled out"]),
    becomes("get -n a ingress plain", &["mesh", "plain.test", "10."]),
    becomes(
        "get -n a events",
        &["Refused", "annotation nginx.ingress.kubernetes.io/configuration-snippet: deny all is not supported"],
    ),
];

fn connect(address: &str, port: u16) -> Result<TcpStream> {
    let address = SocketAddr::new(address.parse()?, port);
    let stream = TcpStream::connect_timeout(&address, LIMIT).with_context(|| address.to_string())?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// Sends one request and returns the whole response.
fn http_get(mut stream: impl Read + Write, host: &str, path: &str) -> Result<String> {
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")?;
    let mut response = String::new();
    let read = stream.read_to_string(&mut response);
    if response.is_empty() {
        read?;
    }
    Ok(response)
}

/// Checks that every node's response for `host` and `path` contains `expect`.
fn expect_on_all(sandbox: &Sandbox, host: &str, path: &str, expect: &str) -> Result<()> {
    sandbox.names().iter().try_for_each(|node| expect_on(sandbox, node, host, path, expect))
}

fn expect_on(sandbox: &Sandbox, node: &str, host: &str, path: &str, expect: &str) -> Result<()> {
    let address = sandbox.address(node)?;
    eventually("the expected response", PROPAGATION_LIMIT, || {
        let response = http_get(connect(&address, 80)?, host, path)?;
        ensure!(response.contains(expect), "{node} responded to {host}{path} with: {response}");
        Ok(())
    })
}

/// Namespace `b` has no Service, so its rule returns 503 once it applies.
fn owned(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    kubectl.prints("create namespace b", "", &["created"])?;
    kubectl.prints(
        "create ingress late -n b --rule=plain.test/late=none:80 --rule=b.test/=none:80",
        "",
        &["created"],
    )?;
    becomes("get -n b events", &["HostnameConflict", "it belongs to namespace a"]).run(kubectl, "b")?;
    expect_on_all(sandbox, "b.test", "/", " 503 ")?;
    expect_on_all(sandbox, "plain.test", "/late", " 404 ")?;
    kubectl.prints(
        "create configmap -n kube-system mesh-ingress --from-literal=shared-hosts=plain.test:b",
        "",
        &["created"],
    )?;
    expect_on_all(sandbox, "plain.test", "/late", " 503 ")?;
    kubectl.prints("delete -n b ingress late", "", &["deleted"]).map(drop)
}

/// Tests TLS with a client that trusts only the Secret's certificate.
fn secure(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let made = rcgen::generate_simple_self_signed(["*.secure.test".to_owned()])?;
    let dir = sandbox.root();
    std::fs::write(dir.join("tls.crt"), made.cert.pem())?;
    std::fs::write(dir.join("tls.key"), made.signing_key.serialize_pem())?;
    expect_on_all(sandbox, "a.secure.test", "/", "web-")?;
    let dir = dir.display();
    kubectl.prints(
        &format!("create secret tls secure -n a --cert={dir}/tls.crt --key={dir}/tls.key"),
        "",
        &["created"],
    )?;
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from(made.cert.der().to_vec()))?;
    let provider = Arc::new(tls_compat::ring_provider());
    let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    let config = Arc::new(config.with_root_certificates(roots).with_no_client_auth());
    let address = sandbox.address("node-3")?;
    eventually("the certificate is served", PROPAGATION_LIMIT, || {
        let tls = ClientConnection::new(config.clone(), ServerName::try_from("a.secure.test")?)?;
        let response = http_get(StreamOwned::new(tls, connect(&address, 443)?), "a.secure.test", "/")?;
        ensure!(response.contains(" 200 ") && response.contains("web-"), "{response}");
        Ok(())
    })?;
    expect_on_all(sandbox, "a.secure.test", "/x?y", "location: https://a.secure.test/x?y")
}

/// Returns a minimal CRD for a Gateway API kind.
fn definition(kind: &str, plural: &str, scope: &str) -> String {
    format!(
        "apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: {plural}.gateway.networking.k8s.io
  annotations: {{ api-approved.kubernetes.io: unapproved }}
spec:
  group: gateway.networking.k8s.io
  scope: {scope}
  names: {{ plural: {plural}, kind: {kind} }}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {{ status: {{}} }}
      schema: {{ openAPIV3Schema: {{ type: object, x-kubernetes-preserve-unknown-fields: true }} }}"
    )
}

/// Checks that two Gateways each serve their own routes at their own address, which is released on deletion. A
/// Gateway of the default class stays on the nodes' addresses although there is a pool.
fn dedicated(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let node = sandbox.address("node-1")?;
    let subnet = node.rsplit_once('.').context("invalid IP address")?.0;
    let pool =
        format!("create configmap -n kube-system mesh-load-balancer --from-literal=pools={subnet}.240-{subnet}.249");
    kubectl.prints(&pool, "", &["created"])?;
    for (kind, plural, scope) in [
        ("GatewayClass", "gatewayclasses", "Cluster"),
        ("Gateway", "gateways", "Namespaced"),
        ("HTTPRoute", "httproutes", "Namespaced"),
        ("TCPRoute", "tcproutes", "Namespaced"),
    ] {
        kubectl.prints("apply -f -", &definition(kind, plural, scope), &["created"])?;
    }
    let features = "get gatewayclass mesh -o jsonpath={.status.supportedFeatures}";
    kubectl.becomes(features, &["HTTPRouteRetry", "!GRPCRoute"], PROPAGATION_LIMIT)?;
    eventually("the CRDs are served", PROPAGATION_LIMIT, || {
        kubectl.prints("apply -n a -f -", GATEWAYS, &["httproute", "tcproute"])
    })?;
    for (name, expect) in [("serves", "web-"), ("empty", " 404 ")] {
        eventually("the Gateway responds", PROPAGATION_LIMIT, || {
            let get = format!("get -n a gateway {name} -o jsonpath={{.status.addresses[0].value}}");
            let address = kubectl.prints(&get, "", &[&format!("{subnet}.24")])?;
            let response = http_get(connect(address.trim(), 80)?, "gateway.test", "/")?;
            ensure!(response.contains(expect), "{name}: {response}");
            Ok(())
        })?;
    }
    expect_on_all(sandbox, "gateway.test", "/", " 404 ")?;

    for node in sandbox.names() {
        eventually("the TCPRoute leads to a pod", PROPAGATION_LIMIT, || {
            let response = http_get(connect(&sandbox.address(&node)?, 5432)?, "any.test", "/")?;
            ensure!(response.contains("web-"), "{node}: {response}");
            Ok(())
        })?;
    }

    kubectl.prints("delete -n a gateway --all", "", &["deleted"])?;
    kubectl.becomes("get -n a services", &["web", "!gateway-"], PROPAGATION_LIMIT).map(drop)
}

/// Checks that a LoadBalancer Service takes over exactly its own port on the nodes while it exists.
fn yielded(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    // This connection predates the Service, so it stays with the proxy.
    let mut open = connect(&sandbox.address("node-2")?, 80)?;
    let expose = "expose -n a deployment web --name=balancer --type=LoadBalancer --port=80 --target-port=8080";
    kubectl.prints(expose, "", &["exposed"])?;
    expect_on_all(sandbox, "no-ingress.test", "/", "web-")?;
    becomes("get -n a events", &["PortTaken", "is used by Service a/balancer"]).run(kubectl, "a")?;
    let address = sandbox.address("node-1")?;
    ensure!(connect(&address, 443).is_ok(), "port 443 should still belong to the proxy");
    ensure!(http_get(&mut open, "plain.test", "/other")?.contains(" 404 "), "an existing connection was redirected");
    kubectl.prints("delete -n a service balancer", "", &["deleted"])?;
    expect_on_all(sandbox, "no-ingress.test", "/", " 404 ")?;
    expect_on_all(sandbox, "plain.test", "/", "web-")
}

/// A test ACME server and its DNS server, running on the host and reachable from the nodes.
struct AcmeServer {
    programs: Vec<Child>,
    directory: String,
    certificate: String,
}

impl AcmeServer {
    /// Starts the servers. Every hostname resolves to `node`, and challenges are validated once on port 80.
    fn start(sandbox: &Sandbox, node: &str) -> Result<Self> {
        // Find the host's address towards the nodes. No packet is sent.
        let towards = UdpSocket::bind("0.0.0.0:0")?;
        towards.connect((node, 9))?;
        let here = towards.local_addr()?.ip().to_string();
        let dir = sandbox.root();
        let made = rcgen::generate_simple_self_signed([here.clone()])?;
        std::fs::write(dir.join("acme.crt"), made.cert.pem())?;
        std::fs::write(dir.join("acme.key"), made.signing_key.serialize_pem())?;
        let free = || Ok::<_, std::io::Error>(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port());
        let port = free()?;
        let management = free()?;
        let names = free()?;
        let control = free()?;
        let config = serde_json::json!({ "pebble": {
            "listenAddress": format!("{here}:{port}"), "managementListenAddress": format!("127.0.0.1:{management}"),
            "certificate": dir.join("acme.crt"), "privateKey": dir.join("acme.key"), "httpPort": 80, "tlsPort": 443,
        } });
        std::fs::write(dir.join("pebble.json"), config.to_string())?;
        let run = |program: &str, arguments: &str| {
            let mut command = Command::new(program);
            command
                .args(arguments.split(' '))
                .env("PEBBLE_VA_NOSLEEP", "1")
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            command.spawn().with_context(|| program.to_owned())
        };
        let own = format!("-dns01=127.0.0.1:{names} -management=127.0.0.1:{control} -http01= -https01= -tlsalpn01=");
        let of_names = run("pebble-challtestsrv", &format!("-defaultIPv4={node} -defaultIPv6= {own}"))?;
        let config = format!("-config {}/pebble.json -dnsserver 127.0.0.1:{names}", dir.display());
        let programs = vec![of_names, run("pebble", &config)?];
        let acme = Self { programs, directory: format!("https://{here}:{port}/dir"), certificate: made.cert.pem() };
        eventually("the ACME server listens", LIMIT, || connect(&here, port))?;
        Ok(acme)
    }
}

impl Drop for AcmeServer {
    fn drop(&mut self) {
        for program in &mut self.programs {
            let _ = program.kill();
            let _ = program.wait();
        }
    }
}

/// Checks that an annotated Ingress gets an ACME certificate, and that a failure is reported.
fn certified(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let acme = AcmeServer::start(sandbox, &sandbox.address("node-2")?)?;
    let data = serde_json::json!({ "accept-terms": "true", "directory": acme.directory, "ca.crt": acme.certificate });
    let metadata = serde_json::json!({ "name": "mesh-acme", "namespace": "kube-system" });
    let config = serde_json::json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data });
    kubectl.prints("apply -f -", &config.to_string(), &["created"])?;
    kubectl.prints("annotate -n a ingress plain kubernetes.io/tls-acme=true", "", &["annotated"])?;
    let tls = r#"patch -n a ingress plain -p '{"spec":{"tls":[{"hosts":["plain.test"],"secretName":"plain"}]}}'"#;
    kubectl.prints(tls, "", &["patched"])?;
    becomes("get -n a events", &["CertificateIssued", "Secret plain has a certificate for plain.test"])
        .run(kubectl, "a")?;
    let wild = "create ingress wild -n a --rule=*.wild.test/*=web:80,tls=wild --annotation=kubernetes.io/tls-acme=true";
    kubectl.prints(wild, "", &["created"])?;
    becomes("get -n a events", &["CertificateFailed", "challenge, which cert-manager supports (*.wild.test)"])
        .run(kubectl, "a")?;
    row("get -n a secret plain", &["kubernetes.io/tls"]).run(kubectl, "a")?;
    expect_on(sandbox, "node-1", "plain.test", "/", "location: https://plain.test/")
}

/// Sends requests continuously, each on a new connection, while a node with a third of the pods dies.
fn dead_node(sandbox: &Sandbox) -> Result<()> {
    let address = sandbox.address("node-1")?;
    let over = Arc::new(AtomicBool::new(false));
    let ended = over.clone();
    let client = std::thread::spawn(move || {
        let mut requests = 0;
        let mut failed = Vec::new();
        let mut slowest = Duration::ZERO;
        while !ended.load(Ordering::Relaxed) {
            let began = Instant::now();
            match connect(&address, 80).and_then(|stream| http_get(stream, "plain.test", "/")) {
                Ok(response) if response.contains("web-") => {}
                Ok(response) => failed.push(response),
                Err(error) => failed.push(format!("{error:#}")),
            }
            requests += 1;
            slowest = slowest.max(began.elapsed());
        }
        (requests, failed, slowest)
    });
    sandbox.dev("kill node-3")?;
    // The test is that nothing fails during this time.
    std::thread::park_timeout(LOAD_AFTER_KILL);
    over.store(true, Ordering::Relaxed);
    let (requests, failed, slowest) = client.join().map_err(|_| anyhow::anyhow!("the client panicked"))?;
    println!("    {requests} requests while a node died, the slowest took {slowest:?}");
    ensure!(failed.is_empty(), "{} of {requests} requests failed: {:?}", failed.len(), failed.first());
    Ok(())
}

#[test]
fn external_requests_reach_pods_through_every_node() {
    let sandbox = Sandbox::start("ingress", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("an Ingress without a class gets the default class", || {
        START.iter().try_for_each(|row| row.run(&kubectl, "a"))
    });
    step("every node routes by host and path", || {
        expect_on_all(&sandbox, "plain.test", "/", "web-")?;
        expect_on_all(&sandbox, "plain.test", "/api/", "web-")?;
        expect_on_all(&sandbox, "plain.test", "/other", " 404 ")?;
        expect_on_all(&sandbox, "guarded.test", "/", " 503 ")
    });
    step("a Service leads to the proxies", || {
        becomes("get -n kube-system endpointslice mesh-ingress", &["80,443", "10.42.0.1"]).run(&kubectl, "a")
    });
    step("another namespace cannot serve a host until it is shared", || owned(&sandbox, &kubectl));
    step("a certificate is served once its Secret exists, and clients are redirected to HTTPS", || {
        secure(&sandbox, &kubectl)
    });
    step("a LoadBalancer Service takes over its port on the nodes, and releases it", || yielded(&sandbox, &kubectl));
    step("Gateways with dedicated addresses share a port and a host", || dedicated(&sandbox, &kubectl));
    from_k3s::steps(&sandbox, &kubectl);
    step("a node dies, and no request fails", || dead_node(&sandbox));
    step("an ACME server issues a certificate for an annotated Ingress", || certified(&sandbox, &kubectl));
    step("without Ingresses the proxy does not listen", || {
        kubectl.prints("delete -n a ingress --all", "", &["deleted"])?;
        let address = sandbox.address("node-1")?;
        eventually("the port is closed", PROPAGATION_LIMIT, || {
            ensure!(connect(&address, 80).is_err(), "port 80 is still open");
            Ok(())
        })
    });
}
