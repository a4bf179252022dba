//! Tests image pulls from registries that require authentication, from other nodes, and of pushed images.
//! Spec: <https://kubernetes.io/docs/tasks/configure-pod-container/pull-image-private-registry/>.

mod distribution;
mod k3s_registries;
mod load;
mod power_cut;

use std::fs;

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, Registry, Sandbox, becomes, row, step, with};
use serde_json::json;
use testkit::image::Image;

/// The private image, as addressed from the registry's node.
const PRIVATE: &str = "127.0.0.1:5000/team/app:1";

/// The same image in the token-auth registry.
const BY_TOKEN: &str = "127.0.0.1:5002/team/app:1";

/// Returns the JSON of a pod that sleeps indefinitely.
fn pod(name: &str, policy: &str, secrets: &[&str]) -> String {
    pod_of(PRIVATE, name, policy, secrets)
}

fn pod_of(image: &str, name: &str, policy: &str, secrets: &[&str]) -> String {
    let secrets: Vec<_> = secrets.iter().map(|name| json!({ "name": name })).collect();
    let container = json!({ "name": "c", "image": image, "imagePullPolicy": policy, "command": ["sleep", "1000000"] });
    // Run on the registry's node.
    let spec = json!({ "nodeName": "node-1", "terminationGracePeriodSeconds": 0, "imagePullSecrets": secrets, "containers": [container] });
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec }).to_string()
}

fn run(kubectl: &Kubectl, rows: &[KubectlCase]) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, "a"))
}

/// Creates a pod and runs these checks.
fn create_and_check(kubectl: &Kubectl, namespace: &str, pod: &str, rows: &[KubectlCase]) -> Result<()> {
    kubectl.prints(&format!("create -n {namespace} -f -"), pod, &["created"])?;
    rows.iter().try_for_each(|row| row.run(kubectl, namespace))
}

/// Creates pull secrets with the right password, with a wrong one, and for another registry.
fn secrets(kubectl: &Kubectl, registry: &Registry) -> Result<()> {
    let [server, user, password] = registry.credentials();
    for (name, server, password) in
        [("right", server, password), ("wrong", server, "a-guess"), ("elsewhere", "127.0.0.1:5001", password)]
    {
        let whose = format!("--docker-server={server} --docker-username={user} --docker-password={password}");
        for namespace in ["a", "b"] {
            kubectl.prints(
                &format!("create secret docker-registry {name} -n {namespace} {whose}"),
                "",
                &["created"],
            )?;
        }
    }
    let legacy = json!({ server: { "username": user, "password": password } }).to_string();
    let create = "create secret generic legacy -n a --type=kubernetes.io/dockercfg";
    kubectl.prints(&format!("{create} '--from-literal=.dockercfg={legacy}'"), "", &["created"]).map(drop)
}

/// Checks failed pulls before the image is on the node.
fn refused(kubectl: &Kubectl) -> Result<()> {
    for (name, secret, message) in [
        ("nobody", None, "no basic auth credentials"),
        ("stranger", Some("elsewhere"), "no basic auth credentials"),
        ("guesser", Some("wrong"), "server message: unauthorized: authentication required"),
    ] {
        let secrets: Vec<&str> = secret.into_iter().collect();
        kubectl.prints("create -n a -f -", &pod(name, "IfNotPresent", &secrets), &["created"])?;
        let describe = format!("describe -n a pod {name}");
        let parts = [
            "Failed to pull image \"127.0.0.1:5000/team/app:1\"",
            "pull access denied, repository does not exist or may require authorization",
            message,
            "Error: ErrImagePull",
            "Back-off pulling image",
        ];
        kubectl.becomes(&describe, &parts, std::time::Duration::from_secs(60))?;
    }
    run(kubectl, &[becomes("get -n NS pods", &["ImagePullBackOff"])])
}

const READY: &[KubectlCase] = &[row("wait -n NS --for=condition=Ready pod/asks --timeout=90s", &["condition met"])];

const MISSING_SECRET_REPORTED: &[KubectlCase] = &[
    row("wait -n NS --for=condition=Ready pod/asks --timeout=90s", &["condition met"]),
    row(
        "describe -n NS pod asks",
        &[
            "FailedToRetrieveImagePullSecret",
            "Unable to retrieve some image pull secrets (none); attempting to pull the image may not succeed.",
            "Successfully pulled image \"127.0.0.1:5000/team/app:1\"",
        ],
    ),
];

