//! Tests that authorization denies by default.
//! Spec: <https://kubernetes.io/docs/reference/access-authn-authz/rbac/>.

use std::path::PathBuf;

use anyhow::{Result, ensure};
use cluster::{Cluster, Kubectl, anonymous, clients, eventually, step};

/// How long a permission may take to reach every voter.
const SPREAD: std::time::Duration = std::time::Duration::from_secs(10);

#[test]
fn denies_what_no_role_allows() {
    let cluster = Cluster::start(3).unwrap();
    let admin = cluster.newest(0);

    step("anonymous clients can read only health and version", || anonymous_access(&cluster));
    step("an unsigned token is rejected", || {
        let forged = user(&cluster, 0, "forged", "eyJhbGciOiJub25lIn0.eyJzdWIiOiJzeXN0ZW06YWRtaW4ifQ.")?;
        forged.fails_with("get namespaces", "", &["You must be logged in"]).map(drop)
    });
    step("a ServiceAccount has no permissions until a RoleBinding grants them", || service_account(&cluster, &admin));
    step("a Role does not apply in other namespaces", || other_namespace(&cluster));
    step("users cannot grant permissions that they do not hold", || no_escalation(&cluster, &admin));
    step("a token is invalidated with its ServiceAccount", || token_is_invalidated(&cluster, &admin));
    step("a node cannot read objects unrelated to its pods", || impersonation(&admin));
}

/// Requests that anonymous clients must not be able to make.
const FORBIDDEN: [(&str, &str); 8] = [
    ("GET", "/"),
    ("GET", "/api"),
    ("GET", "/apis"),
    ("GET", "/openapi/v3"),
    ("GET", "/metrics"),
    ("GET", "/api/v1/namespaces"),
    ("POST", "/api/v1/namespaces"),
    ("DELETE", "/api/v1/namespaces/default"),
];

/// Returns a kubectl that uses this token instead of the administrator's certificate.
fn user(cluster: &Cluster, node: usize, name: &str, token: &str) -> Result<Kubectl> {
    let admin = std::fs::read_to_string(cluster.kubeconfig(&cluster.nodes[node]))?;
    let lines = admin.lines().filter(|line| !line.contains("client-"));
    let user = format!("  user:\n    token: {token}");
    let text: Vec<String> = lines.map(|line| if line == "  user:" { user.clone() } else { line.into() }).collect();
    let path: PathBuf = cluster.root().join(format!("{name}-{node}.kubeconfig"));
    std::fs::write(&path, text.join("\n"))?;
    Ok(Kubectl::new(&clients()[clients().len() - 1], cluster.root(), path))
}

fn anonymous_access(cluster: &Cluster) -> Result<()> {
    for node in &cluster.nodes {
        let kubeconfig = std::fs::read_to_string(cluster.kubeconfig(node))?;
        let send = |method: &str, path: &str| anonymous(&kubeconfig, node.ports.api, method, path, b"{}");
        for path in ["/livez", "/readyz", "/healthz", "/version"] {
            let reply = send("GET", path)?;
            ensure!(reply.code == 200, "{path}: {}", reply.text);
        }
        for (method, path) in FORBIDDEN {
            let reply = send(method, path)?;
            ensure!(reply.code == 403 && reply.text.contains("system:anonymous"), "{method} {path}: {}", reply.text);
        }
    }
    Ok(())
}

