//! The objects of the lifecycle benchmark. A pod has two containers with ports, variables, resources, probes and a mount.

use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::REPLICAS;

/// The time in every status. No controller in the benchmark waits for one.
const TIME: &str = "2026-01-01T00:00:00Z";

/// What a kubelet has reported about a pod, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Started,
    Ready,
    Ended,
    Deleted,
}

pub(super) fn image(name: &str, tag: u32) -> String {
    format!("registry.invalid/team/{name}:{tag}")
}

fn container(name: &str, port: u16) -> Value {
    let setting = |at| json!({ "name": format!("SETTING_{at}"), "value": format!("value-of-setting-{at}") });
    let own_name = json!({ "name": "POD_NAME", "valueFrom": { "fieldRef": { "fieldPath": "metadata.name" } } });
    json!({
        "name": name,
        "image": image(name, 1),
        "env": (0..6).map(setting).chain([own_name]).collect::<Value>(),
        "ports": [{ "name": name, "containerPort": port }],
        "resources": { "requests": { "cpu": "50m", "memory": "64Mi" }, "limits": { "memory": "128Mi" } },
        "readinessProbe": { "httpGet": { "path": "/ready", "port": name } },
        "livenessProbe": { "httpGet": { "path": "/live", "port": name } },
        "volumeMounts": [{ "name": "scratch", "mountPath": "/scratch" }],
    })
}

fn labels(app: &str) -> Value {
    json!({ "app": app, "tier": "backend", "team": "bench" })
}

fn template(app: &str) -> Value {
    let containers = [container("app", 8080), container("proxy", 9090)];
    let spec = json!({ "containers": containers, "volumes": [{ "name": "scratch", "emptyDir": {} }] });
    json!({ "metadata": { "labels": labels(app) }, "spec": spec })
}

pub(super) fn pod(name: &str) -> Value {
    let mut pod = template("unscheduled");
    pod["metadata"]["name"] = name.into();
    pod["spec"]["schedulerName"] = "unused".into();
    pod
}

pub(crate) fn deployment(name: &str) -> Value {
    let spec =
        json!({ "replicas": REPLICAS, "selector": { "matchLabels": { "app": name } }, "template": template(name) });
    json!({ "metadata": { "name": name, "labels": labels(name) }, "spec": spec })
}

pub(crate) fn service(name: &str) -> Value {
    let spec = json!({ "selector": { "app": name }, "ports": [{ "name": "http", "port": 80, "targetPort": "app" }] });
    json!({ "metadata": { "name": name, "labels": labels(name) }, "spec": spec })
}

pub(super) fn job(name: &str) -> Value {
    let mut template = template(&format!("{name}-job"));
    template["spec"]["restartPolicy"] = "Never".into();
    let spec =
        json!({ "completions": REPLICAS, "parallelism": REPLICAS, "ttlSecondsAfterFinished": 0, "template": template });
    json!({ "metadata": { "name": name }, "spec": spec })
}

pub(super) fn node_name(number: u64) -> String {
    format!("node-{number:04}")
}

pub(super) fn node(number: u64) -> Value {
    let name = node_name(number);
    let zone = format!("zone-{}", number % 3);
    let labels =
        json!({ "kubernetes.io/hostname": name, "kubernetes.io/os": "linux", "topology.kubernetes.io/zone": zone });
    let room = json!({ "cpu": "64", "memory": "256Gi", "pods": "110", "ephemeral-storage": "1Ti" });
    let ready = json!({ "type": "Ready", "status": "True", "reason": "KubeletReady" });
    json!({
        "metadata": { "name": name, "labels": labels },
        "status": { "capacity": room, "allocatable": room, "conditions": [ready] },
    })
}

/// Returns the status patch for a stage.
pub(super) fn status(pod: &Value, address: Ipv4Addr, stage: Stage) -> Value {
    let ready = stage == Stage::Ready;
    let ended = stage >= Stage::Ended;
    let conditions =
        [("PodReadyToStartContainers", !ended), ("Initialized", true), ("ContainersReady", ready), ("Ready", ready)];
    let conditions = conditions.map(|(name, holds)| {
        json!({ "type": name, "status": if holds { "True" } else { "False" }, "lastTransitionTime": TIME })
    });
    let terminated = json!({ "exitCode": 0, "reason": "Completed", "startedAt": TIME, "finishedAt": TIME });
    let state = match ended {
        true => json!({ "running": null, "terminated": terminated }),
        false => json!({ "running": { "startedAt": TIME } }),
    };
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten().map(|container| {
        json!({
            "name": container["name"], "image": container["image"], "imageID": format!("sha256:{}", "a".repeat(64)),
            "containerID": format!("containerd://{}", "b".repeat(64)), "restartCount": 0, "ready": ready,
            "started": !ended, "state": state,
        })
    });
    json!({ "status": {
        "phase": if ended { "Succeeded" } else { "Running" }, "podIP": address, "podIPs": [{ "ip": address }],
        "startTime": TIME, "conditions": conditions, "containerStatuses": containers.collect::<Value>(),
    } })
}
