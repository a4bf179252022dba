//! Tests the cluster commands away from a voter: with a kubeconfig, and on other members.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Launch, Node, Program, eventually, mesh, step};
use serde_json::{Value, json};

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The commands that the manual's role allows.
const VIEWER_COMMANDS: &[&str] =
    &["status", "status --wait", "status --actors", "volume list", "backup list", "pod-range list"];

/// Further commands that RBAC can grant.
const OPERATOR_COMMANDS: &[&str] = &["check", "inspect a --to b:80", "snapshot", "leader move", "backup now"];

/// The commands that return keys or identities.
const SECRET_COMMANDS: &[&str] = &[
    "token create",
    "token create --worker",
    "kubeconfig",
    "kubeconfig --user bob",
    "backup key",
    "backup key --generation 0",
    "backup -o -",
];

/// The commands that need an administrator, and a flag that names the cluster.
const DESTRUCTIVE_COMMANDS: &[&str] = &[
    "remove n2 --force",
    "revoke bob",
    "token revoke abc",
    "rotate begin",
    "rotate finish --force",
    "backup key --new",
    "backup adopt",
    "pod-range add 10.77.0.0/16",
    "volume move a",
    "volume restore a --force",
    "volume failover a",
    "volume cancel a",
    "volume accept a",
    "volume adopt n1:volumes/a",
];

#[test]
fn kubeconfig_runs_commands_under_rbac() {
    let cluster = start(1).unwrap();

    step("an administrator", || administrator(&cluster));
    step("the kubectl plugin", || plugin(&cluster));
    step("a viewer", || viewer(&cluster));
    step("an anonymous client", || anonymous(&cluster));
    step("an endpoint accepts only its own requests", || endpoints(&cluster));
    step("a kubeconfig that no flag names", || ambient(&cluster));
}

#[test]
fn members_forward_commands_if_they_may_vote() {
    let mut cluster = start(2).unwrap();

    step("a standby", || standby(&cluster));
    step("members that may not vote", || workers(&cluster));
    step("without a voter", || {
        cluster.nodes[0].stop()?;
        cluster.nodes[1].command("token list").run()?.fails_with(&["no voter accepted", "n1"]).map(drop)
    });
}

/// Starts a cluster with an audit log.
fn start(size: usize) -> Result<Cluster> {
    let cluster = Cluster::start(size)?;
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: RequestResponse, resources: [{group: mesh.dev}, {group: '', resources: [configmaps]}]}]}";
    std::fs::write(cluster.root().join("policy.yaml"), policy)?;

    let create =
        format!("create secret generic mesh-audit -n kube-system --from-file {}/policy.yaml", cluster.root().display());
    cluster.newest(0).becomes(&create, &["created"], LIMIT)?;

    eventually("the feature level", LIMIT, || cluster.nodes[0].command("token create --worker").run()?.prints(&[]))?;
    Ok(cluster)
}

/// Returns a command whose default data directory is `data_dir`. It cannot see a node that is installed on the host.
fn isolated(data_dir: &Path, ambient: &Path, arguments: &str) -> Program {
    let script = r#"mount -t tmpfs none /var/lib && ln -s "$0" /var/lib/mesh && exec "$@""#;
    let shell = Program::new(Path::new("unshare"), "--map-root-user --mount sh -c").arg(script).arg(data_dir);
    arguments.split(' ').fold(shell.arg(mesh()), Program::arg).env("KUBECONFIG", ambient)
}

fn remote(kubeconfig: &Path, arguments: &str) -> Program {
    Program::new(mesh(), arguments).arg("--kubeconfig").arg(kubeconfig)
}

fn admin_kubeconfig(cluster: &Cluster) -> PathBuf {
    cluster.kubeconfig(&cluster.nodes[0])
}