fn service_account(cluster: &Cluster, admin: &Kubectl) -> Result<()> {
    admin.prints("create namespace rbac", "", &["created"])?;
    admin.prints("create serviceaccount robot -n rbac", "", &["created"])?;
    let token = admin.prints("create token robot -n rbac", "", &["eyJ"])?;
    let robots: Vec<_> = (0..3).map(|node| user(cluster, node, "robot", token.trim())).collect::<Result<Vec<_>>>()?;
    for robot in &robots {
        let who = r#"User "system:serviceaccount:rbac:robot" cannot list resource "configmaps" in API group "" in the namespace "rbac""#;
        robot.fails_with("get configmaps -n rbac", "", &["Forbidden", who])?;
        robot.fails_with("create configmap a -n rbac --from-literal=a=b", "", &["forbidden"])?;
        robot.fails_with("get namespaces", "", &["at the cluster scope"])?;
        robot.prints("auth whoami", "", &["system:serviceaccount:rbac:robot", "system:serviceaccounts:rbac"])?;
    }
    admin.prints("create role writer -n rbac --verb=get,list,create --resource=configmaps", "", &["created"])?;
    admin.prints("create rolebinding robot -n rbac --role=writer --serviceaccount=rbac:robot", "", &["created"])?;
    for (node, robot) in robots.iter().enumerate() {
        let make = format!("create configmap by-{node} -n rbac --from-literal=a=b");
        eventually("the role reaches the node", SPREAD, || robot.prints(&make, "", &["created"]))?;
        robot.prints("get configmaps -n rbac", "", &[&format!("by-{node}")])?;
        robot.fails_with(&format!("delete configmap by-{node} -n rbac"), "", &["cannot delete resource"])?;
    }
    admin.prints("delete rolebinding robot -n rbac", "", &["deleted"])?;
    for robot in &robots {
        let refused = || robot.fails_with("get configmaps -n rbac", "", &["Forbidden"]);
        eventually("the permission is revoked", SPREAD, refused)?;
    }
    Ok(())
}

fn other_namespace(cluster: &Cluster) -> Result<()> {
    let admin = cluster.newest(1);
    admin.prints("create rolebinding robot -n rbac --role=writer --serviceaccount=rbac:robot", "", &["created"])?;
    let as_robot = "--as=system:serviceaccount:rbac:robot";
    admin.prints(&format!("get configmaps -n rbac {as_robot}"), "", &["by-0"])?;
    admin.fails_with(&format!("get configmaps -n default {as_robot}"), "", &["Forbidden", "\"default\""])?;
    admin.fails_with(&format!("get configmaps -A {as_robot}"), "", &["Forbidden", "at the cluster scope"])?;
    admin.fails_with(&format!("get secrets -n rbac {as_robot}"), "", &["Forbidden", "\"secrets\""])?;
    admin.fails_with(&format!("auth can-i get secrets -n rbac {as_robot}"), "", &[])?;
    Ok(())
}

fn no_escalation(cluster: &Cluster, admin: &Kubectl) -> Result<()> {
    admin.prints("create clusterrolebinding lead --clusterrole=view --user=lead", "", &["created"])?;
    admin.prints(
        "create role roles -n rbac --verb=get,list,create,update,patch --resource=roles,rolebindings",
        "",
        &["created"],
    )?;
    admin.prints("create rolebinding lead -n rbac --role=roles --user=lead", "", &["created"])?;
    let lead = cluster.newest(0);
    let more = "create role more -n rbac --verb=get --resource=secrets --as=lead";
    lead.fails_with(more, "", &["attempting to grant RBAC permissions not currently held", "secrets"])?;
    let bind = "create rolebinding more -n rbac --clusterrole=cluster-admin --user=lead --as=lead";
    lead.fails_with(bind, "", &["attempting to grant RBAC permissions not currently held"])?;
    lead.prints("create role same -n rbac --verb=get --resource=configmaps --as=lead", "", &["created"])?;
    Ok(())
}

fn token_is_invalidated(cluster: &Cluster, admin: &Kubectl) -> Result<()> {
    admin.prints("create serviceaccount brief -n rbac", "", &["created"])?;
    let token = admin.prints("create token brief -n rbac", "", &["eyJ"])?;
    let brief = user(cluster, 0, "brief", token.trim())?;
    brief.prints("auth whoami", "", &["brief"])?;
    admin.prints("delete serviceaccount brief -n rbac", "", &["deleted"])?;
    admin.prints("create serviceaccount brief -n rbac", "", &["created"])?;
    eventually("the token is invalidated", SPREAD, || brief.fails_with("auth whoami", "", &["nauthorized"]))?;
    Ok(())
}

/// Checks that impersonated users are authorized as themselves, and that the node authorizer restricts a node's user.
fn impersonation(admin: &Kubectl) -> Result<()> {
    let node = "--as=system:node:n1 --as-group=system:nodes";
    admin.fails_with(&format!("get secrets -A {node}"), "", &["Forbidden", "system:node:n1"])?;
    admin.fails_with(
        &format!("create clusterrolebinding x --clusterrole=cluster-admin --user=x {node}"),
        "",
        &["forbidden"],
    )?;
    admin.fails_with("get configmaps -n rbac --as=jane --as-group=people", "", &["Forbidden", "\"jane\""])?;
    Ok(())
}
