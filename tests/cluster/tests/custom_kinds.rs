//! Tests custom resources. They are served by every node at once, behave like built-in kinds in kubectl, and are
//! deleted with their CRD.

use std::time::Duration;

use anyhow::Result;
use cluster::{Cluster, Kubectl, eventually, step};
use serde_json::{Value, json};

/// How long controllers may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(30);

const DEFINITION: &str = "crontabs.stable.example.com";

#[test]
fn custom_resources_behave_like_built_in_kinds() {
    let mut cluster = Cluster::start(3).unwrap();

    let first = cluster.newest(0);
    let second = cluster.newest(1);
    step("a CRD is served by every node as soon as it is established", || {
        first.prints("apply -f -", &definition().to_string(), &["created"])?;
        first.prints(&format!("wait --for=condition=Established crd/{DEFINITION} --timeout=30s"), "", &["met"])?;
        second.prints("get crontabs", "", &[]).map(drop)
    });
    step("objects are defaulted, shown, explained and scaled", || used(&second));
    step("objects that violate the schema or its rules are rejected", || refused(&first));
    step("another version serves the same objects", || {
        let path = "/apis/stable.example.com/v1beta1/namespaces/default/crontabs/one";
        first.prints(&format!("get --raw {path}"), "", &["stable.example.com/v1beta1", "* * * * */5"]).map(drop)
    });
    step("custom resources are deleted with their owner and with their namespace", || collected(&first));
    step("a new leader also serves them", || {
        let leader = cluster.leader()?;
        cluster.nodes[leader].kill9()?;
        let left = cluster.newest((leader + 1) % 3);
        left.becomes("get ct one", &["* * * * */5"], LIMIT)?;
        cluster.restart(leader)
    });
    step("deleting a CRD deletes its objects", || {
        let left = cluster.newest(1);
        eventually("delete crd", LIMIT, || {
            left.prints(&format!("delete crd {DEFINITION}"), "", &["deleted"]).map(drop)
        })?;
        left.fails_with("get crontabs", "", &["resource"])?;
        left.prints("apply -f -", &definition().to_string(), &["created"])?;
        left.prints(&format!("wait --for=condition=Established crd/{DEFINITION} --timeout=30s"), "", &["met"])?;
        left.prints("get crontabs -A -o name", "", &["!crontab"]).map(drop)
    });
}

fn definition() -> Value {
    let spec = json!({
        "type": "object", "description": "What is to run, and when.", "required": ["cronSpec"],
        "x-kubernetes-validations": [{ "rule": "!has(self.most) || self.replicas <= self.most", "message": "more than most" }],
        "properties": {
            "cronSpec": { "type": "string", "pattern": r"^(\d+|\*)(/\d+)?(\s+(\d+|\*)(/\d+)?){4}$" },
            "replicas": { "type": "integer", "minimum": 1, "default": 1 },
            "most": { "type": "integer" },
        },
    });
    let version = |name: &str| {
        json!({
            "name": name, "served": true, "storage": name == "v1",
            "schema": { "openAPIV3Schema": { "type": "object", "properties": {
                "spec": spec, "status": { "type": "object", "properties": { "replicas": { "type": "integer" } } },
            } } },
            "subresources": {
                "status": {}, "scale": { "specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas" },
            },
            "additionalPrinterColumns": [
                { "name": "Spec", "type": "string", "jsonPath": ".spec.cronSpec" },
                { "name": "Replicas", "type": "integer", "jsonPath": ".spec.replicas" },
            ],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": { "name": DEFINITION },
        "spec": {
            "group": "stable.example.com", "scope": "Namespaced", "versions": [version("v1"), version("v1beta1")],
            "names": { "plural": "crontabs", "kind": "CronTab", "shortNames": ["ct"] },
        },
    })
}

fn crontab(name: &str, spec: &Value) -> String {
    let metadata = json!({ "name": name });
    json!({ "apiVersion": "stable.example.com/v1", "kind": "CronTab", "metadata": metadata, "spec": spec }).to_string()
}

fn used(kubectl: &Kubectl) -> Result<()> {
    let spec = json!({ "cronSpec": "* * * * */5" });
    kubectl.prints("apply -f -", &crontab("one", &spec), &["created"])?;
    kubectl.prints("get ct", "", &["NAME", "SPEC", "REPLICAS", r"one", r"* * * * */5", "1"])?;
    kubectl.prints("explain crontab.spec", "", &["What is to run, and when.", "cronSpec"])?;
    kubectl.prints("scale crontab one --replicas=3", "", &["scaled"])?;
    kubectl.prints("get ct one -o jsonpath={.spec.replicas}/{.metadata.generation}", "", &["3/2"])?;
    // Apply the same file again, then a changed one.
    kubectl.prints("apply -f -", &crontab("one", &spec), &["unchanged"])?;
    kubectl.prints("apply -f -", &crontab("one", &json!({ "cronSpec": "* * * * */5", "most": 9 })), &["configured"])?;
    kubectl.prints("apply --server-side --force-conflicts -f -", &crontab("one", &spec), &["applied"]).map(drop)
}

fn refused(kubectl: &Kubectl) -> Result<()> {
    for (spec, why) in [
        (json!({ "cronSpec": "* * *" }), "spec.cronSpec in body should match"),
        (json!({ "replicas": 2 }), "spec.cronSpec: Required value"),
        (json!({ "cronSpec": "* * * * *", "replicas": 3, "most": 2 }), "spec: Invalid value: more than most"),
        (json!({ "cronSpec": "* * * * *", "other": 1 }), r#"unknown field "spec.other""#),
    ] {
        kubectl.fails_with("create --validate=strict -f -", &crontab("two", &spec), &[why])?;
    }
    Ok(())
}

fn collected(kubectl: &Kubectl) -> Result<()> {
    let spec = json!({ "cronSpec": "* * * * *" });
    kubectl.prints("create configmap owner", "", &["created"])?;
    let uid = kubectl.prints("get configmap owner -o jsonpath={.metadata.uid}", "", &[])?;
    let mut owned: Value = serde_json::from_str(&crontab("owned", &spec))?;
    owned["metadata"]["ownerReferences"] =
        json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid.trim() }]);
    kubectl.prints("create -f -", &owned.to_string(), &["created"])?;
    kubectl.prints("delete configmap owner", "", &["deleted"])?;
    kubectl.until("get ct owned", LIMIT, |output| output.fails_with(&["NotFound"]).map(drop))?;
    kubectl.prints("create namespace short", "", &["created"])?;
    kubectl.prints("create -n short -f -", &crontab("inside", &spec), &["created"])?;
    kubectl.prints("delete namespace short --timeout=30s", "", &["deleted"]).map(drop)
}
