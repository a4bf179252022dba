//! Tests the verdicts of workloads in `mesh status`, `mesh inspect`, the API and the webhook.

use std::fs::File;
use std::net::TcpListener;

use anyhow::{Context, Result, anyhow, ensure};
use cluster::{Cluster, Kubectl, Launch, Node, Sandbox, eventually, step};
use nix::sched::{CloneFlags, setns};
use serde_json::{Value, json};

use super::{LIMIT, MockWebhook, TOKEN, text};

const SERVER: &str = "exec httpd -f -p 8080";

/// The workloads of [`workloads`] that are down, each with its layer and a word of its cause.
const BROKEN: &[[&str; 3]] = &[
    ["claim", "volume", "does not exist"],
    ["closed", "listener", "nothing listens"],
    ["crash", "pod", "crash loop"],
    ["huge", "pod", "unschedulable"],
    ["image", "pod", "mesh.test/none:1"],
    ["local", "listener", "localhost"],
    ["named", "service", "htp"],
    ["secret", "pod", "Secret default/none"],
    ["unready", "pod", "readiness"],
];

/// The number of old problems of each kind. It exceeds every list and gossip section.
const BACKLOG: usize = 220;

fn deployment(name: &str, node: &str, script: &str, edit: impl FnOnce(&mut Value)) -> Value {
    let container = json!({ "name": "c", "image": "mesh.test/busybox:1", "command": ["sh", "-c", script] });
    let mut pod = json!({ "nodeSelector": { "kubernetes.io/hostname": node }, "containers": [container] });
    edit(&mut pod);

    let labels = json!({ "app": name });
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": name },
        "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
    })
}

/// Returns a Service that also has an unused port.
fn service(name: &str, target: Value) -> Value {
    let ports = json!([{ "name": "web", "port": 80, "targetPort": target }, { "name": "metrics", "port": 9090 }]);
    let spec = json!({ "selector": { "app": name }, "ports": ports });
    json!({ "apiVersion": "v1", "kind": "Service", "metadata": { "name": name }, "spec": spec })
}

fn workloads() -> Vec<Value> {
    let with = |name, field: &str, value| deployment(name, "node-1", SERVER, |pod| pod["containers"][0][field] = value);
    let mounting = |name, volume: Value| {
        deployment(name, "node-1", SERVER, |pod| {
            pod["volumes"] = json!([volume]);
            pod["containers"][0]["volumeMounts"] = json!([{ "name": "v", "mountPath": "/v" }]);
        })
    };
    let leak = format!("echo {TOKEN} | tee /dev/termination-log; exit 3");

    vec![
        deployment("good", "node-3", SERVER, |_| {}),
        service("good", json!(8080)),
        deployment("closed", "node-2", SERVER, |_| {}),
        service("closed", json!(80)),
        deployment("local", "node-1", "exec httpd -f -p 127.0.0.1:8080", |_| {}),
        service("local", json!(8080)),
        deployment("named", "node-1", SERVER, |_| {}),
        service("named", json!("htp")),
        deployment("crash", "node-1", &leak, |_| {}),
        with("huge", "resources", json!({ "requests": { "cpu": "1000" } })),
        with("unready", "readinessProbe", json!({ "exec": { "command": ["sh", "-c", leak] } })),
        deployment("image", "node-1", SERVER, |pod| {
            pod["containers"][0]["image"] = json!("mesh.test/none:1");
            pod["containers"][0]["imagePullPolicy"] = json!("Never");
        }),
        mounting("secret", json!({ "name": "v", "secret": { "secretName": "none" } })),
        mounting("claim", json!({ "name": "v", "persistentVolumeClaim": { "claimName": "none" } })),
    ]
}

fn create(kubectl: &Kubectl, items: &[Value]) -> Result<()> {
    for items in items.chunks(40) {
        let list = json!({ "apiVersion": "v1", "kind": "List", "items": items });
        kubectl.prints("create --validate=false -f -", &list.to_string(), &["created"])?;
    }
    Ok(())
}

fn configure(kubectl: &Kubectl, webhook: &MockWebhook) -> Result<()> {
    let secret = format!("-n kube-system create secret generic mesh-alerts --from-literal url={}", webhook.url);
    kubectl.prints(&secret, "", &["created"]).map(drop)
}

