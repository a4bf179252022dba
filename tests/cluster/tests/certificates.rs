//! Tests PodCertificateRequests, ClusterTrustBundles and their projected volumes, including the behaviour that
//! Kubernetes' conformance tests require. OpenSSL is the signer, and it reads the keys that the kubelet generates.

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Kubectl, eventually};
use serde_json::{Value, json};

mod operations;
mod pod_certificates;
mod signer;
mod trust_bundles;

/// How long a change may take on a busy machine.
const LIMIT: Duration = Duration::from_secs(120);

/// Returns an idle pod. Each list of sources is a projected volume, mounted at `/v0`, `/v1` and so on.
fn pod(name: &str, volumes: &[Value]) -> Value {
    let mounts: Vec<_> =
        (0..volumes.len()).map(|i| json!({ "name": format!("v{i}"), "mountPath": format!("/v{i}") })).collect();
    let volume = |(i, sources)| json!({ "name": format!("v{i}"), "projected": { "sources": sources } });
    let container = json!({ "name": "c", "image": BUSYBOX, "command": ["sleep", "99999"], "volumeMounts": mounts });

    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name },
        "spec": {
            "terminationGracePeriodSeconds": 0,
            "containers": [container],
            "volumes": volumes.iter().enumerate().map(volume).collect::<Vec<_>>(),
        },
    })
}

fn bundle(name: &str, signer: &str, state: &str, pem: &str) -> Value {
    json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "ClusterTrustBundle",
        "metadata": { "name": name, "labels": { "state": state } },
        "spec": { "signerName": signer, "trustBundle": pem },
    })
}

fn create(kubectl: &Kubectl, objects: &[Value]) -> Result<()> {
    let list = json!({ "apiVersion": "v1", "kind": "List", "items": objects });
    kubectl.prints("create -f -", &list.to_string(), &[]).map(drop)
}

fn get(kubectl: &Kubectl, what: &str) -> Result<Value> {
    Ok(serde_json::from_str(&kubectl.prints(&format!("get {what} -o json"), "", &[])?)?)
}

fn read(kubectl: &Kubectl, pod: &str, path: &str) -> Result<String> {
    kubectl.prints(&format!("exec {pod} -- cat {path}"), "", &[])
}

fn wait_for_event(kubectl: &Kubectl, pod: &str, parts: &[&str]) -> Result<()> {
    kubectl.becomes(&format!("get events --field-selector involvedObject.name={pod}"), parts, LIMIT).map(drop)
}

/// Waits for an Event that explains why a pod cannot start, and checks that it has not.
fn wait_until_blocked(kubectl: &Kubectl, pod: &str, explanation: &str) -> Result<()> {
    wait_for_event(kubectl, pod, &["FailedMount", explanation])?;

    let ready =
        format!("get pod {pod} -o 'jsonpath={{.status.phase}} {{.status.conditions[?(@.type==\"Ready\")].message}}'");
    eventually("the pod is pending", LIMIT, || {
        let status = kubectl.prints(&ready, "", &[])?;
        ensure!(status.trim() == "Pending containers with unready status: [c]", "{status}");
        Ok(())
    })
}
