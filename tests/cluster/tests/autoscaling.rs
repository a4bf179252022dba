//! Tests resource metrics, and that a Deployment scales up while its pods are busy.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale-walkthrough/>.

use anyhow::Result;
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, fails, row, step, with};

/// A Deployment whose pods spin while `/tmp/busy` exists, and its CPU autoscaler.
const WEB: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
      - name: web
        image: mesh.test/busybox:1
        resources: { requests: { cpu: 100m } }
        command: [sh, -c, \"trap exit TERM; while :; do [ -e /tmp/busy ] || sleep 1; done\"]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: web }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: web }
  maxReplicas: 3
  metrics: [{ type: Resource, resource: { name: cpu, target: { type: Utilization, averageUtilization: 20 } } }]
  behavior: { scaleDown: { stabilizationWindowSeconds: 0 } }
";

/// A metrics APIService whose Service does not exist.
const OTHER: &str = "
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: { name: v1beta1.metrics.k8s.io }
spec:
  group: metrics.k8s.io
  version: v1beta1
  service: { name: none, namespace: default }
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
";

const START: &[KubectlCase] = &[
    row("create namespace NS", &["created"]),
    with("apply -n NS -f -", WEB, &["deployment.apps/web created", "horizontalpodautoscaler.autoscaling/web created"]),
    row("rollout status -n NS deployment/web --timeout=120s", &["successfully rolled out"]),
    row("autoscale deployment web -n NS --name=other --max=2 --cpu-percent=50 --dry-run=server", &["autoscaled"]),
];

const METRICS: &[KubectlCase] = &[
    becomes("top nodes", &["node-1", "node-2", "%", "Mi"]),
    becomes("top pods -A --containers --sort-by=cpu", &["web", "m ", "Mi"]),
    row("top pods -n NS -l app=web", &["web-"]),
    row(
        "get --raw /apis/metrics.k8s.io/v1beta1/nodes",
        &["\"kind\":\"NodeMetricsList\"", "\"window\":", "\"name\":\"node-2\""],
    ),
    row("get --raw /apis/metrics.k8s.io/v1beta1/namespaces/NS/pods?labelSelector=app%3Dnone", &["\"items\":[]"]),
    row("api-resources --api-group=metrics.k8s.io", &["NodeMetrics", "PodMetrics"]),
    fails("get --raw /apis/metrics.k8s.io/v1beta1/nodes/none", "", &["\"none\" not found"]),
    fails("top pods -n NS --as=jane", "", &["cannot list resource \"pods\" in API group \"metrics.k8s.io\""]),
    row("create rolebinding jane -n NS --clusterrole=view --user=jane", &["created"]),
    row("top pods -n NS --as=jane", &["web-"]),
];

const OTHERS: &[KubectlCase] = &[
    with("apply -f -", OTHER, &["created"]),
    fails("get --raw /apis/metrics.k8s.io/v1beta1/nodes", "", &["\"none\" not found"]),
    row("delete apiservice v1beta1.metrics.k8s.io", &["deleted"]),
    becomes("top nodes", &["node-1"]),
];

/// Keeps one pod busy until the Deployment scales up, then stops the load.
fn grows(kubectl: &Kubectl) -> Result<()> {
    let pod = kubectl.prints("get pods -n a -l app=web -o name", "", &["pod/web-"])?;
    kubectl.prints(&format!("exec -n a {} -- touch /tmp/busy", pod.trim()), "", &[])?;
    becomes("get -n NS deployment web", &["3/3"]).run(kubectl, "a")?;
    kubectl.prints(&format!("exec -n a {} -- rm /tmp/busy", pod.trim()), "", &[])?;
    let expected =
        &["SuccessfulRescale", "cpu resource utilization (percentage of request) above target", "ValidMetricFound"];
    becomes("describe -n NS hpa web", expected).run(kubectl, "a")?;
    row("get -n NS hpa web", &["Deployment/web", "cpu: ", "%/20%"]).run(kubectl, "a")
}

#[test]
fn deployment_scales_up_under_load() {
    let sandbox = Sandbox::start("autoscaling", 2).unwrap();
    // This node is not a voter, so it forwards requests to another.
    let kubectl = sandbox.newest("node-2");
    let all = |rows: &[KubectlCase]| rows.iter().try_for_each(|row| row.run(&kubectl, "a"));

    step("start", || all(START));
    step("metrics are available", || all(METRICS));
    step("the Deployment scales up under load", || grows(&kubectl));
    step("the Deployment scales down afterwards", || becomes("get -n NS deployment web", &["1/1"]).run(&kubectl, "a"));
    step("a registered APIService overrides the built-in metrics", || all(OTHERS));
}
