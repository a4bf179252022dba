//! Tests NetworkPolicies with nine pods on three nodes that call each other under a series of policies.
//! Spec: <https://kubernetes.io/docs/concepts/services-networking/network-policies/>.

mod prober;
mod rows;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Kubectl, Sandbox, eventually, step};
use prober::{Addresses, Prober};
use rows::{PolicyCase, ROWS};

/// The namespaces and the pod names in each. Pods have the label `pod` and namespaces the label `ns`. An unquoted `y`
/// is a boolean in YAML 1.1.
const NAMESPACES: [&str; 3] = ["x", "y", "z"];
const PODS: [&str; 3] = ["a", "b", "c"];

/// How long it may take for policies to be enforced everywhere and for a full probe to succeed. On a busy machine a
/// response can time out.
const IN_FORCE: Duration = Duration::from_secs(60);

/// How long a new namespace may take to get the ServiceAccount that pods need.
const PREPARED: Duration = Duration::from_secs(30);

/// Returns a server pod on the node with this number. Its probe comes from that node, which policies do not block.
fn pod(namespace: &str, name: &str, node: usize) -> String {
    format!(
        r#"
apiVersion: v1
kind: Pod
metadata: {{ name: {name}, namespace: "{namespace}", labels: {{ pod: {name} }} }}
spec:
  nodeName: node-{node}
  terminationGracePeriodSeconds: 0
  containers:
    - name: web
      image: mesh.test/busybox:1
      command: [sh, -c, "mkdir /www; echo served > /www/index.html; httpd -p 80 -h /www; exec httpd -f -p 81 -h /www"]
      ports: [{{ name: serve-80, containerPort: 80 }}, {{ name: serve-81, containerPort: 81 }}]
      readinessProbe: {{ httpGet: {{ path: /, port: 80 }}, periodSeconds: 1 }}
---"#
    )
}

fn start(kubectl: &Kubectl) -> Result<Addresses> {
    let mut objects = String::new();
    for (row, namespace) in NAMESPACES.iter().enumerate() {
        objects += &format!(
            "\napiVersion: v1\nkind: Namespace\nmetadata: {{ name: '{namespace}', labels: {{ ns: '{namespace}' }} }}\n---"
        );
        // Cover local and remote traffic: each pod of `x` shares its node with one pod of `y` and one of `z`.
        objects.extend(PODS.iter().enumerate().map(|(column, name)| pod(namespace, name, 1 + (row + column) % 3)));
    }
    eventually("the pods are created", PREPARED, || kubectl.prints("apply -f -", &objects, &["pod/c"]))?;
    kubectl.prints("wait pods -A -l pod --for=condition=Ready --timeout=90s", "", &[])?;
    let path = r#"get pods -A -l pod -o 'jsonpath={range .items[*]}{.metadata.namespace}{.metadata.name} {.status.podIP}{"\n"}{end}'"#;
    let output = kubectl.prints(path, "", &[])?;
    Ok(output.lines().filter_map(|line| line.split_once(' ')).map(|(pod, ip)| (pod.into(), ip.into())).collect())
}

fn check(kubectl: &Kubectl, addresses: &Addresses, prober: &Prober, row: &PolicyCase) -> Result<()> {
    let fill =
        |text: &str| addresses.iter().fold(text.to_owned(), |text, (pod, ip)| text.replace(&format!("IP({pod})"), ip));
    kubectl.prints("delete networkpolicies --all -n x --wait=false", "", &[])?;
    for (number, spec) in row.policies.iter().enumerate() {
        let head = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy";
        let policy = format!("{head}\nmetadata: {{ name: p{number}, namespace: x }}\nspec: {}", fill(spec));
        kubectl.prints("apply -f -", &policy, &["created"])?;
    }
    eventually("the policies are enforced", IN_FORCE, || {
        let found = prober.connectivity()?;
        ensure!(found == row.expect, "found {found:?}, expected {:?}", row.expect);
        Ok(())
    })
}

/// Checks that a pod that starts under a deny policy is never reachable, even briefly.
fn starts_isolated(kubectl: &Kubectl, addresses: &Addresses) -> Result<()> {
    let deny =
        "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: { name: deny, namespace: x }\nspec: {}";
    kubectl.prints("delete networkpolicies --all -n x", "", &[])?;
    kubectl.prints("apply -f -", deny, &["created"])?;
    // Addresses are allocated in order, so the next pod on node-2 gets the one after the highest.
    let on_node: Vec<_> = ["xb", "ya", "zc"].iter().filter_map(|pod| addresses.get(*pod)).collect();
    let last = on_node.iter().filter_map(|ip| ip.rsplit('.').next()?.parse::<u8>().ok()).max().context("addresses")?;
    let range = on_node.first().and_then(|ip| ip.rsplit_once('.')).context("invalid IP address")?.0;
    let next = format!("{range}.{}", last + 1);
    let script = format!(
        "while [ ! -e /tmp/end ]; do timeout 1 wget -q -O - http://{next}/ && echo reached >> /tmp/reached; done"
    );
    for source in ["y a", "y b"] {
        kubectl.prints(&format!("exec -n {source} -- sh -c '({script}) > /dev/null 2>&1 &'"), "", &[])?;
    }
    kubectl.prints("apply -f -", &pod("x", "late", 2), &["created"])?;
    kubectl.prints("wait -n x pod/late --for=condition=Ready --timeout=90s", "", &[])?;
    let ip = kubectl.prints("get -n x pod late -o jsonpath={.status.podIP}", "", &[])?;
    ensure!(ip == next, "the pod has {ip}, but {next} was probed");
    for source in ["y a", "y b"] {
        let output = kubectl.prints(
            &format!("exec -n {source} -- sh -c 'touch /tmp/end; cat /tmp/reached 2> /dev/null; true'"),
            "",
            &[],
        )?;
        ensure!(!output.contains("reached"), "reached from {source}");
    }
    kubectl.prints("delete -n x pod late --wait=false", "", &[]).map(drop)
}