/// Starts the webhook in the network namespace of `node-1`, where every node reaches it.
fn start_webhook(sandbox: &Sandbox) -> Result<MockWebhook> {
    let namespace = File::open(format!("/run/netns/{}", sandbox.namespace("node-1")))?;
    let address = sandbox.address("node-1")?;

    let binding = std::thread::spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        TcpListener::bind((address, 0))
    });
    MockWebhook::serve(binding.join().map_err(|_| anyhow!("the thread panicked"))??)
}

/// Waits until a node reports these workloads as down, and returns its status.
fn reports(sandbox: &Sandbox, node: &str, expected: &[[&str; 3]]) -> Result<Value> {
    eventually(&format!("{node} reports {expected:?}"), LIMIT, || {
        let output = sandbox.on(node, "status -o json").run()?.prints(&[])?;
        assert!(!output.contains(TOKEN), "{output}");

        let status: Value = serde_json::from_str(&output)?;
        let verdicts = status["applications"].as_array().context("no applications")?;
        for [name, layer, word] in expected {
            let verdict = verdicts.iter().find(|verdict| verdict["name"] == *name).context(format!("no {name}"))?;
            let cause = &verdict["cause"];
            ensure!(verdict["state"] == "down", "{verdict}");
            ensure!(cause["layer"] == *layer && text(cause, "message").contains(word), "{verdict}");
        }
        Ok(status)
    })
}

fn event(kind: &str, name: &str) -> String {
    format!("{kind} (cluster)/applications/Deployment default/{name}")
}

