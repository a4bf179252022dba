//! Tests that controllers run on whichever node is the leader. Their logic has its own unit tests.

use std::fmt::Write;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Cluster, Kubectl, step};
use serde_json::json;

/// How long controllers may take on two cores shared by all nodes and clients.
const LIMIT: Duration = Duration::from_secs(30);

/// The number of objects in the namespace that is deleted while the leader dies. It is more than one run deletes.
const OBJECTS: usize = 800;

#[test]
fn controllers_work_and_survive_leader_failure() {
    let mut cluster = Cluster::start(3).unwrap();

    let kubectl = cluster.newest(0);
    step("a new namespace gets its ServiceAccount and root CA", || creates_namespace_defaults(&kubectl, "fresh"));
    step("deleted or modified defaults are restored", || restores_namespace_defaults(&kubectl));
    step("a terminating namespace reports what blocks it, and is deleted once nothing does", || held(&kubectl));
    step("background deletion removes dependents after their owner", || cascade(&kubectl, "background", false));
    step("foreground deletion removes dependents before their owner", || cascade(&kubectl, "foreground", false));
    step("orphan deletion keeps dependents", || cascade(&kubectl, "orphan", true));
    step("objects in an ownership cycle are deleted", || ownership_cycle(&kubectl));
    step("a token Secret authenticates as its account and is deleted with it", || token(&kubectl));
    step("ClusterRoles are aggregated", || aggregated(&kubectl));
    step("a large namespace is deleted although the leader dies meanwhile", || leader_dies(&mut cluster));
}

fn shows(kubectl: &Kubectl, what: &str, parts: &[&str]) -> Result<()> {
    kubectl.becomes(&format!("get {what}"), parts, LIMIT).map(drop)
}

fn gone(kubectl: &Kubectl, what: &str) -> Result<()> {
    kubectl.until(&format!("get {what}"), LIMIT, |output| output.fails_with(&["NotFound"]).map(drop))
}

fn creates_namespace_defaults(kubectl: &Kubectl, namespace: &str) -> Result<()> {
    kubectl.prints(&format!("create namespace {namespace}"), "", &["created"])?;
    shows(kubectl, &format!("serviceaccount default -n {namespace}"), &["default"])?;
    shows(kubectl, &format!("configmap kube-root-ca.crt -n {namespace} -o yaml"), &["BEGIN CERTIFICATE"])
}

fn restores_namespace_defaults(kubectl: &Kubectl) -> Result<()> {
    kubectl.prints("delete serviceaccount default -n fresh --wait=false", "", &["deleted"])?;
    shows(kubectl, "serviceaccount default -n fresh", &["default"])?;
    let corrupt = r#"patch configmap kube-root-ca.crt -n fresh --type=merge -p {"data":{"ca.crt":"spoilt"}}"#;
    kubectl.prints(corrupt, "", &["patched"])?;
    shows(kubectl, "configmap kube-root-ca.crt -n fresh -o yaml", &["BEGIN CERTIFICATE", "!spoilt"])
}

fn held(kubectl: &Kubectl) -> Result<()> {
    let holder = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": { "name": "holder", "namespace": "fresh", "finalizers": ["example.com/hold"] },
    });
    kubectl.prints("create -f -", &holder.to_string(), &["created"])?;
    kubectl.prints("delete namespace fresh --wait=false", "", &["deleted"])?;
    let expected = [
        "Some resources are remaining: configmaps. has 1 resource instances",
        "Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances",
    ];
    shows(kubectl, "namespace fresh -o json", &expected)?;
    let free = r#"patch configmap holder -n fresh --type=merge -p {"metadata":{"finalizers":null}}"#;
    kubectl.prints(free, "", &["patched"])?;
    gone(kubectl, "namespace fresh")
}

fn cascade(kubectl: &Kubectl, how: &str, stays: bool) -> Result<()> {
    kubectl.prints(&format!("create configmap owner-{how} -n default"), "", &["created"])?;
    let uid =
        kubectl.prints(&format!("get configmap owner-{how} -n default -o jsonpath={{.metadata.uid}}"), "", &[])?;
    let owner = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "name": format!("owner-{how}"), "uid": uid.trim(),
        "blockOwnerDeletion": true,
    });
    let metadata = json!({ "name": format!("owned-{how}"), "namespace": "default", "ownerReferences": [owner] });
    let owned = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata });
    kubectl.prints("create -f -", &owned.to_string(), &["created"])?;
    kubectl.prints(&format!("delete configmap owner-{how} -n default --cascade={how}"), "", &["deleted"])?;
    let secret = format!("secret owned-{how} -n default");
    if stays { shows(kubectl, &format!("{secret} -o yaml"), &["!ownerReferences"]) } else { gone(kubectl, &secret) }
}

