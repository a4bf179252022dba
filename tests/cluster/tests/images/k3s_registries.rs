//! Tests pulls through the mirrors of a `registries.yaml`.

use std::fs;
use std::time::Duration;

use cluster::{Registry, Sandbox, eventually, mesh, step};
use serde_json::json;
use testkit::image::Image;

use super::{GONE, READY, create_and_check, pod_of, run};

/// The registry in the images' names. Nothing listens there.
const UPSTREAM: &str = "127.0.0.1:5009";

/// How long an Event or a problem may take to appear on a busy machine.
const REPORT_LIMIT: Duration = Duration::from_secs(60);

fn registries_yaml(key: &str, mirror: &Registry) -> String {
    let [address, user, password] = mirror.credentials();
    format!(
        r#"
mirrors:
  "{key}":
    endpoint:
      - "http://{address}"
    rewrite:
      "^team/(.*)": "cache/team-$1"
configs:
  "{address}":
    auth:
      username: {user}
      password: {password}
"#
    )
}

#[test]
fn pulls_through_a_mirror_with_a_rewrite_and_credentials() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("registries.yaml");
    let config = dir.path().join("mesh.yaml");
    fs::write(&config, json!({ "containerd": { "registriesFiles": [file] } }).to_string()).unwrap();

    let sandbox = Sandbox::start_as(mesh(), "mirrors", &format!("--nodes 2 --config {}", config.display())).unwrap();
    let kubectl = sandbox.newest("node-1");
    let basic = Registry::start(sandbox.root(), &sandbox.namespace("node-1")).unwrap();
    let tokens = Registry::start_with_tokens(sandbox.root(), &sandbox.namespace("node-1")).unwrap();
    kubectl.prints("create namespace a", "", &["created"]).unwrap();

    for (name, key, mirror) in [("basic", UPSTREAM, &basic), ("tokens", "*", &tokens)] {
        step(&format!("a pod without Secrets pulls through the mirror of {key}"), || {
            let image = format!("{UPSTREAM}/team/{name}:1");
            mirror.put(&format!("cache/team-{name}"), "1", Image::busybox(&image)?)?;
            fs::write(&file, registries_yaml(key, mirror))?;

            create_and_check(&kubectl, "a", &pod_of(&image, "asks", "Always", &[]), READY)?;
            run(&kubectl, GONE)
        });
    }

    let image = format!("{UPSTREAM}/team/basic:1");
    step("a node that cannot use the mirror gets no copy of the image", || {
        let pod = pod_of(&image, "elsewhere", "IfNotPresent", &[]).replace("node-1", "node-2");
        kubectl.prints("create -n a -f -", &pod, &["created"])?;
        kubectl.becomes("describe -n a pod elsewhere", &["Failed to pull image"], REPORT_LIMIT).map(drop)
    });

    step("an invalid file stops pulls and is reported, but local images still run", || {
        fs::write(&file, "configs: hidden-password")?;
        let report = ["registries.yaml: line 1", "!hidden-password"];

        kubectl.prints("create -n a -f -", &pod_of(&image, "blocked", "Always", &[]), &["created"])?;
        kubectl.becomes("describe -n a pod blocked", &report, REPORT_LIMIT)?;
        eventually("the problem is listed", REPORT_LIMIT, || sandbox.on("node-1", "status").run()?.prints(&report))?;

        create_and_check(&kubectl, "a", &pod_of(&image, "asks", "IfNotPresent", &[]), READY)
    });
}