/// Checks that the usual DNS egress policy controls access to DNS.
fn names(kubectl: &Kubectl) -> Result<()> {
    let policy = |name: &str, spec: &str| {
        format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{ name: {name}, namespace: x }}\nspec: {spec}"
        )
    };
    let expect_dns = |resolves: bool| {
        eventually("DNS follows the policy", IN_FORCE, || {
            let output = kubectl.prints(
                "exec -n x a -- sh -c 'timeout 2 nslookup kubernetes.default.svc.cluster.local; true'",
                "",
                &[],
            )?;
            ensure!(
                output.contains("10.43.0.1\n") == resolves || output.ends_with("10.43.0.1") == resolves,
                "{output}"
            );
            Ok(())
        })
    };
    kubectl.prints("delete networkpolicies --all -n x", "", &[])?;
    kubectl.prints("apply -f -", &policy("deny", "{ podSelector: {}, policyTypes: [Egress] }"), &["created"])?;
    expect_dns(false)?;
    kubectl.prints("apply -f -", &policy("names", rows::NAMES), &["created"])?;
    expect_dns(true)
}

/// A minimal ClusterNetworkPolicy CRD.
const DEFINITION: &str = r#"
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusternetworkpolicies.policy.networking.k8s.io
  annotations: { api-approved.kubernetes.io: "https://github.com/kubernetes-sigs/network-policy-api" }
spec:
  group: policy.networking.k8s.io
  scope: Cluster
  names: { plural: clusternetworkpolicies, singular: clusternetworkpolicy, kind: ClusterNetworkPolicy, shortNames: [cnp] }
  versions:
    - { name: v1alpha2, served: true, storage: true, schema: { openAPIV3Schema: { type: object, x-kubernetes-preserve-unknown-fields: true } } }
"#;

/// Checks that Admin and Baseline policies apply before and after the NetworkPolicy of `x`, which admits only `y`.
fn administrators(kubectl: &Kubectl, prober: &Prober) -> Result<()> {
    let cluster = |name: &str, spec: &str| {
        let subject = "subject: { namespaces: { matchLabels: { ns: x } } }";
        let policy = format!(
            "apiVersion: policy.networking.k8s.io/v1alpha2\nkind: ClusterNetworkPolicy\nmetadata: {{ name: {name} }}\nspec: {{ {subject}, {spec} }}"
        );
        eventually("the policy is created", IN_FORCE, || {
            kubectl.prints("apply -f -", &policy, &["clusternetworkpolicy"])
        })
    };
    let from = |action: &str, ns: &str| {
        format!("{{ action: {action}, from: [{{ namespaces: {{ matchLabels: {{ ns: {ns} }} }} }}] }}")
    };
    let found = |expect: [&str; 4]| {
        eventually("the policies are enforced", IN_FORCE, || {
            let found = prober.connectivity()?;
            ensure!(found == expect, "found {found:?}, expected {expect:?}");
            Ok(())
        })
    };
    let [all, none] = ["xb xc ya yb yc za zb zc", ""];
    kubectl.prints("delete networkpolicies --all -n x", "", &[])?;
    kubectl.prints("apply -f -", DEFINITION, &["created"])?;
    cluster("floor", &format!("tier: Baseline, priority: 1, ingress: [{}]", from("Deny", "z")))?;
    found(["xb xc ya yb yc", "xb xc ya yb yc", all, all])?;
    let own = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: { name: 'y', namespace: x }\nspec: { podSelector: {}, ingress: [{ from: [{ namespaceSelector: { matchLabels: { ns: 'y' } } }] }] }";
    kubectl.prints("apply -f -", own, &["created"])?;
    let only = "protocols: [{ tcp: { destinationPort: { number: 81 } } }]";
    let z = format!("{{ action: Accept, {only}, from: [{{ namespaces: {{ matchLabels: {{ ns: z }} }} }}] }}");
    let to = "{ action: Deny, name: out, to: [{ networks: [10.42.0.0/16] }] }";
    cluster("strict", &format!("tier: Admin, priority: 9, ingress: [{}, {z}], egress: [{to}]", from("Deny", "\"y\"")))?;
    found([none, "za zb zc", none, none])?;
    kubectl.prints("delete clusternetworkpolicies --all", "", &["deleted"])?;
    found(["ya yb yc", "ya yb yc", "ya yb yc za zb zc", "ya yb yc za zb zc"])
}

#[test]
fn network_policies_are_enforced() {
    let sandbox = Sandbox::start("policies", 3).unwrap();
    let kubectl = sandbox.newest("node-1");

    let mut addresses = Addresses::new();
    step("nine pods run on three nodes", || {
        addresses = start(&kubectl)?;
        ensure!(addresses.len() == 9, "{addresses:?}");
        Ok(())
    });

    let prober = Prober::start(&kubectl, &addresses).unwrap();
    for row in ROWS {
        step(row.name, || check(&kubectl, &addresses, &prober, row));
    }
    step("a pod is isolated from the moment it starts", || starts_isolated(&kubectl, &addresses));
    step("only pods that may reach kube-dns can resolve names", || names(&kubectl));
    step("Admin and Baseline policies apply before and after NetworkPolicies", || administrators(&kubectl, &prober));
    step("isolated pods stay ready, because their node can reach them", || {
        let restarted = kubectl.prints("get pods -A -l pod", "", &["1/1"])?;
        ensure!(!restarted.contains("0/1"), "{restarted}");
        Ok(())
    });
}