fn ownership_cycle(kubectl: &Kubectl) -> Result<()> {
    let names = ["ring-a", "ring-b", "ring-c"];
    let mut uids = Vec::new();
    for name in names {
        kubectl.prints(&format!("create configmap {name} -n default"), "", &["created"])?;
        uids.push(kubectl.prints(
            &format!("get configmap {name} -n default -o jsonpath={{.metadata.uid}}"),
            "",
            &[],
        )?);
    }
    for (at, name) in names.iter().enumerate() {
        let before = (at + names.len() - 1) % names.len();
        let owner = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "name": names[before], "uid": uids[before].trim(),
            "controller": true, "blockOwnerDeletion": true,
        });
        let patch = json!({ "metadata": { "ownerReferences": [owner] } });
        kubectl.prints(&format!("patch configmap {name} -n default --type=merge -p {patch}"), "", &["patched"])?;
    }
    kubectl.prints("delete configmap ring-a -n default --cascade=foreground --wait=false", "", &["deleted"])?;
    names.iter().try_for_each(|name| gone(kubectl, &format!("configmap {name} -n default")))
}

fn token(kubectl: &Kubectl) -> Result<()> {
    kubectl.prints("create serviceaccount robot -n default", "", &["created"])?;
    let annotations = json!({ "kubernetes.io/service-account.name": "robot" });
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
        "metadata": { "name": "robot-token", "namespace": "default", "annotations": annotations },
    });
    kubectl.prints("create -f -", &secret.to_string(), &["created"])?;
    let secret = "secret robot-token -n default";
    shows(kubectl, &format!("{secret} -o jsonpath={{.data}}"), &["ca.crt", "ZGVmYXVsdA==", "token"])?;
    let token =
        kubectl.prints(&format!("get {secret} -o go-template={{{{.data.token|base64decode}}}}"), "", &["eyJ"])?;
    let review = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": { "token": token.trim() },
    });
    let user = "username: system:serviceaccount:default:robot";
    kubectl.prints("create -f - -o yaml", &review.to_string(), &["authenticated: true", user])?;
    shows(kubectl, &format!("{secret} -o jsonpath={{.metadata.labels}}"), &["legacy-token-last-used"])?;
    kubectl.prints("delete serviceaccount robot -n default", "", &["deleted"])?;
    gone(kubectl, secret)?;
    kubectl.prints("create -f - -o yaml", &review.to_string(), &["Token has been invalidated"]).map(drop)
}

fn aggregated(kubectl: &Kubectl) -> Result<()> {
    kubectl.prints("create clusterrole whole --aggregation-rule=part-of=whole", "", &["created"])?;
    let part = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": { "name": "part", "labels": { "part-of": "whole" } },
        "rules": [{ "verbs": ["get"], "apiGroups": [""], "resources": ["nodes"] }],
    });
    kubectl.prints("create -f -", &part.to_string(), &["created"])?;
    shows(kubectl, "clusterrole whole -o jsonpath={.rules}", &[r#""resources":["nodes"]"#])
}

fn leader_dies(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader()?;
    let kubectl = cluster.newest((leader + 1) % cluster.nodes.len());
    kubectl.prints("create namespace full", "", &["created"])?;
    let mut objects = String::new();
    for number in 0..OBJECTS {
        let metadata = json!({ "name": format!("c{number}"), "namespace": "full" });
        writeln!(objects, "---\n{}", json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata }))?;
    }
    // Skip client-side validation, which rereads the whole OpenAPI document for each object.
    kubectl.prints("create --validate=false -f - -o name", &objects, &["configmap/c0"])?;
    kubectl.prints("delete namespace full --wait=false", "", &["deleted"])?;
    let left = kubectl.until("get configmaps -n full -o name", LIMIT, |output| {
        let left = output.prints(&[])?.lines().count();
        ensure!(left < OBJECTS, "{left} are left");
        Ok(left)
    })?;
    cluster.nodes[leader].kill9()?;
    println!("    {left} of {OBJECTS} objects were left when the leader died");
    gone(&kubectl, "namespace full")?;
    let rest = kubectl.prints("get configmaps -n full -o name", "", &[])?;
    ensure!(rest.trim().is_empty(), "objects remain in a deleted namespace: {rest}");
    creates_namespace_defaults(&kubectl, "after")
}