/// Issues a kubeconfig for a user with one RBAC rule.
fn user(cluster: &Cluster, name: &str, rule: &Value) -> Result<PathBuf> {
    let role = json!({ "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": { "name": name }, "rules": [rule] });
    cluster.newest(0).prints("create --validate=false -f -", &role.to_string(), &[])?;
    cluster.newest(0).prints(
        &format!("create clusterrolebinding {name} --clusterrole {name} --user {name}"),
        "",
        &[],
    )?;

    let text = remote(&admin_kubeconfig(cluster), &format!("kubeconfig --user {name}")).run()?.prints(&[])?;
    let path = cluster.root().join(name);
    std::fs::write(&path, text)?;
    Ok(path)
}

/// Waits until the matching events contain all the parts, and returns them.
fn audited(cluster: &Cluster, filter: &str, parts: &[&str]) -> Result<String> {
    let search = format!("audit -o json {filter}");
    eventually(filter, LIMIT, || remote(&admin_kubeconfig(cluster), &search).run()?.prints(parts))
}

fn takes_backup(cluster: &Cluster, command: impl Fn(&str) -> Program) -> Result<()> {
    let file = cluster.root().join("cluster.backup");
    command("backup --force").arg("-o").arg(&file).run()?.prints(&[])?;
    Program::new(mesh(), "backup verify").arg(file).run()?.prints(&["is intact"]).map(drop)
}

