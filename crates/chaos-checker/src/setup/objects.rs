//! The manifests of the test applications.

use api_json::{Value, json};

use super::image::{IMAGE, PROGRAM};
use super::{EVERYWHERE, LEDGER, MOVABLE, NAME, app_of, host_of};
use crate::Backend;
use crate::agent::{ECHO_PORT, FEED_PORT, HTTP_PORT, SUBCOMMAND, VOLUME_PATH};
use crate::judge::{FAILOVER_DELAY, MAX_LOSS};

/// What the pods of all workloads have in common. They request no resources, so they displace no other pod.
pub(super) struct Workloads<'a> {
    pub(super) run: &'a str,
    pub(super) priority_class: Option<&'a str>,
}

impl Workloads<'_> {
    pub(super) fn daemon_set(&self, backend: &Backend) -> Value {
        let app = app_of(backend);
        let mut pod = self.pod(&app);

        pod["tolerations"] = json!([{ "operator": "Exists" }]);
        if let Backend::On(node) = backend {
            pod["nodeSelector"] = json!({ "kubernetes.io/hostname": node });
        }
        workload(&app, &pod)
    }

    pub(super) fn movable(&self) -> Value {
        workload(MOVABLE, &self.pod(MOVABLE))
    }

    pub(super) fn ledger(&self) -> Value {
        let mut pod = self.pod(LEDGER);
        pod["volumes"] = json!([{ "name": "data", "persistentVolumeClaim": { "claimName": LEDGER } }]);
        pod["containers"][0]["volumeMounts"] = json!([{ "name": "data", "mountPath": VOLUME_PATH }]);
        workload(LEDGER, &pod)
    }

    fn pod(&self, app: &str) -> Value {
        json!({
            // Pods with and without a token start differently when no voter is reachable.
            "automountServiceAccountToken": app == EVERYWHERE,
            "priorityClassName": self.priority_class,
            "terminationGracePeriodSeconds": 1,
            "containers": [{
                "name": "server",
                "image": IMAGE,
                "imagePullPolicy": "Never",
                "command": [format!("/{PROGRAM}"), SUBCOMMAND, self.run, app, "$(NODE)"],
                "env": [{ "name": "NODE", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }],
            }],
        })
    }
}

fn workload(app: &str, pod: &Value) -> Value {
    json!({
        "metadata": { "name": app },
        "spec": {
            "selector": { "matchLabels": { "app": app } },
            "template": { "metadata": { "labels": { "app": app } }, "spec": pod },
        },
    })
}

/// Returns a patch for a Deployment. The annotation starts a rollout even if the node is the same as before.
pub(super) fn node_preference(node: &str) -> Value {
    let expression = json!({ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] });
    let terms = json!([{ "weight": 100, "preference": { "matchExpressions": [expression] } }]);

    json!({ "spec": { "template": {
        "metadata": { "annotations": { "kubectl.kubernetes.io/restartedAt": clock::now().to_string() } },
        "spec": { "affinity": { "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": terms } } },
    } } })
}

pub(super) fn service(app: &str) -> Value {
    let ports = [HTTP_PORT, ECHO_PORT, FEED_PORT].map(|port| json!({ "name": format!("tcp-{port}"), "port": port }));
    json!({ "metadata": { "name": app }, "spec": { "selector": { "app": app }, "ports": ports } })
}

pub(super) fn load_balancer(address: &str) -> Value {
    json!({
        "metadata": { "name": "pool" },
        "spec": {
            "type": "LoadBalancer",
            "loadBalancerClass": "mesh.dev/load-balancer",
            "loadBalancerIP": address,
            "allocateLoadBalancerNodePorts": false,
            "selector": { "app": EVERYWHERE },
            "ports": [{ "port": HTTP_PORT }],
        },
    })
}

pub(super) fn ingress(app: &str) -> Value {
    let backend = json!({ "service": { "name": app, "port": { "number": HTTP_PORT } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);

    json!({
        "metadata": { "name": app },
        "spec": { "ingressClassName": NAME, "rules": [{ "host": host_of(app), "http": { "paths": paths } }] },
    })
}

pub(super) fn storage_class(has_failover: bool) -> Value {
    // Backups would outlive the run.
    let mut parameters = json!({ "local.mesh.dev/backup": "none" });
    if has_failover {
        parameters["local.mesh.dev/failover-after"] = format!("{}s", FAILOVER_DELAY.as_secs()).into();
        parameters["local.mesh.dev/max-loss"] = format!("{}s", MAX_LOSS.as_secs()).into();
    }

    json!({ "provisioner": "local.mesh.dev", "volumeBindingMode": "WaitForFirstConsumer", "parameters": parameters })
}

pub(super) fn claim() -> Value {
    json!({
        "metadata": { "name": LEDGER },
        "spec": {
            "storageClassName": NAME,
            "accessModes": ["ReadWriteOnce"],
            "resources": { "requests": { "storage": "32Mi" } },
        },
    })
}

/// The ServiceAccount of the API client outside the cluster.
pub(super) const OUTSIDE_ACCOUNT: &str = "outside";

pub(super) fn role() -> Value {
    json!({
        "metadata": { "name": "writer" },
        "rules": [{ "apiGroups": [""], "resources": ["configmaps"], "verbs": ["patch"] }],
    })
}

pub(super) fn role_binding() -> Value {
    json!({
        "metadata": { "name": "writer" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "writer" },
        "subjects": [
            { "kind": "ServiceAccount", "name": "default", "namespace": NAME },
            { "kind": "ServiceAccount", "name": OUTSIDE_ACCOUNT, "namespace": NAME },
        ],
    })
}
