//! What manifests that were written for k3s and ingress-nginx rely on.

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, Sandbox, becomes, eventually, fails, row, step, with};

use super::{PROPAGATION_LIMIT, expect_on_all};

const MANIFESTS: &str = include_str!("from_k3s.yaml");

/// A HelmChart, and a reduced form of the CRD that comes with its controller.
const CHART: &str = "{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: web}, spec: {version: first}}";
const CHART_CRD: &str = "
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: helmcharts.helm.cattle.io}
spec:
  group: helm.cattle.io
  scope: Namespaced
  names: {kind: HelmChart, plural: helmcharts}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
";

const DENY_ALL: &str =
    "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: web}\nspec: {podSelector: {}}";

const ALLOW_PROXY: &str = r#"patch -n a networkpolicy web -p '{"spec":{"ingress":[{"from":[{"namespaceSelector":{"matchLabels":{"kubernetes.io/metadata.name":"kube-system"}},"podSelector":{"matchLabels":{"app.kubernetes.io/name":"mesh-ingress"}}}]}]}}'"#;

const REJECTED: &[KubectlCase] = &[
    fails(
        "annotate -n a ingress alias nginx.ingress.kubernetes.io/proxy-body-size=big",
        "",
        &["proxy-body-size]", "must be a size"],
    ),
    fails(
        r#"patch -n kube-system configmap mesh-ingress -p '{"data":{"trusted-proxies":"lan"}}'"#,
        "",
        &["data[trusted-proxies]"],
    ),
    fails(
        r#"patch -n kube-system configmap coredns-custom -p '{"data":{"a.server":"a {"}}'"#,
        "",
        &["data[a.server]", "line 1"],
    ),
    becomes("exec -n a deployment/web -- nslookup -type=a nas.home.test.", &["192.0.2.7"]),
];

pub(super) fn steps(sandbox: &Sandbox, kubectl: &Kubectl) {
    step("a voter applies its directory of manifests", || {
        let directory = sandbox.node_dir("node-2").join("manifests");
        std::fs::create_dir_all(&directory)?;
        std::fs::write(directory.join("home.yaml"), MANIFESTS)?;
        std::fs::write(directory.join("chart.yaml"), CHART)?;
        std::fs::write(directory.join("helm-controller.yaml"), CHART_CRD)?;
        becomes("get events", &["AppliedManifest", "home.yaml", "install its CRD"]).run(kubectl, "a")
    });
    step("other controllers' classes are served, and follow their Secrets and ExternalName Services", || {
        expect_on_all(sandbox, "alias.test", "/", "web-")?;
        expect_on_all(sandbox, "private.test", "/", " 503 ")?;
        row("create secret generic users -n a --from-literal=auth=ann:{SHA}x", &["created"]).run(kubectl, "a")?;
        expect_on_all(sandbox, "private.test", "/", " 401 ")
    });
    step("invalid settings are rejected, and the valid ones stay", || {
        REJECTED.iter().try_for_each(|row| row.run(kubectl, "a"))
    });
    step("a network policy treats the proxy alike on every node", || {
        with("apply -n a -f -", DENY_ALL, &["created"]).run(kubectl, "a")?;
        expect_on_all(sandbox, "alias.test", "/", " 504 ")?;
        row(ALLOW_PROXY, &["patched"]).run(kubectl, "a")?;
        expect_on_all(sandbox, "alias.test", "/", "web-")?;
        row("delete -n a networkpolicy web", &["deleted"]).run(kubectl, "a")
    });
    step("requests are logged and counted", || observed(sandbox, kubectl));
    step("a manifest is retried once a later one has installed its CRD", || {
        becomes("get --raw /apis/helm.cattle.io/v1/helmcharts", &[r#""version":"first""#]).run(kubectl, "a")
    });
}

fn observed(sandbox: &Sandbox, kubectl: &Kubectl) -> Result<()> {
    row(r#"patch -n kube-system configmap mesh-ingress -p '{"data":{"access-log":"true"}}'"#, &["patched"])
        .run(kubectl, "a")?;
    let query = |api: &str, query: &str| {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        kubectl.prints(&format!("get --raw /mesh/{api}/api/v1/query?query={encoded}"), "", &["success"])
    };
    for (api, text, expect) in [
        (
            "loki",
            r#"{pod="mesh-ingress"} | json | status = 401 | line_format "{{.host}} denied""#,
            "private.test denied",
        ),
        (
            "loki",
            r#"max_over_time({pod="mesh-ingress"} | json | unwrap status [1m]) by (ingress)"#,
            r#"{"ingress":"private"}"#,
        ),
        ("prometheus", r#"nginx_ingress_controller_requests{namespace="a",ingress="plain"}"#, r#""status":"200""#),
        ("prometheus", r#"container_oom_events_total{namespace="a"}"#, r#""container":"web""#),
        ("prometheus", r#"node_cpu_seconds_total{mode="idle"}"#, r#""node":"node-3""#),
    ] {
        eventually("the query has a result", 3 * PROPAGATION_LIMIT, || {
            expect_on_all(sandbox, "private.test", "/", " 401 ")?;
            let result = query(api, text)?;
            ensure!(result.contains(expect), "{text}: {result}");
            Ok(())
        })?;
    }
    Ok(())
}