const GONE: &[KubectlCase] = &[row("delete -n NS pod asks", &["deleted"])];

/// Checks that a cached private image is usable only by pods that could pull it.
fn cached_image(kubectl: &Kubectl) -> Result<()> {
    run(kubectl, GONE)?;
    let denied = &[
        becomes("describe -n NS pod asks", &["Failed to pull image", "no basic auth credentials"]),
        row("delete -n NS pod asks", &["deleted"]),
    ];
    create_and_check(kubectl, "a", &pod("asks", "IfNotPresent", &[]), denied)?;
    let never = &[becomes("get -n NS pod asks", &["ErrImageNeverPull"]), row("delete -n NS pod asks", &["deleted"])];
    create_and_check(kubectl, "a", &pod("asks", "Never", &[]), never)?;
    let present =
        "Container image \"127.0.0.1:5000/team/app:1\" already present on machine and can be accessed by the pod";
    create_and_check(kubectl, "a", &pod("asks", "IfNotPresent", &["wrong", "none", "right"]), READY)?;
    kubectl.prints("describe -n a pod asks", "", &[present, "FailedToRetrieveImagePullSecret"])?;
    run(kubectl, GONE)
}

/// Pods inherit their ServiceAccount's pull secrets.
const ACCOUNT: &[KubectlCase] = &[
    row("patch -n NS serviceaccount default -p '{\"imagePullSecrets\":[{\"name\":\"right\"}]}'", &["patched"]),
    with("create -n NS -f -", PULLING_POD, &["created"]),
    row("wait -n NS --for=condition=Ready pod/asks --timeout=90s", &["condition met"]),
    row("get -n NS pod asks -o jsonpath={.spec.imagePullSecrets[*].name}", &["right"]),
];

const PULLING_POD: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"asks"},"spec":{"nodeName":"node-1",
  "terminationGracePeriodSeconds":0,
  "containers":[{"name":"c","image":"127.0.0.1:5000/team/app:1","imagePullPolicy":"Always","command":["sleep","1000000"]}]}}"#;

/// An image that is imported only on the first node.
const IMPORTED: &str = "example.test/imported:1";

/// One pod on each node.
const SPREAD: &str = r#"{"apiVersion":"apps/v1","kind":"Deployment","metadata":{"name":"spread"},"spec":{"replicas":3,
  "selector":{"matchLabels":{"app":"spread"}},"template":{"metadata":{"labels":{"app":"spread"}},"spec":{
    "terminationGracePeriodSeconds":0,
    "topologySpreadConstraints":[{"maxSkew":1,"topologyKey":"kubernetes.io/hostname","whenUnsatisfiable":"DoNotSchedule",
      "labelSelector":{"matchLabels":{"app":"spread"}}}],
    "containers":[{"name":"c","image":"example.test/imported:1","command":["sleep","1000000"]}]}}}}"#;

/// A pod on another node that needs the private image.
const ELSEWHERE: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"elsewhere"},"spec":{"nodeName":"node-2",
  "terminationGracePeriodSeconds":0,"imagePullSecrets":[{"name":"right"}],
  "containers":[{"name":"c","image":"127.0.0.1:5000/team/app:1"}]}}"#;

/// A pod with `imagePullPolicy: Never`, created before any other node has the image.
const NEVER: &str = r#"{"apiVersion":"v1","kind":"Pod","metadata":{"name":"never"},"spec":{"nodeName":"node-2",
  "terminationGracePeriodSeconds":0,
  "containers":[{"name":"c","image":"example.test/imported:1","imagePullPolicy":"Never"}]}}"#;

const SHARED: &[KubectlCase] = &[
    with("create -n NS -f -", NEVER, &["created"]),
    becomes("get -n NS pod never", &["ErrImageNeverPull"]),
    with("create -n NS -f -", SPREAD, &["created"]),
    row("rollout status -n NS deployment/spread --timeout=120s", &["successfully rolled out"]),
    row("get -n NS pods -l app=spread -o wide", &["node-1", "node-2", "node-3"]),
    // Node-1 pulled the image with credentials, so it does not share it, and this node has no registry.
    with("create -n NS -f -", ELSEWHERE, &["created"]),
    becomes("describe -n NS pod elsewhere", &["Failed to pull image", "Connection refused"]),
];