#[test]
fn every_reader_gets_the_first_cause() {
    let sandbox = Sandbox::start("verdicts", 3).unwrap();
    let mut webhook = start_webhook(&sandbox).unwrap();
    let kubectl = sandbox.newest("node-1");

    step("each broken workload is sent and listed, and the cluster stays healthy", || {
        configure(&kubectl, &webhook)?;
        create(&kubectl, &workloads())?;
        kubectl.prints("create job done --image mesh.test/busybox:1 -- true", "", &[])?;
        kubectl.prints("create deployment zero --image mesh.test/busybox:1 --replicas 0", "", &[])?;
        BROKEN.iter().try_for_each(|[name, ..]| webhook.wait_for(&event("began", name)))?;

        for node in sandbox.names() {
            let status = reports(&sandbox, &node, BROKEN)?;
            ensure!(status["applications"][BROKEN.len()].is_null(), "{}", status["applications"]);
            ensure!(!status["problems"].to_string().contains("default/"), "{}", status["problems"]);
        }

        sandbox.on("node-1", "status").run()?.prints(&["9 down", "Deployment default/crash"])?;
        sandbox.on("node-1", "status --wait 30").run()?.prints(&["!default/"])?;
        kubectl.prints("get --raw /metrics", "", &[r#"!check="applications""#])?;
        kubectl.prints("get --raw /mesh/v1/applications?namespace=other", "", &[r#"{"applications":[]}"#])?;
        kubectl.prints("get --raw /mesh/v1/applications", "", &[r#""up""#, r#""idle""#, "crash loop"])
    });
    step("inspect reads the sockets of a pod on another node", || {
        let client = kubectl.prints("get pods -l app=named -o jsonpath={.items[0].metadata.name}", "", &[])?;
        let inspect = |target| sandbox.on("node-1", &format!("inspect {client} --to {target}:80")).run();

        inspect("good")?.prints(&["TCP port 8080 is open", "!down"])?;
        for (target, expected) in [("closed", "port 80: refused"), ("local", "localhost: refused"), ("named", "htp")] {
            let output = inspect(target)?;
            ensure!(output.stdout.contains(expected), "{output}");
            output.fails_with(&["cannot reach"])?;
        }
        Ok(())
    });
    step("a repair ends the problem, and a rollout raises none", || {
        kubectl.prints("rollout restart deployment good", "", &[])?;
        kubectl.prints(r#"patch service closed -p '{"spec":{"ports":[{"port":80,"targetPort":8080}]}}'"#, "", &[])?;
        kubectl.prints("create secret generic none", "", &[])?;

        webhook.wait_for(&event("ended", "closed"))?;
        webhook.wait_for(&event("ended", "secret"))?;
        ensure!(!webhook.events.iter().any(|event| event.contains("good")), "{:#?}", webhook.events);
        Ok(())
    });
    step("a broken route is a cause", || {
        kubectl.prints("create ingress shop --rule shop.test/*=good:81", "", &[])?;
        reports(&sandbox, "node-2", &[["good", "route", "no TCP port 81"]])
    });
    step("a dead node is a cause, also without a quorum", || {
        sandbox.dev("kill node-3")?;
        reports(&sandbox, "node-1", &[["good", "node", "node-3"]])?;
        ensure!(webhook.count(&event("ended", "crash")) == 0, "{:#?}", webhook.events);

        webhook.events.clear();
        sandbox.dev("kill node-2")?;
        webhook.wait_for(&event("began", "closed"))?;
        reports(&sandbox, "node-1", &[["closed", "node", "node-2"], ["good", "node", "node-3"]])
    });
}

/// Returns a pod that no scheduler places, and an Ingress with a secret in an invalid annotation.
fn broken_objects(name: &str) -> [Value; 2] {
    let pod = json!({ "containers": [{ "name": "c", "image": "mesh.test/none:1" }], "schedulerName": "none" });
    let snippet = json!({ "nginx.ingress.kubernetes.io/configuration-snippet": format!("set $key {TOKEN};") });
    let backend = json!({ "service": { "name": "none", "port": { "number": 80 } } });
    let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);

    [
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": pod }),
        json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": { "name": name, "annotations": snippet },
            "spec": { "rules": [{ "host": format!("{name}.test"), "http": { "paths": paths } }] },
        }),
    ]
}

fn wait_for_both(webhook: &mut MockWebhook, kind: &str, name: &str) -> Result<()> {
    webhook.wait_for(&format!("{kind} (cluster)/applications/Pod default/{name}"))?;
    webhook.wait_for(&format!("{kind} (cluster)/routes/Ingress default/{name}"))
}

#[test]
fn hundreds_of_old_problems_hide_no_new_one() {
    let mut cluster = Cluster::start(4).unwrap();
    let mut webhook = MockWebhook::start().unwrap();
    let kubectl = cluster.newest(0);

    step("every old problem is sent", || {
        configure(&kubectl, &webhook)?;
        let names: Vec<_> = (0..BACKLOG).map(|index| format!("old-{index}")).collect();
        create(&kubectl, &names.iter().flat_map(|name| broken_objects(name)).collect::<Vec<_>>())?;
        names.iter().try_for_each(|name| wait_for_both(&mut webhook, "began", name))
    });
    step("voters, standbys and workers list every workload", || {
        let mut worker = Node::new(cluster.root(), "worker")?;
        worker.launch(Launch::Join(&cluster.join_command), "--voter never")?;
        worker.ready()?;

        cluster.nodes.iter().chain([&worker]).try_for_each(|node| {
            eventually(&format!("{} lists them", node.name), LIMIT, || {
                let status = node.status()?;
                assert!(!status.to_string().contains(TOKEN), "{status}");
                ensure!(!cluster::named(&status, "worker").is_empty(), "no member is a worker");
                ensure!(status["applications"].as_array().map(Vec::len) == Some(BACKLOG), "some are missing");
                Ok(())
            })
        })
    });
    step("a new problem is sent", || {
        create(&kubectl, &broken_objects("recent"))?;
        wait_for_both(&mut webhook, "began", "recent")
    });
    step("a restarted sender repeats nothing, and ends an old problem", || {
        let sender = cluster.nodes.iter().position(|node| node.name == webhook.last_sender).context("no sender")?;
        kubectl.prints("delete pod,ingress old-0", "", &[])?;
        cluster.nodes[sender].kill9()?;
        cluster.restart(sender)?;

        wait_for_both(&mut webhook, "ended", "old-0")?;
        let about_old = webhook.events.iter().filter(|event| event.contains("/old-")).count();
        ensure!(about_old == 2 * BACKLOG + 2, "{about_old} events");
        Ok(())
    });
}