fn administrator(cluster: &Cluster) -> Result<()> {
    let ann = user(cluster, "ann", &json!({ "apiGroups": ["*"], "resources": ["*"], "verbs": ["*"] }))?;
    for command in [SECRET_COMMANDS, &["ui", "snapshot", "rotate status", "token list", "revoke bob"]].concat() {
        remote(&ann, command).run()?.prints(&[])?;
    }
    takes_backup(cluster, |command| remote(&ann, command))?;
    remote(&ann, "volume adopt n1:volumes/a").run()?.fails_with(&["no unclaimed data"])?;

    // The outcome depends on the host's disk and memory.
    let checked = remote(&ann, "check").run()?;
    ensure!(checked.stderr.contains("ran on node n1") && checked.stdout.contains("quorum"), "{checked}");

    for (host, warns) in [("api.example.test", true), ("LOCALHOST", false), ("[::1]", false)] {
        let output = remote(&ann, &format!("kubeconfig --server https://{host}:6443")).run()?;
        ensure!(output.code == Some(0) && output.stderr.contains("warning") == warns, "{output}");
    }

    // The error repeats the token, which the log must not.
    let line = remote(&ann, "token create").run()?.prints(&[])?;
    let secret = line.trim().rsplit('.').next().context("no token")?;
    remote(&ann, &format!("token revoke x{secret}")).run()?.fails_with(&["not found"])?;
    audited(cluster, "--user ann --code 422 jointokens", &["manage"])?;
    audited(cluster, "--user ann", &[&format!("!{secret}")])?;
    audited(cluster, "kubeconfigs/bob --user ann --verb create", &["sourceIPs", "mesh.dev/credential-id"])?;

    let impersonated = "create --as ann --raw /mesh/v1/admin/manage-kubeconfigs -f -";
    cluster.newest(0).prints(impersonated, r#"{"revokeUser":{"user":"eve"}}"#, &[])?;
    audited(cluster, "kubeconfigs/eve --verb revoke", &["kubernetes-admin", "impersonatedUser", "\"ann\""])?;

    remote(&ann, "revoke ann").run()?.prints(&["revoked"])?;
    eventually("the revocation", LIMIT, || remote(&ann, "token list").run()?.fails_with(&["revoked"])).map(drop)
}

fn plugin(cluster: &Cluster) -> Result<()> {
    let binary = cluster::plugin()?;
    let directory = binary.parent().context("the plugin has no directory")?;

    // The variable must not lead the plugin to the node, even on that node's machine.
    let kubectl = |arguments: &str| -> Result<Program> {
        let shell = cluster.newest(0).shell(&format!(r#"PATH="$PLUGINS:$PATH" kubectl mesh {arguments}"#))?;
        Ok(shell.env("PLUGINS", directory).env("MESH_DATA_DIR", cluster.root().join("missing")))
    };

    kubectl("status")?.run()?.prints(&["n1", "1 of 1 members reachable"])?;
    for command in [VIEWER_COMMANDS, SECRET_COMMANDS, &["ui", "events", "logs", "image list --cluster"]].concat() {
        kubectl(command)?.run()?.prints(&[])?;
    }
    for command in DESTRUCTIVE_COMMANDS {
        kubectl(command)?.run()?.fails_with(&["nothing was changed", "--context"])?;
    }
    for command in ["status --data-dir /var/lib/mesh", "volume unfence a", "image list"] {
        kubectl(command)?.run()?.fails_with(&["`mesh", "node"])?;
    }

    // The server decides what a short name stands for, and which words can be labels.
    cluster.newest(0).prints("create configmap audited", "", &[])?;
    eventually("the audit event", LIMIT, || kubectl("audit -o json cm/audited")?.run()?.prints(&["configmaps"]))?;
    let logs = kubectl("logs pod/a/b")?.run()?;
    ensure!(logs.code == Some(0) && logs.stderr.contains("no pod"), "{logs}");

    let checked = kubectl("check")?.run()?;
    ensure!(checked.stderr.contains("ran on node n1") && checked.stdout.contains("quorum"), "{checked}");

    let kubeconfig = admin_kubeconfig(cluster);
    takes_backup(cluster, |command| Program::new(&binary, command).arg("--kubeconfig").arg(&kubeconfig))?;

    let without_kubeconfig = Program::new(&binary, "status --wait").env("KUBECONFIG", cluster.root().join("missing"));
    without_kubeconfig.run()?.fails_with(&["no kubeconfig was found"]).map(drop)
}

fn viewer(cluster: &Cluster) -> Result<()> {
    let rule =
        json!({ "apiGroups": ["mesh.dev"], "resources": ["clusterstatus", "volumes"], "verbs": ["get", "list"] });
    let viewer = user(cluster, "vera", &rule)?;
    for command in VIEWER_COMMANDS {
        remote(&viewer, command).run()?.prints(&[])?;
    }
    for command in [OPERATOR_COMMANDS, SECRET_COMMANDS].concat() {
        remote(&viewer, command).run()?.fails_with(&["forbidden", "vera"])?;
    }
    remote(&viewer, "ui").run()?.prints(&["/ui/#token="])?;
    audited(cluster, "kubeconfigs --user vera --code 403", &["forbid"])?;

    let operator = user(cluster, "otto", &json!({ "apiGroups": ["mesh.dev"], "resources": ["*"], "verbs": ["*"] }))?;
    remote(&operator, "snapshot").run()?.prints(&["n1"])?;
    for command in [SECRET_COMMANDS, DESTRUCTIVE_COMMANDS].concat() {
        remote(&operator, command).run()?.fails_with(&["not a cluster administrator"])?;
    }
    Ok(())
}

fn anonymous(cluster: &Cluster) -> Result<()> {
    let mut config: Value = serde_json::from_str(&cluster.nodes[0].command("kubeconfig -o json").run()?.prints(&[])?)?;
    config["users"][0]["user"] = json!({});
    let path = cluster.root().join("anonymous");
    std::fs::write(&path, config.to_string())?;

    for command in [&["status", "volume list", "ui"], OPERATOR_COMMANDS, SECRET_COMMANDS].concat() {
        remote(&path, command).run()?.fails_with(&["forbidden", "system:anonymous"])?;
    }
    Ok(())
}

fn endpoints(cluster: &Cluster) -> Result<()> {
    for (operation, body) in [
        ("get-status", json!("recoveryKey")),
        ("get-status", json!("noSuchRequest")),
        ("list-volumes", json!({ "volumes": ["all", "cancel"] })),
        ("maintain-members", json!("down")),
        ("maintain-members", json!({ "importImages": { "path": cluster.root().join("a.tar") } })),
        ("change-volumes", json!({ "adoptData": { "node": "n1", "path": "volumes/a", "force": false } })),
    ] {
        let post = format!("create --raw /mesh/v1/admin/{operation} -f -");
        cluster.newest(0).fails_with(&post, &body.to_string(), &["does not accept"])?;
    }
    Ok(())
}

fn ambient(cluster: &Cluster) -> Result<()> {
    let kubeconfig = admin_kubeconfig(cluster);
    let missing = cluster.root().join("missing");
    let laptop = |command: &str| isolated(&missing, &kubeconfig, command);

    laptop("status").run()?.prints(&["n1"])?;
    laptop("version").run()?.prints(&["Client  mesh", "Server  mesh"])?;
    laptop("status --wait 0").run()?.fails_with(&["mesh is not running"])?;
    for command in [DESTRUCTIVE_COMMANDS, &["leader move", "upgrade --run true"]].concat() {
        laptop(command).run()?.fails_with(&["Using context", "nothing was changed", "--context"])?;
    }

    let context = cluster.newest(0).prints("config current-context", "", &[])?;
    laptop(&format!("revoke bob --context {}", context.trim())).run()?.prints(&["revoked"])?;

    isolated(&missing, &missing, "status").run()?.fails_with(&["--kubeconfig", "!mesh up"])?;
    isolated(&missing, Path::new("token: s3cret"), "status").run()?.fails_with(&["no existing file", "!s3cret"])?;
    isolated(&missing, &missing, "version").run()?.prints(&["Client", "!Server"])?;

    // A local node comes before the environment, even while it is stopped.
    isolated(&cluster.nodes[0].dir, &kubeconfig, "revoke bob").run()?.prints(&["revoked"])?;
    let stopped = tempfile::tempdir()?;
    std::fs::write(stopped.path().join("member.json"), "{}")?;
    isolated(stopped.path(), &kubeconfig, "status").run()?.fails_with(&["mesh is not running"]).map(drop)
}

fn standby(cluster: &Cluster) -> Result<()> {
    let node = &cluster.nodes[1];
    for command in [VIEWER_COMMANDS, SECRET_COMMANDS, &["revoke bob", "version"]].concat() {
        node.command(command).run()?.prints(&[])?;
    }
    takes_backup(cluster, |command| node.command(command))?;

    node.command("ui").run()?.prints(&[&node.ports.api.to_string()])?;
    node.command("events").env("KUBECONFIG", cluster.root().join("missing")).run()?.prints(&[])?;
    node.command("remove n2 --force").run()?.fails_with(&["mesh leave"])?;
    node.command("upgrade --run false").run()?.prints(&["all nodes run"])?;
    remote(&cluster.kubeconfig(node), "ping n2 -c 1").run()?.prints(&["1 received"])?;

    audited(cluster, "kubeconfigs/bob --verb create", &["mesh:local:", r#""mesh.dev/forwarded-by":"n2""#]).map(drop)
}

fn workers(cluster: &Cluster) -> Result<()> {
    for (name, token_flags, node_flags, reason) in
        [("worker", "--worker", "--voter prefer", "worker token"), ("never", "", "--voter never", "--voter never")]
    {
        let line = cluster.nodes[1].command(&format!("token create {token_flags}")).run()?.prints(&[])?;
        let mut node = Node::new(cluster.root(), name)?;
        node.launch(Launch::Join(line.trim()), node_flags)?;
        node.ready()?;

        for command in [&["volume list", "leader move"], SECRET_COMMANDS, DESTRUCTIVE_COMMANDS].concat() {
            node.command(command).run()?.fails_with(&[reason, "--kubeconfig"])?;
        }
        audited(cluster, "commands --code 403", &[&format!("system:node:{name}")])?;

        remote(&admin_kubeconfig(cluster), &format!("remove {name} --force")).run()?.prints(&["is removed"])?;
    }
    Ok(())
}