/// Tests a registry that delegates authentication to a token server.
fn by_token(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    run(kubectl, GONE)?;
    let registry = Registry::start_with_tokens(sandbox.root(), &sandbox.namespace("node-1"))?;
    registry.put("team/app", "1", Image::busybox(BY_TOKEN)?)?;
    let [server, user, password] = registry.credentials();
    let whose = format!("--docker-server={server} --docker-username={user} --docker-password={password}");
    kubectl.prints(&format!("create secret docker-registry tokens -n a {whose}"), "", &["created"])?;
    let denied = &[
        becomes("describe -n NS pod asks", &["failed to fetch anonymous token: unexpected status: 401 Unauthorized"]),
        row("delete -n NS pod asks", &["deleted"]),
    ];
    create_and_check(kubectl, "a", &pod_of(BY_TOKEN, "asks", "Always", &[]), denied)?;
    ensure!(registry.issued_scopes().is_empty(), "{:?}", registry.issued_scopes());
    create_and_check(kubectl, "a", &pod_of(BY_TOKEN, "asks", "Always", &["tokens"]), READY)?;
    let given = registry.issued_scopes();
    ensure!(!given.is_empty() && given.iter().all(|scope| scope == "repository:team/app:pull"), "{given:?}");
    run(kubectl, GONE)
}

/// Checks that no password appears in the log or in Events.
fn no_password_leaks(sandbox: &Sandbox, kubectl: &Kubectl, registry: &Registry) -> Result<()> {
    let [_, _, password] = registry.credentials();
    let log = fs::read_to_string(sandbox.node_dir("node-1").join("mesh.log"))?;
    let events = kubectl.prints("get events -A -o yaml", "", &[])?;
    for secret in [password, "a-guess"] {
        ensure!(!log.contains(secret) && !events.contains(secret), "{secret:?} was leaked");
    }
    Ok(())
}

#[test]
fn private_images_need_credentials() {
    let sandbox = Sandbox::start("images", 3).unwrap();
    let registry = Registry::start(sandbox.root(), &sandbox.namespace("node-1")).unwrap();
    registry.put("team/app", "1", Image::busybox(PRIVATE).unwrap().file("etc/whose", b"ours", 0o644).unwrap()).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("pull secrets of all kinds are created", || {
        run(&kubectl, &[row("create namespace a", &[]), row("create namespace b", &[])])?;
        secrets(&kubectl, &registry)
    });
    step("pulls fail without the right credentials", || refused(&kubectl));
    step("a second matching secret works, and a missing Secret is reported", || {
        create_and_check(
            &kubectl,
            "a",
            &pod("asks", "IfNotPresent", &["none", "wrong", "right"]),
            MISSING_SECRET_REPORTED,
        )
    });
    step("a cached image is usable only by pods that could pull it", || cached_image(&kubectl));
    step("the legacy secret format also works", || {
        create_and_check(&kubectl, "a", &pod("asks", "Always", &["legacy"]), READY)
    });
    step("pods inherit their ServiceAccount's pull secrets", || {
        ACCOUNT.iter().try_for_each(|row| row.run(&kubectl, "b"))
    });
    step("a token-auth registry works through its token server", || by_token(&sandbox, &kubectl));
    let imported = Image::busybox(IMPORTED).unwrap();
    sandbox.import_on(&["node-1".into()], "imported", imported).unwrap();
    step("an image imported on one node runs on all, but private images are not shared", || run(&kubectl, SHARED));
    step("no password is leaked", || no_password_leaks(&sandbox, &kubectl, &registry));
    step("a site pulls a public layer once", || distribution::layer_is_pulled_once(&sandbox, &kubectl));
    step("RBAC decides who may push a name", || distribution::push_is_authorized(&sandbox, &kubectl));
    step("a pushed image survives its receiver", || distribution::pushed_image_survives(&sandbox, &kubectl));
}

#[test]
fn waiting_pod_starts_after_image_import() {
    let sandbox = Sandbox::start("imported", 1).unwrap();
    let kubectl = sandbox.newest("node-1");
    let image = "mesh.test/late:1";
    let waits = [becomes("get -n NS pod late", &["ErrImageNeverPull"])];
    create_and_check(&kubectl, "default", &pod_of(image, "late", "Never", &[]), &waits).unwrap();
    sandbox.import("late", Image::busybox(image).unwrap()).unwrap();
    // The timeout is shorter than the kubelet's next resync.
    kubectl.prints("wait --for=condition=Ready pod/late --timeout=30s", "", &["condition met"]).unwrap();
}
