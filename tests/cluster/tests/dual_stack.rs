//! Tests dual-stack networking, both from cluster creation and when enabled later. Pods and Services get IPv4 and IPv6
//! addresses that work between all nodes.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/dual-stack/>.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, fails, row, step, with};

const WEB: &str = include_str!("dual_stack/web.yaml");

/// How long new endpoints may take to reach every node.
const KNOWN: Duration = Duration::from_secs(20);

const START: &[KubectlCase] = &[
    // On a running cluster, nodes get their second range in any order.
    becomes(
        "get nodes -o jsonpath={.items[*].spec.podCIDRs}",
        &[r#"["10.42.0.0/24","fd00:42:"#, r#""fd00:42::/64"]"#, r#""fd00:42:0:1::/64"]"#],
    ),
    row("create namespace a", &["created"]),
    with("apply -n a -f -", WEB, &["service/headless created"]),
    row("rollout status -n a daemonset/web --timeout=120s", &["successfully rolled out"]),
    row(
        "get -n a service web -o jsonpath={.spec.ipFamilies}{.spec.clusterIPs}",
        &[r#"["IPv4","IPv6"]"#, "10.43.", "fd00:43::"],
    ),
    row(
        "get -n a service six -o jsonpath={.spec.ipFamilyPolicy}{.spec.clusterIPs}",
        &["SingleStack", "fd00:43::", "!10.43."],
    ),
    row("get service kubernetes -o jsonpath={.spec.clusterIPs}", &["10.43.0.1", "!fd00"]),
    becomes(
        "get -n a endpointslices -l kubernetes.io/service-name=web",
        &["IPv4", "IPv6", "10.42.1.", "fd00:42:0:1::"],
    ),
];

/// A Service drops and regains its second IP family. An extra ServiceCIDR cannot be deleted while it is in use.
const CHANGES: &[KubectlCase] = &[
    row(r#"patch -n a service web -p {"spec":{"ipFamilyPolicy":"SingleStack"}}"#, &["patched"]),
    row("get -n a service web -o jsonpath={.spec.clusterIPs}", &["10.43.", "!fd00"]),
    row(r#"patch -n a service web -p {"spec":{"ipFamilyPolicy":"PreferDualStack"}}"#, &["patched"]),
    row("get -n a service web -o jsonpath={.spec.clusterIPs}", &["10.43.", "fd00:43::"]),
    with("apply -f -", RANGE, &["created"]),
    becomes("get servicecidr more -o jsonpath={.status.conditions[0].status}", &["True"]),
    with("apply -n a -f -", ELSEWHERE, &["created"]),
    row("delete servicecidr more --wait=false", &["deleted"]),
    becomes("get servicecidr more -o jsonpath={.status.conditions[0].message}", &["There are still IPAddresses"]),
    fails(
        "create -n a service clusterip late --tcp=80 --clusterip=10.99.0.8",
        "",
        &["does not match the current range"],
    ),
];

const RANGE: &str = r#"{ "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": { "name": "more" }, "spec": { "cidrs": ["10.99.0.0/24"] } }"#;

const ELSEWHERE: &str = r#"{ "apiVersion": "v1", "kind": "Service", "metadata": { "name": "elsewhere" },
    "spec": { "clusterIP": "10.99.0.7", "selector": { "app": "web" }, "ports": [{ "port": 80, "targetPort": 8080 }] } }"#;

fn addresses(kubectl: &Kubectl, what: &str, path: &str) -> Result<Vec<IpAddr>> {
    let output = kubectl.prints(&format!("get {what} -o jsonpath={{{path}}}"), "", &[])?;
    output.split_whitespace().map(|ip| ip.parse().with_context(|| output.clone())).collect()
}

/// Checks that every server pod gets a response from all these addresses.
fn all_reach(kubectl: &Kubectl, targets: &[SocketAddr]) -> Result<()> {
    let pods = kubectl.prints("get -n a pods -l app=web -o jsonpath={.items[*].metadata.name}", "", &["web-"])?;
    let targets: Vec<String> = targets.iter().map(ToString::to_string).collect();
    let script = format!(
        r#"for at in {}; do timeout 3 wget -q -O - "http://$at/" || echo "failed: $at"; done"#,
        targets.join(" ")
    );
    for pod in pods.split_whitespace() {
        eventually("all addresses respond", KNOWN, || {
            let output = kubectl.prints(&format!("exec -n a {pod} -- sh -c '{script}'"), "", &["!failed"])?;
            ensure!(output.lines().count() == targets.len(), "{pod} received {output:?}");
            Ok(())
        })?;
    }
    Ok(())
}

fn both_families(kubectl: &Kubectl) {
    step("pods and Services have addresses of both families", || {
        START.iter().try_for_each(|row| row.run(kubectl, "a"))
    });
    step("every node reaches all pods and Services over both families", || {
        let pods = addresses(kubectl, "-n a pods -l app=web", ".items[*].status.podIPs[*].ip")?;
        let services = addresses(kubectl, "-n a services web six", ".items[*].spec.clusterIPs[*]")?;
        ensure!((pods.len(), services.len()) == (4, 3), "pods at {pods:?}, Services at {services:?}");
        let at = |ips: Vec<IpAddr>, port| ips.into_iter().map(move |ip| SocketAddr::new(ip, port));
        all_reach(kubectl, &at(pods, 8080).chain(at(services, 80)).collect::<Vec<_>>())
    });
    step("DNS returns both families", || {
        for (name, parts) in [("web", ["10.43.", "fd00:43::"]), ("headless", ["10.42.1.", "fd00:42:0:1::"])] {
            kubectl.prints(&format!("exec -n a daemonset/web -- nslookup {name}.a.svc.cluster.local"), "", &parts)?;
        }
        Ok(())
    });
}

#[test]
fn cluster_created_as_dual_stack() {
    let sandbox = Sandbox::dual_stack("dual", 2).unwrap();
    let kubectl = sandbox.newest("node-1");

    both_families(&kubectl);
    step("every node port responds on both addresses", || {
        let nodes = addresses(&kubectl, "nodes", r#".items[*].status.addresses[?(@.type=="InternalIP")].address"#)?;
        ensure!(nodes.len() == 4, "nodes are at {nodes:?}");
        for node in nodes {
            eventually("the node port responds", KNOWN, || {
                Ok(TcpStream::connect_timeout(&SocketAddr::new(node, 30112), KNOWN)?)
            })?;
        }
        Ok(())
    });
    step("Services change IP families and use additional ranges", || {
        CHANGES.iter().try_for_each(|row| row.run(&kubectl, "a"))?;
        all_reach(&kubectl, &["10.99.0.7:80".parse()?])?;
        row("delete -n a service elsewhere", &["deleted"]).run(&kubectl, "a")?;
        becomes("get servicecidrs", &["!more"]).run(&kubectl, "a")
    });
}

#[test]
fn dual_stack_enabled_on_running_cluster() {
    let sandbox = Sandbox::start("dualed", 2).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("IPv6 ranges are added", || {
        fails("create service clusterip x --tcp=80 --clusterip=fd00:43::7", "", &["IPv6 is not configured"])
            .run(&kubectl, "a")?;
        sandbox.on("node-1", "pod-range add fd00:42::/48").run()?.prints(&["added"])?;
        let both =
            r#"patch servicecidr kubernetes --type=merge -p {"spec":{"cidrs":["10.43.0.0/16","fd00:43::/112"]}}"#;
        kubectl.prints(both, "", &["patched"]).map(drop)
    });
    both_families(&kubectl);
}
