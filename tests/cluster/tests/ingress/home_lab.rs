//! Tests the network policies that home labs bring along, and the reports about routes that do not work.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, Sandbox, becomes, eventually, row, step};

use super::{WEB, expect_on_all};

/// How long a change may take to be enforced or reported on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn policies_apply_and_broken_routes_are_reported() {
    let sandbox = Sandbox::start("home-lab", 2).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("a policy that admits Traefik admits the proxy", || {
        kubectl.prints("create namespace a", "", &["created"])?;
        admit_namespace(&kubectl, "traefik")?;
        kubectl.prints("apply -n a -f -", WEB, &["created"])?;
        kubectl.prints("rollout status -n a deployment/web --timeout=120s", "", &["successfully"])?;
        expect_on_all(&sandbox, "plain.test", "/", "web-")
    });
    step("a missing or unusable TLS Secret is reported", || {
        becomes("get -n a events", &["CertificateMissing", "TLS Secret a/secure"]).run(&kubectl, "a")?;
        kubectl.prints("create -n a secret generic secure --from-literal=tls.crt=x", "", &["created"])?;
        expect_status(&sandbox, "TLS Secret a/secure cannot be used")?;
        row("delete -n a ingress --field-selector metadata.name!=plain", &["deleted"]).run(&kubectl, "a")
    });
    step("a blocked route is reported until the suggested fix is applied", || {
        admit_namespace(&kubectl, "edge")?;
        becomes("get -n a events", &["NetworkPolicy fence blocks", "namespace edge"]).run(&kubectl, "a")?;
        expect_status(&sandbox, "Ingress a/plain: NetworkPolicy fence")?;
        expect_on_all(&sandbox, "plain.test", "/", " 504 ")?;

        kubectl.prints("create namespace edge", "", &["created"])?;
        kubectl.prints("label namespace edge mesh.dev/ingress-stand-in=true", "", &["labeled"])?;
        expect_on_all(&sandbox, "plain.test", "/", "web-")?;
        expect_status(&sandbox, r#""objects": 0"#)
    });
    step("only egress rules for the API or the ingress open them", || egress(&sandbox, &kubectl));
}

fn set_policy(kubectl: &Kubectl, spec: &str) -> Result<()> {
    let head = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: fence}";
    kubectl.prints("apply -n a -f -", &format!("{head}\nspec: {{{spec}}}"), &["fence"]).map(drop)
}

fn namespace_peer(name: &str) -> String {
    format!("{{namespaceSelector: {{matchLabels: {{kubernetes.io/metadata.name: {name}}}}}}}")
}

fn admit_namespace(kubectl: &Kubectl, name: &str) -> Result<()> {
    set_policy(kubectl, &format!("ingress: [{{from: [{}]}}]", namespace_peer(name)))
}

fn expect_status(sandbox: &Sandbox, expected: &str) -> Result<()> {
    eventually("it is shown", LIMIT, || sandbox.on("node-1", "status -o json").run()?.prints(&[expected])).map(drop)
}

fn egress(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let mut targets = vec![("api", "10.43.0.1".to_owned(), 443)];
    for node in sandbox.names() {
        let address = sandbox.address(&node)?;
        let ports = [("api", 6443), ("ingress", 80), ("kubelet", 10250)];
        targets.extend(ports.map(|(name, port)| (name, address.clone(), port)));
    }

    let mut script = String::new();
    for (name, address, port) in targets {
        script += &format!("(nc -w 2 {address} {port} -e echo && echo {name}) 2> /dev/null & ");
    }

    for (rule, expected) in [
        ("", ""),
        ("{to: [{ipBlock: {cidr: 10.43.0.1/32}}], ports: [{port: 443}]}", "api api api"),
        ("{to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 443}]}", ""),
        ("{ports: [{port: 6443}]}", "api api api"),
        (&format!("{{to: [{}]}}", namespace_peer("traefik")), "ingress ingress"),
    ] {
        set_policy(kubectl, &format!("policyTypes: [Egress], egress: [{rule}]"))?;

        eventually("the rule is enforced", LIMIT, || {
            let output = kubectl.prints(&format!("exec -n a deployment/web -- sh -c '{script} wait'"), "", &[])?;
            ensure!(output.split_whitespace().eq(expected.split_whitespace()), "[{rule}] allows: {output}");
            Ok(())
        })?;
    }
    Ok(())
}
