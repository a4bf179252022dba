//! The kinds and fields that the previous release lacks, as clients see them during an upgrade and a rollback.

use std::path::{Path, PathBuf};

use anyhow::Result;
use cluster::{BUSYBOX, Sandbox, mesh, step};

use super::LIMIT;
use crate::upgrade::upgrade;

const NEW_RESOURCES: [&str; 4] =
    ["clustertrustbundles", "devicetaintrules", "podcertificaterequests", "storageversionmigrations"];

const POD: &str = "
apiVersion: v1
kind: Pod
metadata: { name: trusting }
spec:
  containers:
    - name: app
      image: IMAGE
      command: [sleep, '10000']
      volumeMounts: [{ name: trust, mountPath: /trust }]
  volumes:
    - name: trust
      projected:
        sources:
          - clusterTrustBundle: { signerName: kubernetes.io/kube-apiserver-serving, labelSelector: {}, path: ca.pem }
";

#[test]
fn additions_wait_for_every_member_and_allow_a_rollback_until_used() {
    let previous = PathBuf::from(std::env::var_os("MESH_PREVIOUS_BIN").expect("run `cargo xtask upgrade-test`"));
    let sandbox = Sandbox::start_with(&previous, "additions", 3).unwrap();
    let kubectl = sandbox.newest("node-1");
    let pod = POD.replace("IMAGE", BUSYBOX);
    let install = |node: &str, binary: &Path| upgrade(&sandbox, node, binary);

    step("with one old member, they are not served, and a pod that needs one is rejected", || {
        install("node-1", mesh())?;
        install("node-2", mesh())?;
        serves(&sandbox, false)?;
        kubectl.fails_with("create -f -", &pod, &["clusterTrustBundle", "upgrade or remove node-3"])
    });

    step("they are served once the last member is upgraded", || {
        install("node-3", mesh())?;
        serves(&sandbox, true)?;
        kubectl.becomes("get clustertrustbundles", &["kubernetes.io/kube-apiserver-serving"], LIMIT)
    });

    step("a member can be rolled back, which hides them again", || {
        install("node-3", &previous)?;
        serves(&sandbox, false)?;
        sandbox.newest("node-3").prints("create namespace after-rollback", "", &["created"])
    });

    step("their first use activates the feature level", || {
        install("node-3", mesh())?;
        serves(&sandbox, true)?;
        kubectl.prints("create -f -", &pod, &["created"])?;
        kubectl.becomes("get pod trusting", &["Running"], LIMIT)?;
        kubectl.prints("exec trusting -- cat /trust/ca.pem", "", &["BEGIN CERTIFICATE"])?;
        sandbox.on("node-3", "status -o json").run()?.prints(&["\"featureLevel\": 8"])
    });

    step("the previous release then does not start, and the new one still does", || {
        let error = install("node-3", &previous).expect_err("the previous release started");
        anyhow::ensure!(format!("{error:#}").contains("feature level 8"), "{error:#}");
        sandbox.dev("start node-3")?;
        sandbox.newest("node-3").becomes("get nodes", &["node-3", "!NotReady"], LIMIT)
    });
}

/// Waits until the discovery of an upgraded voter has all additions, or none.
fn serves(sandbox: &Sandbox, is_served: bool) -> Result<()> {
    let kubectl = sandbox.newest("node-1");
    let expect = |part: &str| if is_served { part.to_owned() } else { format!("!{part}") };

    let resources = NEW_RESOURCES.map(expect);
    kubectl.becomes("api-resources -o name", &resources.each_ref().map(String::as_str), LIMIT)?;
    kubectl.prints("api-versions", "", &["metrics.k8s.io/v1beta1", &expect("metrics.k8s.io/v1\n")])?;

    let emulated = api_version::MINOR - u32::from(!is_served);
    kubectl.prints("get --raw /version", "", &[&format!("\"emulationMinor\": \"{emulated}\"")]).map(drop)
}
