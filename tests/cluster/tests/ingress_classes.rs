//! Tests that an Ingress class with its own address is served there and nowhere else.

mod traefik;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Program, Sandbox, eventually, step};

const APP: &str = include_str!("ingress_classes/app.yaml");

const INTERNAL_CLASS: &str = "
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: { name: nginx-internal }
spec: { controller: mesh.dev/dedicated-ingress }
";

/// How long a change may take to reach every node on a busy machine.
const PROPAGATION_LIMIT: Duration = Duration::from_secs(60);

/// A cluster of two nodes with a web server.
struct Lab {
    sandbox: Sandbox,
    kubectl: Kubectl,
    /// The nodes' addresses.
    nodes: Vec<String>,
}

impl Lab {
    fn start(name: &str) -> Result<Self> {
        let sandbox = Sandbox::start(name, 2)?;
        let kubectl = sandbox.newest("node-1");
        let nodes = sandbox.names().iter().map(|node| sandbox.address(node)).collect::<Result<_>>()?;

        kubectl.prints("apply -f -", APP, &["created"])?;
        kubectl.becomes("get deployment web", &["1/1"], 2 * PROPAGATION_LIMIT)?;
        Ok(Self { sandbox, kubectl, nodes })
    }

    fn run(&self, arguments: &str) -> Result<()> {
        self.kubectl.prints(arguments, "", &[]).map(drop)
    }

    fn becomes(&self, arguments: &str, parts: &[&str]) -> Result<()> {
        self.kubectl.becomes(arguments, parts, PROPAGATION_LIMIT).map(drop)
    }

    /// Creates a pool with one address, and returns that address.
    fn create_pool(&self) -> Result<String> {
        let (subnet, _) = self.nodes[0].rsplit_once('.').context("not an IPv4 address")?;
        let address = format!("{subnet}.240");

        self.run(&format!("create configmap -n kube-system mesh-load-balancer --from-literal=pools={address}"))?;
        Ok(address)
    }

    /// Waits until the status of an Ingress lists exactly these addresses.
    fn expect_addresses(&self, ingress: &str, addresses: &[String]) -> Result<()> {
        let get = format!("get ingress {ingress} -o jsonpath=[{{.status.loadBalancer.ingress[*].ip}}]");
        self.becomes(&get, &[&format!("[{}]", addresses.join(" "))])
    }
}

/// Waits until each address responds with a status. `request` holds curl's arguments.
fn expect_status(addresses: &[String], request: &str, status: u16) -> Result<()> {
    for address in addresses {
        let arguments = format!("-sS -m 5 --noproxy * --connect-to ::{address}: -w %{{http_code}} {request}");

        eventually("the expected response", PROPAGATION_LIMIT, || {
            let output = Program::new(Path::new("curl"), &arguments).run()?;
            ensure!(output.stdout.ends_with(&status.to_string()), "expected {status}: {output}");
            Ok(())
        })?;
    }

    Ok(())
}

/// Creates the Secret `tls`. Returns the option with which curl trusts only its certificate.
fn create_certificate(lab: &Lab, host: &str) -> Result<String> {
    let generated = rcgen::generate_simple_self_signed([host.to_owned()])?;
    let root = lab.sandbox.root();
    std::fs::write(root.join("tls.crt"), generated.cert.pem())?;
    std::fs::write(root.join("tls.key"), generated.signing_key.serialize_pem())?;

    let root = root.display();
    lab.run(&format!("create secret tls tls --cert={root}/tls.crt --key={root}/tls.key"))?;
    Ok(format!("--cacert {root}/tls.crt"))
}

#[test]
fn a_class_is_served_only_at_its_own_address() {
    let lab = Lab::start("classes").unwrap();
    let verified = create_certificate(&lab, "internal.test").unwrap() + " https://internal.test/";
    let serves_only_public = |addresses: &[String]| {
        expect_status(addresses, "http://public.test/", 200)?;
        expect_status(addresses, "-k https://internal.test/", 404)
    };
    let serves_only_internal = |addresses: &[String]| {
        lab.expect_addresses("internal", addresses)?;
        expect_status(addresses, &verified, 200)?;
        expect_status(addresses, "http://internal.test/", 308)?;
        expect_status(addresses, "http://public.test/", 404)
    };

    step("without an address, the class is not served", || {
        lab.kubectl.prints("apply -f -", INTERNAL_CLASS, &["created"])?;
        lab.run("create ingress internal --class=nginx-internal --rule=internal.test/*=web:80,tls=tls")?;
        lab.run("create ingress public --rule=public.test/*=web:80")?;

        lab.becomes("get events", &["AddressPending"])?;
        serves_only_public(&lab.nodes)
    });
    step("the class takes one node's address", || {
        let (public, internal) = lab.nodes.split_at(1);
        lab.run(&format!("annotate ingressclass nginx-internal metallb.io/loadBalancerIPs={}", internal[0]))?;

        serves_only_internal(internal)?;
        lab.expect_addresses("public", public)?;
        serves_only_public(public)
    });
    step("the class takes an address from a pool", || {
        lab.run("annotate ingressclass nginx-internal metallb.io/loadBalancerIPs-")?;

        serves_only_internal(&[lab.create_pool()?])?;
        serves_only_public(&lab.nodes)
    });
    step("deleting the class releases the address", || {
        lab.run("delete ingressclass nginx-internal")?;

        lab.becomes("get services -n kube-system", &["!ingress-nginx-internal"])?;
        lab.becomes("get events", &["NoController"])?;
        serves_only_public(&lab.nodes)
    });
}
