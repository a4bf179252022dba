//! The projected source `clusterTrustBundle`.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use cluster::{Kubectl, Sandbox, eventually, step};
use serde_json::{Value, json};

use super::signer::new_ca;
use super::{LIMIT, bundle, create, pod, read, wait_until_blocked};

const SIGNER: &str = "example.com/one";

/// The number of bundles in the largest pods, as in the conformance test.
const MANY: usize = 150;

#[test]
fn pods_mount_trust_bundles() -> Result<()> {
    let sandbox = Sandbox::start("trust-bundles", 1)?;
    let kubectl = &sandbox.newest("node-1");
    let cas: Vec<String> = (0..MANY).map(|i| Ok(new_ca(&format!("ca {i}"))?.0)).collect::<Result<_>>()?;

    step("a pod starts with bundles in several volumes", || {
        let bundles = [
            bundle("example.com:one:a", SIGNER, "live", &cas[0]),
            bundle("example.com:one:b", SIGNER, "live", &format!("comment\n{}{}", cas[1], cas[0])),
            bundle("example.com:one:c", SIGNER, "retired", &cas[2]),
            bundle("example.com:two:a", "example.com/two", "live", &cas[3]),
            bundle("unsigned", "", "live", &cas[4]),
        ];
        kubectl.becomes("get clustertrustbundles", &[], LIMIT)?;
        create(kubectl, &bundles)?;

        let volumes = [
            json!({ "name": "unsigned" }),
            json!({ "name": "later", "optional": true }),
            json!({ "signerName": SIGNER, "labelSelector": { "matchLabels": { "state": "live" } } }),
            json!({ "signerName": SIGNER, "labelSelector": {} }),
            json!({ "signerName": SIGNER, "optional": true }),
            json!({ "signerName": SIGNER, "labelSelector": { "matchLabels": { "state": "none" } }, "optional": true }),
        ];
        create(kubectl, &[pod("app", &volumes.map(|fields| json!([source("ca", fields)])))])?;
        kubectl.becomes("get pod app", &["Running"], LIMIT)?;
        kubectl.prints("exec app -- ls -lL /v0/ca", "", &["-rw-r--r--"])
    });

    step("a name selects one bundle", || check(kubectl, "app", "/v0/ca", &cas[4..5]));
    step("an optional name may be missing", || check(kubectl, "app", "/v1/ca", &[]));
    step("a signer and labels combine bundles", || check(kubectl, "app", "/v2/ca", &cas[..2]));
    step("an empty selector matches all bundles of the signer", || check(kubectl, "app", "/v3/ca", &cas[..3]));
    step("an optional source without a selector is empty", || check(kubectl, "app", "/v4/ca", &[]));
    step("an optional source that matches nothing is empty", || check(kubectl, "app", "/v5/ca", &[]));

    step("a required selector that matches nothing blocks the pod", || {
        let fields = json!({ "signerName": SIGNER, "labelSelector": { "matchLabels": { "state": "none" } } });
        create(kubectl, &[pod("unmatched", &[json!([source("ca", fields)])])])?;
        wait_until_blocked(kubectl, "unmatched", "matched zero ClusterTrustBundles")
    });

    step("a required name that is missing blocks the pod", || {
        create(kubectl, &[pod("missing", &[json!([source("ca", json!({ "name": "later" }))])])])?;
        wait_until_blocked(kubectl, "missing", r#"clustertrustbundle "later" not found"#)
    });

    step("pods follow new, relabeled and deleted bundles", || {
        create(kubectl, &[bundle("later", "", "live", &cas[5])])?;
        kubectl.prints("delete clustertrustbundle unsigned", "", &[])?;
        kubectl.prints("label --overwrite clustertrustbundle example.com:one:b state=retired", "", &[])?;

        eventually("the blocked pod starts", LIMIT, || check(kubectl, "missing", "/v0/ca", &cas[5..6]))?;
        eventually("the optional file is filled", LIMIT, || check(kubectl, "app", "/v1/ca", &cas[5..6]))?;
        eventually("the retired CA is removed", LIMIT, || check(kubectl, "app", "/v2/ca", &cas[..1]))?;
        check(kubectl, "app", "/v0/ca", &cas[4..5])
    });

    step("150 bundles work as files, as volumes and as one file", || many(kubectl, &cas));
    Ok(())
}

fn many(kubectl: &Kubectl, cas: &[String]) -> Result<()> {
    let name = |i| format!("example.com:many:{i}");
    let bundles: Vec<_> = (0..MANY).map(|i| bundle(&name(i), "example.com/many", "live", &cas[i])).collect();
    create(kubectl, &bundles)?;

    let sources: Vec<_> = (0..MANY).map(|i| source(&i.to_string(), json!({ "name": name(i) }))).collect();
    let merged = source("ca", json!({ "signerName": "example.com/many", "labelSelector": {} }));
    let separate: Vec<_> = sources.iter().map(|source| json!([source])).collect();
    create(kubectl, &[pod("files", &[json!(sources), json!([merged])]), pod("volumes", &separate)])?;
    kubectl.becomes("get pod files", &["Running"], LIMIT)?;
    kubectl.becomes("get pod volumes", &["Running"], LIMIT)?;

    for i in [0, MANY - 1] {
        check(kubectl, "files", &format!("/v0/{i}"), &cas[i..=i])?;
        check(kubectl, "volumes", &format!("/v{i}/{i}"), &cas[i..=i])?;
    }
    check(kubectl, "files", "/v1/ca", cas)
}

fn source(path: &str, mut fields: Value) -> Value {
    fields["path"] = path.into();
    json!({ "clusterTrustBundle": fields })
}

/// Checks that a file has each of these certificates once, and nothing else.
fn check(kubectl: &Kubectl, pod: &str, path: &str, expected: &[String]) -> Result<()> {
    let text = read(kubectl, pod, path)?;
    let blocks: Vec<&str> = text.split_inclusive("-----END CERTIFICATE-----\n").collect();
    let unique: BTreeSet<&str> = blocks.iter().copied().collect();

    ensure!(blocks.len() == expected.len() && unique == expected.iter().map(String::as_str).collect(), "{text}");
    Ok(())
}
