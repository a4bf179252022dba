//! Deploys the applications that the clients call. All pods listen on the same port and respond with their names, so a
//! stale endpoint shows up as a response from a wrong pod.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use cluster::verdict::App;
use cluster::{Api, BUSYBOX, Sandbox};
use serde_json::{Value, json};

use crate::outside::{UPSTREAM, ZONE};

/// The application with a pod on every node. The clients run in these pods.
pub(crate) const EVERYWHERE: &str = "everywhere";

/// The size of a large response, about 200 full packets.
const LARGE_BYTES: usize = 256 << 10;

/// Creates the applications, and returns their cluster IPs.
pub(crate) fn deploy(sandbox: &Sandbox, api: &mut Api) -> Result<BTreeMap<App, Ipv4Addr>> {
    let stub_zone = json!({
        "metadata": { "name": "coredns-custom" },
        "data": { "outside.server": format!("{ZONE} {{\n forward . {UPSTREAM}\n}}\n") },
    });
    create(api, "/api/v1/namespaces/kube-system/configmaps", &stub_zone)?;

    let mut apps = vec![App { name: EVERYWHERE.into(), node: None, padding: 0 }];
    for node in sandbox.names() {
        create(api, "/api/v1/namespaces/default/configmaps", &json!({ "metadata": { "name": node } }))?;
        apps.push(App { name: format!("small-{node}"), node: Some(node.clone()), padding: 0 });
        apps.push(App { name: format!("large-{node}"), node: Some(node), padding: LARGE_BYTES });
    }

    let mut addresses = BTreeMap::new();
    for app in apps {
        create(api, "/apis/apps/v1/namespaces/default/daemonsets", &daemon_set(&app))?;
        create(api, "/apis/networking.k8s.io/v1/namespaces/default/ingresses", &ingress(&app))?;

        let service = create(api, "/api/v1/namespaces/default/services", &service(&app))?;
        addresses.insert(app, service["spec"]["clusterIP"].as_str().unwrap_or_default().parse()?);
    }
    Ok(addresses)
}

/// Returns the last argument of the server in a pod, by which the host finds the process.
pub(crate) fn marker(app: &str, node: &str) -> String {
    format!("soak-{}-{app}-{node}", std::process::id())
}

fn create(api: &mut Api, path: &str, object: &Value) -> Result<Value> {
    let response = api.request("POST", path, "application/json", &object.to_string())?;
    ensure!(response.code == 201, "POST {path}: {}", response.json());
    Ok(response.json())
}

fn daemon_set(app: &App) -> Value {
    let App { name, node, padding } = app;
    let script = format!(
        "(echo {name} $HOSTNAME; busybox head -c {padding} /dev/zero) > /tmp/index.html; \
         exec httpd -f -p 8080 -h /tmp -r {}",
        marker(name, "${NODE}"),
    );

    let pod = json!({
        "nodeSelector": node.as_ref().map(|node| json!({ "kubernetes.io/hostname": node })),
        // Pods with and without a token start differently when no voter is reachable.
        "automountServiceAccountToken": *padding > 0,
        // Evicted pods could not return until five minutes after the disk has space again.
        "priorityClassName": "system-node-critical",
        "terminationGracePeriodSeconds": 1,
        "containers": [{
            "name": "server",
            "image": BUSYBOX,
            "command": ["sh", "-c", script],
            "env": [{ "name": "NODE", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }],
        }],
    });

    json!({
        "metadata": { "name": name },
        "spec": {
            "selector": { "matchLabels": { "soak": name } },
            "template": { "metadata": { "labels": { "soak": name } }, "spec": pod },
        },
    })
}

fn service(app: &App) -> Value {
    json!({
        "metadata": { "name": app.name },
        "spec": { "selector": { "soak": app.name }, "ports": [{ "port": 80, "targetPort": 8080 }] },
    })
}

fn ingress(app: &App) -> Value {
    let backend = json!({ "service": { "name": app.name, "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
    json!({
        "metadata": { "name": app.name },
        "spec": { "rules": [{ "host": format!("{}.test", app.name), "http": { "paths": paths } }] },
    })
}
