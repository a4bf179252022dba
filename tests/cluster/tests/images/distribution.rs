//! Tests layer sharing within a site, and `mesh image push`.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{CountingRegistry, Kubectl, Program, Sandbox, becomes, eventually, mesh, row};
use serde_json::{Value, json};
use testkit::image::Image;

use super::{create_and_check, pod_of};

/// The name of the pushed image in the cluster.
const PUSHED: &str = "mesh.internal/a/team/app:1";

/// How long the remaining voters may take to elect a leader.
const FAILOVER_LIMIT: Duration = Duration::from_secs(60);

/// Lets jane push new names to one namespace.
const PUSHER: &str = r#"{"apiVersion":"rbac.authorization.k8s.io/v1","kind":"Role","metadata":{"name":"pusher"},
  "rules":[{"apiGroups":["mesh.dev"],"resources":["images"],"verbs":["create","list"]}]}"#;

/// Starts a pod on every node at once, and checks that the registry sends the layer only once.
pub(super) fn layer_is_pulled_once(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let namespaces: Vec<_> = sandbox.names().iter().map(|node| sandbox.namespace(node)).collect();
    let image = Image::busybox(CountingRegistry::IMAGE)?.file("etc/version", b"public", 0o644)?;
    let registry = CountingRegistry::start(sandbox.root(), &namespaces, image)?;
    let pods = sandbox.names().into_iter().map(|node| pod_on(&node, CountingRegistry::IMAGE, &node, "IfNotPresent"));
    kubectl.prints("create -n a -f -", &pods.collect::<Result<String>>()?, &["created"])?;
    kubectl.prints("wait -n a --for=condition=Ready pod/node-1 pod/node-2 pod/node-3 --timeout=90s", "", &[])?;
    let counts = registry.counts();
    ensure!(counts.layers == 1 && counts.manifests >= namespaces.len(), "{counts:?}");
    Ok(())
}

/// Checks who may push, and that only missing layers are uploaded. Leaves [`PUSHED`] in the cluster.
pub(super) fn push_is_authorized(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let jane = sandbox.root().join("jane.kubeconfig");
    fs::write(&jane, sandbox.on("node-3", "kubeconfig --user jane").run()?.prints(&[])?)?;
    let first = archive(sandbox, "first")?;
    let second = archive(sandbox, "second")?;
    let push = |arguments: &str, archive: &Path| image(&jane, &format!("push {arguments}")).arg(archive).run();
    push("-n a", &first)?.fails_with(&[r#"User "jane" cannot create resource "images" in API group "mesh.dev""#])?;
    kubectl.prints("create -n a -f -", PUSHER, &["created"])?;
    kubectl.prints("create -n a rolebinding pusher --role=pusher --user=jane", "", &["created"])?;
    let mut damaged = fs::read(&first)?;
    let middle = damaged.len() / 2;
    damaged[middle] ^= 1;
    image(&jane, "push -n a").input(damaged).run()?.fails_with(&["does not match its digest"])?;
    image(&jane, "push -n a -").input(fs::read(&first)?).run()?.prints(&[PUSHED, "uploaded 1 of 1 layers"])?;
    push("-n a --name copy", &first)?.prints(&["mesh.internal/a/copy:latest", "uploaded 0 of 1 layers"])?;
    push("-n a", &second)?.fails_with(&[r#"cannot update resource "images""#])?;
    push("-n b", &first)?.fails_with(&[r#"in the namespace "b""#])?;
    image(&jane, "remove --cluster -n a copy").run()?.fails_with(&["cannot delete"])?;
    image(&jane, "list --cluster -n a").run()?.prints(&[PUSHED, "jane"])?;
    Ok(())
}

/// Kills the node that received [`PUSHED`], and then runs, replaces and removes the image.
pub(super) fn pushed_image_survives(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    sandbox.dev("kill node-3")?;
    eventually("a write succeeds", FAILOVER_LIMIT, || {
        kubectl.prints("label --overwrite namespace a survived=yes", "", &[])
    })?;
    let run = |name: &str, policy: &str, version: &str| {
        kubectl.prints("create -n b -f -", &pod_on("node-2", PUSHED, name, policy)?, &["created"])?;
        kubectl.prints(&format!("wait -n b --for=condition=Ready pod/{name} --timeout=90s"), "", &[])?;
        kubectl.prints(&format!("exec -n b {name} -- cat /etc/version"), "", &[version])
    };
    run("pushed", "IfNotPresent", "first")?;
    let admin = sandbox.kubeconfig("node-1");
    image(&admin, "push -n a").arg(archive(sandbox, "second")?).run()?.prints(&[PUSHED])?;
    run("replaced", "Always", "second")?;
    // A name that is already gone fails the command, but does not stop it.
    let removal = image(&admin, "remove --cluster gone:1").arg(PUSHED).run()?;
    ensure!(removal.stdout.contains(&format!("image {PUSHED} removed")), "{removal}");
    removal.fails_with(&["gone:1", "not found"])?;
    let rows =
        [becomes("describe -n NS pod removed", &["team/app:1: not found"]), row("delete -n NS pod removed", &[])];
    create_and_check(kubectl, "b", &pod_of(PUSHED, "removed", "Always", &[]), &rows)
}

fn pod_on(node: &str, image: &str, name: &str, policy: &str) -> Result<String> {
    let mut pod: Value = serde_json::from_str(&pod_of(image, name, policy, &[]))?;
    *pod.pointer_mut("/spec/nodeName").context("no node name")? = json!(node);
    Ok(pod.to_string())
}

fn archive(sandbox: &Sandbox, version: &str) -> Result<PathBuf> {
    let path = sandbox.root().join(format!("{version}.tar"));
    Image::busybox("example.test/team/app:1")?.file("etc/version", version.as_bytes(), 0o644)?.write(&path)?;
    Ok(path)
}

/// Returns a `mesh image` command that has only a kubeconfig, as on a machine that is not a member.
fn image(kubeconfig: &Path, arguments: &str) -> Program {
    Program::new(mesh(), &format!("image {arguments}")).env("KUBECONFIG", kubeconfig)
}
