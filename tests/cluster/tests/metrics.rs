//! Tests autoscaling on custom and external metrics, served by an aggregated adapter like the Prometheus one.
//! Spec: <https://kubernetes.io/docs/tasks/run-application/horizontal-pod-autoscale/#scaling-on-custom-metrics>.

use std::fs;
use std::path::Path;
use std::process::Child;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster::{KubectlCase, Program, Sandbox, becomes, clients, row, step, with};

/// The adapter's Service and APIServices.
const SERVED: &str = "
apiVersion: v1
kind: Service
metadata: { name: adapter, namespace: default }
spec: { ports: [{ port: 443, targetPort: 8443 }] }
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: { name: adapter, namespace: default, labels: { kubernetes.io/service-name: adapter } }
addressType: IPv4
ports: [{ port: 8443 }]
endpoints: [{ addresses: [ADDRESS] }]
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: { name: v1beta2.custom.metrics.k8s.io }
spec:
  group: custom.metrics.k8s.io
  version: v1beta2
  service: { name: adapter, namespace: default }
  caBundle: AUTHORITY
  groupPriorityMinimum: 100
  versionPriority: 100
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: { name: v1beta1.external.metrics.k8s.io }
spec:
  group: external.metrics.k8s.io
  version: v1beta1
  service: { name: adapter, namespace: default }
  caBundle: AUTHORITY
  groupPriorityMinimum: 100
  versionPriority: 100
";

/// Autoscalers on a Pods metric, an Object metric and an External metric.
const SCALED: &str = "
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: pods }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: pods }
  maxReplicas: 4
  metrics: [{ type: Pods, pods: { metric: { name: requests }, target: { type: AverageValue, averageValue: 10 } } }]
  behavior: { scaleDown: { stabilizationWindowSeconds: 0 } }
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: object }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: object }
  maxReplicas: 4
  metrics:
  - type: Object
    object:
      metric: { name: requests }
      describedObject: { apiVersion: v1, kind: Service, name: web }
      target: { type: AverageValue, averageValue: 15 }
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: { name: queue }
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: queue }
  minReplicas: 0
  maxReplicas: 4
  behavior: { scaleDown: { stabilizationWindowSeconds: 0 } }
  metrics:
  - type: External
    external:
      metric: { name: queue, selector: { matchLabels: { of: mail } } }
      target: { type: AverageValue, averageValue: 100 }
";

const START: &[KubectlCase] = &[
    becomes("get apiservice v1beta2.custom.metrics.k8s.io", &["True"]),
    becomes("get apiservice v1beta1.external.metrics.k8s.io", &["True"]),
    row(
        "get --raw /apis/external.metrics.k8s.io/v1beta1/namespaces/a/queue?labelSelector=of%3Dmail",
        &["\"of\": \"mail\""],
    ),
    row("create namespace NS", &["created"]),
    row("create deployment pods -n NS --image=mesh.test/busybox:1 -- sleep 1000000", &["created"]),
    row("create deployment object -n NS --image=mesh.test/busybox:1 -- sleep 1000000", &["created"]),
    row("create deployment queue -n NS --image=mesh.test/busybox:1 -- sleep 1000000", &["created"]),
    row("wait -n NS deployment --all --for=condition=Available --timeout=120s", &["condition met"]),
    with("apply -n NS -f -", SCALED, &["created"]),
];

const GROWN: &[KubectlCase] = &[
    becomes("get -n NS deployment pods", &["3/3"]),
    becomes("get -n NS deployment object", &["2/2"]),
    becomes("get -n NS deployment queue", &["4/4"]),
    becomes(
        "describe -n NS hpa pods",
        &["pods metric requests above target", "ValidMetricFound", "\"requests\" on pods:"],
    ),
    row("describe -n NS hpa object", &["metric requests", "above target", "\"requests\" on Service/web"]),
    row("describe -n NS hpa queue", &["external metric queue", "above target", "TooManyReplicas"]),
];

const AT_ZERO: &[KubectlCase] = &[
    becomes("get -n NS deployment queue", &["0/0"]),
    becomes("describe -n NS hpa queue", &["the HPA controller scaled the workload to zero", "New size: 0"]),
];

const BACK_FROM_ZERO: &[KubectlCase] = &[
    becomes("get -n NS deployment queue", &["2/2"]),
    becomes("describe -n NS hpa queue", &["NotScaledToZero"]),
    // A change of the spec has a new generation, and a user's scaling to zero disables the autoscaler.
    row(r#"patch -n NS hpa queue -p {"spec":{"maxReplicas":3}}"#, &["patched"]),
    row("scale -n NS deployment queue --replicas=0", &["scaled"]),
    becomes("describe -n NS hpa queue", &["ScalingDisabled"]),
    row(
        "get -n NS hpa queue -o jsonpath={.status.observedGeneration}/{.status.conditions[0].observedGeneration}",
        &["2/2"],
    ),
];

/// The adapter's process.
struct Adapter(Child);

impl Drop for Adapter {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the adapter on a node, and returns it with the manifests that register it.
fn start(sandbox: &Sandbox, node: &str) -> Result<(Adapter, String)> {
    let client = clients().last().context("a kubectl is installed")?;
    let dir = sandbox.root();
    let key = rcgen::generate_simple_self_signed(["adapter.default.svc".to_owned()])?;
    fs::write(dir.join("adapter.pem"), key.cert.pem() + &key.signing_key.serialize_pem())?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/metrics/adapter.py");
    let address = sandbox.address(node)?;
    let enter = format!("--net=/run/netns/{} python3", sandbox.namespace(node));
    let program = Program::new(Path::new("nsenter"), &enter).arg(script).arg(&address).arg(dir);
    let program = program.arg(&client.path).arg("--kubeconfig").arg(sandbox.kubeconfig(node));
    let adapter = Adapter(program.env("PYTHONDONTWRITEBYTECODE", "1").spawn()?);
    Ok((adapter, SERVED.replace("ADDRESS", &address).replace("AUTHORITY", &STANDARD.encode(key.cert.pem()))))
}

#[test]
fn deployments_scale_on_custom_and_external_metrics() {
    let sandbox = Sandbox::start("metrics", 2).unwrap();
    // This node is not a voter, so it forwards requests to another.
    let kubectl = sandbox.newest("node-2");
    let set_metric = |name: &str, number: u32| fs::write(sandbox.root().join(name), number.to_string());
    set_metric("requests", 25).and_then(|()| set_metric("queue", 1000)).unwrap();
    let (_adapter, served) = start(&sandbox, "node-1").unwrap();
    let all = |rows: &[KubectlCase]| rows.iter().try_for_each(|row| row.run(&kubectl, "a"));

    step("the adapter responds", || kubectl.prints("apply -f -", &served, &["created"]).map(drop));
    step("start", || all(START));
    step("the Deployments scale up", || all(GROWN));
    step("the Deployments scale down", || {
        set_metric("requests", 5)?;
        set_metric("queue", 0)?;
        becomes("get -n NS deployment pods", &["1/1"]).run(&kubectl, "a")
    });
    step("an empty queue scales its Deployment to zero", || all(AT_ZERO));
    step("new messages scale it up from zero", || {
        set_metric("queue", 150)?;
        all(BACK_FROM_ZERO)
    });
}
