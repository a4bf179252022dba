//! Tests `mesh test` and `mesh check --manifests`, which run a cluster inside their own process.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use cluster::{Kubectl, Program, becomes, clients, eventually, mesh, row};

const DIFFERENT: &str = "
{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: chart}}
---
{apiVersion: extensions/v1beta1, kind: Ingress, metadata: {name: old}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: shop, annotations: {nginx.ingress.kubernetes.io/server-snippet: 'deny all;'}}
spec: {ingressClassName: nginx, defaultBackend: {service: {name: web, port: {number: 80}}}}
---
apiVersion: v1
kind: Pod
metadata: {name: agent}
spec:
  containers: [{name: a, image: a, imagePulPolicy: Never}]
  volumes: [{name: a, hostPath: {path: /run/k3s/containerd}}, {name: b, iscsi: {targetPortal: a, iqn: 'iqn.2001-04.test.a:b', lun: 0}}]
";

const EXPORT: &str = "
kind: List
items:
- apiVersion: v1
  kind: Service
  metadata: {name: web, namespace: shop, uid: '1', resourceVersion: '7'}
  spec: {clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9], ports: [{port: 80}]}
  status: {loadBalancer: {}}
- {apiVersion: a.test/v1, kind: Thing, metadata: {name: a}}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: things.a.test}
  spec:
    group: a.test
    scope: Cluster
    names: {plural: things, kind: Thing}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

#[test]
fn test_cluster_runs_the_chosen_controllers_until_its_parent_exits() {
    let dir = tempfile::tempdir().unwrap();
    let kubeconfig = dir.path().join("kubeconfig");
    let pid = dir.path().join("pid");
    // The shell is the parent, and exits when its input ends.
    let script = r#""$0" test --controllers='*,-replicaset-controller' > "$1" & echo $! > "$2"; read line"#;
    let mut parent = std::process::Command::new("/bin/sh");
    parent.args(["-c", script]).args([mesh(), &kubeconfig, &pid]).stdin(std::process::Stdio::piped());
    let mut parent = parent.spawn().unwrap();
    let kubectl = Kubectl::new(clients().last().unwrap(), dir.path(), kubeconfig.clone());
    eventually("the kubeconfig is printed", Duration::from_secs(60), || {
        ensure!(std::fs::read_to_string(&kubeconfig)?.contains("client-key-data"), "it is incomplete");
        Ok(())
    })
    .unwrap();
    for case in [
        row("get -n default service kubernetes", &["443/TCP"]),
        row("create namespace a", &["created"]),
        row("create deployment -n a web --image=web", &["created"]),
        becomes("get -n a replicasets", &["web-"]),
        row("delete -n a deployment web --cascade=foreground", &["deleted"]),
        row("get -n a events -o jsonpath=[{.items[*].reason}]", &["[ScalingReplicaSet]"]),
        row("delete namespace a --timeout=60s", &["deleted"]),
    ] {
        case.run(&kubectl, "a").unwrap();
    }
    // This closes the shell's input.
    parent.wait().unwrap();
    let process = Path::new("/proc").join(std::fs::read_to_string(pid).unwrap().trim());
    eventually("the cluster stops", Duration::from_secs(60), || {
        ensure!(std::fs::read_link(process.join("exe")).is_err(), "it is still running");
        Ok(())
    })
    .unwrap();
}

#[test]
fn test_command_gets_a_kubeconfig_that_is_removed_afterwards() {
    let output = std::process::Command::new(mesh())
        .args(["test", "--", "sh", "-c", "ls $KUBECONFIG && exit 7"])
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(7), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    let directory = Path::new(printed.trim()).parent().unwrap();
    let name = directory.file_name().unwrap().to_str().unwrap();
    let mut markers = std::fs::read_dir("/var/lib/mesh-nodes").into_iter().flatten().flatten();
    assert!(!directory.exists() && !markers.any(|marker| marker.file_name().to_string_lossy().contains(name)));
}

#[test]
fn check_reports_what_will_behave_differently() {
    let dir = tempfile::tempdir().unwrap();
    let check = || Program::new(mesh(), "check --manifests").arg(dir.path());
    std::fs::write(dir.path().join("export.yaml"), "").unwrap();
    assert!(!check().spawn().unwrap().wait_with_output().unwrap().status.success(), "an empty export passed");
    std::fs::write(dir.path().join("export.yaml"), EXPORT).unwrap();
    check().run().unwrap().prints(&["Checked 3 objects. Differences: 0."]).unwrap();
    std::fs::write(dir.path().join("k3s.yaml"), DIFFERENT).unwrap();
    std::fs::write(dir.path().join("broken.yaml"), "a: [").unwrap();
    let output = check().spawn().unwrap().wait_with_output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    for expect in [
        "the document that starts at line 1",
        "install the Helm controller",
        "does not serve this kind in extensions/v1beta1",
        "server-snippet: not supported",
        "imagePulPolicy",
        "belongs to k3s",
        "iscsi volumes are not supported",
    ] {
        assert!(printed.contains(expect), "{expect}: {printed}");
    }
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn check_renders_kustomize_and_skips_other_files() {
    let dir = tempfile::tempdir().unwrap();
    for (path, text) in [
        ("base/kustomization.yaml", "resources: [pod.yaml]"),
        ("base/pod.yaml", "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: a}]}}"),
        ("prod/kustomization.yaml", "{resources: [../base], patches: [{path: image.yaml}]}"),
        (
            "prod/image.yaml",
            "{apiVersion: v1, kind: Pod, metadata: {name: a}, spec: {containers: [{name: a, image: a}]}}",
        ),
        ("typo/kustomization.yaml", "patches: [{path: missing.yaml}]"),
        ("remote/kustomization.yaml", "resources: ['https://example.invalid/a.yaml']"),
        ("chart/Chart.yaml", "{apiVersion: v2, name: chart}"),
        ("chart/templates/pod.yaml", "{apiVersion: v1, kind: Pod}"),
        ("values.yaml", "replicas: 2"),
    ] {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    let output = Program::new(mesh(), "check --manifests").arg(dir.path()).run().unwrap();
    output
        .prints(&[
            "Checked 1 object. Differences: 3.",
            "remote resources",
            "missing.yaml: no such file",
            "helm template",
            "manifests: 1.",
        ])
        .unwrap();
}

#[test]
fn check_explains_a_packaged_chart() {
    let file = tempfile::Builder::new().suffix(".tgz").tempfile().unwrap();
    std::fs::write(&file, b"\x1f\x8b").unwrap();

    let output = std::process::Command::new(mesh()).args(["check", "--manifests"]).arg(file.path()).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("pipe `helm template`"), "{output:?}");
}

#[test]
fn check_reads_standard_input() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, EXPORT).unwrap();

    let mut command = std::process::Command::new(mesh());
    let output = command.args(["check", "--manifests", "-"]).stdin(file.reopen().unwrap()).output().unwrap();
    assert!(output.stdout.starts_with(b"Checked 3 objects. Differences: 0."), "{output:?}");
}
