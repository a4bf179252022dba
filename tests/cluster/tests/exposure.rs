//! Tests which addresses serve a new Service in a cluster with a public server, a server behind a 1:1 NAT and a home.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, Program, Sandbox, eventually, request, step};

/// How long a pod or a rule may take to appear on a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

/// The Service's load balancer port and NodePort.
const PORTS: [u16; 2] = [5432, 30432];

/// The address of the machine at home. The server behind the NAT has the same private address.
const LAN_ADDRESS: &str = "192.168.1.11";

const MANIFEST: &str = "
apiVersion: v1
kind: Pod
metadata: { name: db, labels: { app: db } }
spec:
  nodeName: node-3
  containers:
    - name: db
      image: mesh.test/busybox:1
      command: [sh, -c, 'mkdir -p /www; echo data > /www/index.html; exec httpd -f -p 8080 -h /www']
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec:
  type: LoadBalancer
  selector: { app: db }
  ports: [{ port: 5432, nodePort: 30432, targetPort: 8080 }]
";

#[test]
fn new_service_is_public_only_on_request() {
    let sandbox = Sandbox::with_sites("exposure", "public:1,mapped:1,home:1").unwrap();
    let kubectl = sandbox.newest("node-1");
    let public = public_addresses(&sandbox, &kubectl).unwrap();
    kubectl.prints("apply -f -", MANIFEST, &["service/db created"]).unwrap();

    step("the Service is served at home", || {
        kubectl.becomes("get service db", &[LAN_ADDRESS, "!198.18."], LIMIT)?;
        PORTS.iter().try_for_each(|port| from_node(&sandbox, "node-3", &format!("{LAN_ADDRESS}:{port}")))
    });

    step("it is closed on the public addresses, and an event says how to publish it", || {
        // Once the nodes themselves reach the NodePort, their rules are in place.
        from_node(&sandbox, "node-1", &format!("{}:{}", public[0], PORTS[1]))?;
        from_node(&sandbox, "node-2", &format!("{LAN_ADDRESS}:{}", PORTS[1]))?;
        from_internet(&public, false)?;
        check_report(&sandbox, &public, false)?;
        kubectl.becomes("get events --field-selector reason=NotPublic", &["mesh.dev/public=true"], LIMIT).map(drop)
    });

    for is_public in [true, false] {
        step(&format!("the label mesh.dev/public={is_public} takes effect"), || {
            kubectl.prints(&format!("label service db mesh.dev/public={is_public} --overwrite"), "", &["labeled"])?;
            eventually("the public addresses to follow", LIMIT, || from_internet(&public, is_public))?;
            check_report(&sandbox, &public, is_public)
        });
    }
}

fn public_addresses(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<[String; 2]> {
    let listed = kubectl.becomes("get node node-2 -o jsonpath={.status.addresses[*].address}", &["198.18."], LIMIT)?;
    let mapped = listed.split_whitespace().filter(|address| address.starts_with("198.18.")).collect();
    Ok([sandbox.address("node-1")?, mapped])
}

fn from_node(sandbox: &Sandbox, node: &str, address: &str) -> Result<()> {
    let curl = format!("netns exec {} curl -sS -m 3 --noproxy * http://{address}/", sandbox.namespace(node));
    eventually(&format!("{node} to reach {address}"), LIMIT, || {
        Program::new(Path::new("ip"), &curl).run()?.prints(&["data"]).map(drop)
    })
}

fn from_internet(public: &[String], is_open: bool) -> Result<()> {
    for address in public.iter().flat_map(|ip| PORTS.map(|port| format!("{ip}:{port}"))) {
        let reply = request(address.parse()?, "GET", "/", b"", Duration::from_secs(2));
        ensure!(reply.is_ok() == is_open, "{address}: {reply:?}");
    }
    Ok(())
}

fn check_report(sandbox: &Sandbox, public: &[String], is_listed: bool) -> Result<()> {
    // Unrelated checks may fail on a busy machine, so ignore the exit code.
    let report = sandbox.on("node-1", "check").run()?.stdout;

    for ip in public {
        let line = report.lines().find(|line| line.contains(" exposure ") && line.contains(ip));
        ensure!(line.map(|line| line.contains("Service default/db")) == Some(is_listed), "{report}");
    }
    Ok(())
}
