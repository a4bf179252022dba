//! Tests DeviceTaintRules: their API, and their effect on pods that use the driver's devices.

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, device_driver, fails, row, step, with};
use serde_json::{Value, json};
use testkit::image::Image;

use super::{DRIVER, LIMIT, all};

const RULES: &str = "/apis/resource.k8s.io/v1/devicetaintrules";

/// A rule without a selector, which taints no device.
const IDLE: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: { name: idle, labels: { test: api } }
spec: { taint: { key: example.com/idle, effect: NoSchedule } }
";

const CREATED: &[KubectlCase] = &[
    row("get --raw /apis/resource.k8s.io/v1", &[r#""devicetaintrules""#, r#""devicetaintrules/status""#]),
    with("create -f -", IDLE, &["devicetaintrule.resource.k8s.io/idle created"]),
    fails("create -f -", IDLE, &["AlreadyExists"]),
    row("get devicetaintrules -l test=api", &["KEY", "VALUE", "EFFECT", "TIMEADDED", "example.com/idle", "NoSchedule"]),
    row("get devicetaintrules -l test=other -o name", &["!idle"]),
    // From here on the controller has nothing more to write, so replacing the rule cannot conflict with it.
    becomes("get devicetaintrule idle -o jsonpath={.status.conditions}", &["EvictionInProgress", "OtherEffect"]),
];

const PATCHED: &[KubectlCase] = &[
    row(
        r#"patch devicetaintrule idle -o jsonpath={.spec.taint.value} -p '{"spec":{"taint":{"value":"strategic"}}}'"#,
        &["strategic"],
    ),
    row(
        r#"patch devicetaintrule idle -o jsonpath={.spec.taint.value} --type merge -p '{"spec":{"taint":{"value":"merged"}}}'"#,
        &["merged"],
    ),
    row(
        r#"patch devicetaintrule idle -o jsonpath={.spec.taint.value} --type json -p '[{"op":"remove","path":"/spec/taint/value"}]'"#,
        &["!merged"],
    ),
    with("apply --server-side -f -", IDLE, &["serverside-applied"]),
    becomes("get devicetaintrule idle -o jsonpath={.status.conditions[0].observedGeneration}", &["5"]),
    row(
        r#"patch devicetaintrule idle --subresource status -o jsonpath={.status.conditions[*].type} -p '{"status":{"conditions":[{"type":"Patched","status":"True","reason":"Test","message":"","lastTransitionTime":"2001-02-03T04:05:06Z"}]}}'"#,
        &["EvictionInProgress", "Replaced", "Patched"],
    ),
];

const DELETED: &[KubectlCase] = &[
    row("delete devicetaintrule idle", &["deleted"]),
    fails("get devicetaintrule idle", "", &["NotFound"]),
    with("create -f -", IDLE, &["created"]),
    row("delete --raw /apis/resource.k8s.io/v1/devicetaintrules?labelSelector=test%3Dapi", &["idle"]),
    row("get devicetaintrules -o name", &["!idle"]),
];

const PODS: &str = include_str!("tainted.yaml");

const MAINTENANCE: &str = "
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: { name: maintenance }
spec:
  deviceSelector: { driver: gpu.example.com, pool: node-1 }
  taint: { key: example.com/maintenance, effect: None }
";

const CONDITION: &str = "get devicetaintrule maintenance -o jsonpath={.status.conditions[0]}";

const PREVIEWED: &[KubectlCase] = &[
    with("apply -f - -l stage=first", PODS, &["pod/evicted created", "pod/tolerant created"]),
    row("wait --for=condition=Ready pod/evicted pod/tolerant --timeout=60s", &["met"]),
    row("get resourceslices --field-selector spec.pool.name=node-1 -o name", &["node-1-gpu.example.com"]),
    with("apply -f -", MAINTENANCE, &["created"]),
    becomes(
        CONDITION,
        &[
            "NoEffect",
            "2 published devices selected. 2 allocated devices selected. 1 pod would be evicted in 1 namespace",
        ],
    ),
    row("get pods", &["evicted", "!Terminating"]),
];

const EVICTED: &[KubectlCase] = &[
    row(r#"patch devicetaintrule maintenance -p '{"spec":{"taint":{"effect":"NoExecute"}}}'"#, &["patched"]),
    row("wait --for=delete pod/evicted --timeout=60s", &[]),
    becomes("get events --field-selector involvedObject.name=evicted", &["DeviceTaintManagerEviction"]),
    becomes(CONDITION, &[r#""status":"False""#, "Completed", "1 pod evicted since starting the controller."]),
    row("get pod tolerant", &["Running"]),
];

const BLOCKED: &[KubectlCase] = &[
    // Once the claim is gone, only the rule keeps the next pod from its device.
    becomes("get resourceclaims -o name", &["tolerant-", "!evicted-"]),
    with("apply -f - -l stage=second", PODS, &["pod/blocked created"]),
    becomes("get pod blocked -o jsonpath={.status.conditions}", &["Unschedulable", "cannot allocate all claims"]),
    row("delete devicetaintrule maintenance", &["deleted"]),
    row("wait --for=condition=Ready pod/blocked --timeout=20s", &["met"]),
];

/// Changes the stored rule with a PUT to it or to a subresource, and returns the result.
fn replace(kubectl: &Kubectl, subresource: &str, change: impl FnOnce(&mut Value)) -> Result<Value> {
    let path = format!("{RULES}/idle{subresource}");
    let mut rule: Value = serde_json::from_str(&kubectl.prints(&format!("get --raw {path}"), "", &[])?)?;
    change(&mut rule);

    let stored = kubectl.prints(&format!("replace --raw {path} -f -"), &rule.to_string(), &[])?;
    Ok(serde_json::from_str(&stored)?)
}

/// Covers the behaviour of upstream's conformance test "resource.k8s.io/v1 DeviceTaintRule".
#[test]
fn rules_support_every_verb() {
    let sandbox = Sandbox::start("taint-rule-api", 1).unwrap();
    let kubectl = sandbox.newest("node-1");
    let watch = kubectl.follow(&format!("get --raw {RULES}?watch=true")).unwrap();

    step("a rule is created, listed and watched", || {
        all(CREATED, &kubectl)?;
        watch.wait_for_line("ADDED").map(drop)
    });
    step("its status and its spec are replaced", || {
        let condition = json!({
            "type": "Replaced", "status": "True", "reason": "Test", "message": "",
            "lastTransitionTime": "2001-02-03T04:05:06Z",
        });
        let rule = replace(&kubectl, "/status", |rule| {
            rule["status"]["conditions"] = json!([rule["status"]["conditions"][0], condition]);
        })?;
        ensure!(rule["status"]["conditions"][1] == condition && rule["metadata"]["generation"] == 1, "{rule}");

        let rule = replace(&kubectl, "", |rule| rule["spec"]["taint"]["value"] = "replaced".into())?;
        ensure!(rule["spec"]["taint"]["value"] == "replaced" && rule["metadata"]["generation"] == 2, "{rule}");
        watch.wait_for_line(r#""value":"replaced""#).map(drop)
    });
    step("every kind of patch applies", || all(PATCHED, &kubectl));
    step("it is deleted by name and as a collection", || {
        all(DELETED, &kubectl)?;
        watch.wait_for_line("DELETED").map(drop)
    });
}

#[test]
fn rule_evicts_pods_and_blocks_allocation() {
    let program = device_driver().unwrap();
    let sandbox = Sandbox::start("taint-rules", 1).unwrap();
    sandbox.import("driver", Image::program("mesh.test/dra-driver:1", &program).unwrap()).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("the effect None only reports what it would evict", || {
        kubectl.prints("apply -f -", DRIVER, &["created"])?;
        all(PREVIEWED, &kubectl)
    });
    step("NoExecute evicts the pod that does not tolerate it", || all(EVICTED, &kubectl));
    step("a new pod is pending until the rule is deleted", || all(BLOCKED, &kubectl));
    step("the driver reports device health through either version", || {
        let health = "get pod tolerant -o jsonpath={.status.containerStatuses[0].allocatedResourcesStatus}";
        kubectl.becomes(health, &["Healthy", "v1.DRAResourceHealth"], LIMIT)?;
        kubectl.prints("set env -n kube-system ds/dra-driver HEALTH_SERVICE=v1alpha1.DRAResourceHealth", "", &[])?;
        kubectl.becomes(health, &["Healthy", "v1alpha1.DRAResourceHealth"], LIMIT).map(drop)
    });
}
