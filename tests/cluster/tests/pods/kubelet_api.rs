//! Tests the kubelet API, the metrics ports and static pods.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, row};

/// How long a metrics port may take to open or close on a busy machine.
const METRICS_LIMIT: Duration = Duration::from_secs(30);

/// A ServiceAccount that may read node metrics, like metrics-server.
const SCRAPER: &[KubectlCase] = &[
    row("create serviceaccount scraper -n NS", &["created"]),
    row("create clusterrole scraper --verb=get --resource=nodes/metrics,nodes/stats", &["created"]),
    row("create clusterrolebinding scraper --clusterrole=scraper --serviceaccount=NS:scraper", &["created"]),
];

pub(crate) fn kubelet_api(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    SCRAPER.iter().try_for_each(|row| row.run(kubectl, "a"))?;
    let node = kubectl.prints("get -n a pod whole -o jsonpath={.spec.nodeName}", "", &["node-"])?;
    let through = format!("get --raw /api/v1/nodes/{node}/proxy");
    kubectl.prints(&format!("{through}/healthz"), "", &["ok"])?;
    kubectl.prints(&format!("{through}/stats/summary"), "", &["\"nodeName\":\"node-", "\"name\":\"whole\""])?;
    kubectl.prints(&format!("{through}/containerLogs/a/whole/main"), "", &["started in"])?;
    // The serving certificate is trusted by all API clients.
    let token = kubectl.prints("create token scraper -n a", "", &["eyJ"])?;
    // Otherwise kubectl would send the administrator's certificate.
    kubectl.prints("config set-credentials nobody", "", &["set"])?;
    let port = format!("--server=https://{}:10250", sandbox.address(&node)?);
    let own = format!("{port} --user=nobody --token={}", token.trim());
    let metrics = format!("get --raw /metrics/resource {own}");
    kubectl.prints(
        &metrics,
        "",
        &["container_memory_working_set_bytes{container=\"main\",namespace=\"a\",pod=\"whole\"} "],
    )?;
    kubectl.prints(
        &format!("get --raw /metrics/cadvisor {own}"),
        "",
        &["container_cpu_usage_seconds_total{cpu=\"total\","],
    )?;
    kubectl.prints(&format!("get --raw /metrics/slis {own}"), "", &["kubernetes_healthcheck{name=\"containerd\""])?;
    kubectl.prints(&format!("get --raw /metrics/probes {own}"), "", &["prober_probe_total"])?;
    kubectl.fails_with(&format!("get --raw /pods {own}"), "", &["Forbidden"])?;
    // An administrator authenticates with a certificate.
    kubectl.prints(&format!("get --raw /pods {port}"), "", &["\"name\":\"whole\""])?;
    kubectl.prints(&format!("get --raw /logs/containers/ {port}"), "", &["whole_a_main-"])?;
    let unauthenticated = format!("get --raw /metrics {port} --user=nobody --token=none");
    kubectl.fails_with(&unauthenticated, "", &["provide credentials"]).map(drop)
}

/// The Prometheus Operator's CRD, without its schema.
const SERVICE_MONITORS: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: { name: servicemonitors.monitoring.coreos.com }
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: { plural: servicemonitors, kind: ServiceMonitor }
  versions: [{ name: v1, served: true, storage: true, schema: { openAPIV3Schema: { type: object } } }]
";

/// Checks that the metrics ports are open and published only while they are needed. Uses the account and credentials of
/// [`kubelet_api`].
pub(crate) fn metrics_ports(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    let address = sandbox.address("node-1")?;
    let token = kubectl.prints("create token scraper -n a", "", &["eyJ"])?;
    let scrape = |port: u16| {
        format!("get --raw /metrics --server=https://{address}:{port} --user=nobody --token={}", token.trim())
    };
    let dns = format!("get --raw /metrics --server=http://{address}:9153");
    let prints = |command: &str, part: &str| eventually(part, METRICS_LIMIT, || kubectl.prints(command, "", &[part]));
    let fails =
        |command: &str, part: &str| eventually(part, METRICS_LIMIT, || kubectl.fails_with(command, "", &[part]));
    kubectl.fails_with(&scrape(10259), "", &["refused"])?;
    kubectl.prints("apply -f -", SERVICE_MONITORS, &["created"])?;
    for service in ["kube-scheduler", "kube-controller-manager", "kube-dns-metrics"] {
        prints(
            &format!("get -n kube-system endpointslices -l kubernetes.io/service-name={service}"),
            &address.to_string(),
        )?;
    }
    fails(&scrape(10259), "Forbidden")?;
    kubectl.prints(
        "create clusterrolebinding metrics --clusterrole=system:monitoring --serviceaccount=a:scraper",
        "",
        &["created"],
    )?;
    prints(&scrape(10259), "scheduler_pending_pods{queue=\"active\"}")?;
    prints(&scrape(10257), "workqueue_adds_total{name=\"deployment-controller\"}")?;
    prints(&dns, "coredns_dns_requests_total")?;
    kubectl.prints("delete -f -", SERVICE_MONITORS, &["deleted"])?;
    fails(&scrape(10259), "refused")?;
    fails(&dns, "refused")?;
    becomes("get -n kube-system services,endpointslices", &["kube-dns", "!kube-scheduler"]).run(kubectl, "a")
}

const FILE: &str = "
apiVersion: v1
kind: Pod
metadata: { name: own, namespace: a }
spec:
  containers: [{ name: c, image: \"mesh.test/busybox:1\", command: [sh, -c, \"echo by myself; sleep 1000\"] }]
";

/// Checks that a static pod runs as long as its file exists, even if its mirror pod is deleted.
pub(crate) fn static_pods(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    const ID: &str = "get -n a pod own-node-1 -o jsonpath={.status.containerStatuses[0].containerID}";
    let dir = sandbox.node_dir("node-1").join("static-pods");
    fs::create_dir_all(&dir)?;
    fs::write(dir.join("own.yaml"), FILE)?;
    becomes("get -n NS pod own-node-1", &["1/1", "Running"]).run(kubectl, "a")?;
    row("logs -n NS own-node-1", &["by myself"]).run(kubectl, "a")?;
    let before = kubectl.prints(ID, "", &["containerd://"])?;
    row("delete -n NS pod own-node-1", &["deleted"]).run(kubectl, "a")?;
    becomes("get -n NS pod own-node-1", &["1/1", "Running"]).run(kubectl, "a")?;
    let after = kubectl.prints(ID, "", &["containerd://"])?;
    ensure!(before == after, "the container changed from {before} to {after}");
    fs::remove_file(dir.join("own.yaml"))?;
    becomes("get -n NS pods", &["!own-node-1"]).run(kubectl, "a")
}
