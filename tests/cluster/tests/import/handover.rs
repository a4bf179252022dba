//! The import's steps that involve risks and manifests. They use the namespace `lab`, and run in this order.

use anyhow::{Context, Result, ensure};

use super::clusters::Clusters;

const IMPORT: &str = "mesh import --from k3s.yaml --kubeconfig mesh.yaml --namespace lab --yes";

const ACCEPT: &str = "--accept Pod/lab/bare --accept hostPath:$PWD/media";

const REPLICAS: &str = "-n lab get deploy ssh -o jsonpath={.spec.replicas}";

pub(super) fn refuses_risks(clusters: &mut Clusters) -> Result<()> {
    let script = [
        "mkdir git keys media && install -m 600 /dev/null keys/private",
        r#"sed "s|DIR|$PWD|" fixtures/lab.yaml | csplit --quiet --prefix git/ --suffix-format %d.yaml - /---/ '{*}'"#,
        "old create namespace lab && old -n lab apply -f git && old -n lab rollout status deploy/ssh",
        "old -n lab run bare --image busybox:1.37 -- sleep 9999 && old -n lab wait pod/bare --for condition=Ready",
    ];
    for line in script {
        clusters.run(line)?;
    }
    clusters.fails_with(IMPORT, &["nothing was stopped", "[--accept Pod/lab/bare]", "[--accept hostPath:"])?;

    clusters.run("mv media elsewhere")?;
    clusters.fails_with(&format!("{IMPORT} {ACCEPT}"), &["nothing was stopped", "/media failed on node-1 in Mesh"])?;
    clusters.run("mv elsewhere media")?;
    clusters.prints(&format!("old {REPLICAS}"), "1")
}

pub(super) fn edited_manifests_apply(clusters: &mut Clusters) -> Result<()> {
    let output = clusters.run(&format!("{IMPORT} {ACCEPT}"))?;
    ensure!(output.contains("complete, except for"), "{output}");
    clusters.prints("new -n lab exec deploy/ssh -- stat -c %a /keys/private", "600")?;
    clusters.fails_with("new -n lab apply --dry-run=server -f git", &["is immutable"])?;

    let output = clusters.run(&format!("{IMPORT} --dry-run"))?;
    for (file, object) in [(0, "StorageClass/longhorn"), (1, "PersistentVolume/keys"), (3, "Deployment/lab/ssh")] {
        let mut texts = output.lines().filter_map(|line| line.trim().strip_prefix(object)?.strip_prefix(": "));
        let patch = texts.find(|text| text.starts_with('{')).with_context(|| format!("{object} in {output}"))?;

        clusters
            .run(&format!("kubectl patch --local -f git/{file}.yaml --type merge -p '{patch}' -o yaml > edited"))?;
        clusters.run(&format!("mv edited git/{file}.yaml"))?;
    }

    let pods = clusters.run("new -n lab get pods -l app -o name")?;
    clusters.run("new -n lab apply --server-side --dry-run=server -f git && new -n lab apply -f git")?;
    clusters.run("new -n lab rollout status deploy/ssh")?;
    clusters.prints("new -n lab get pods -l app -o name", &pods)
}

pub(super) fn rollback_refuses_risks(clusters: &mut Clusters) -> Result<()> {
    let rollback = format!("{IMPORT} --rollback");

    clusters.run("old cordon old-1")?;
    clusters.fails_with(&rollback, &["[--accept Pod/lab/bare]", "fits no Ready node in the source"])?;
    clusters.prints(&format!("new {REPLICAS}"), "1")?;

    clusters.run("old uncordon old-1")?;
    clusters.run(&format!("{rollback} {ACCEPT}"))?;
    clusters.prints(&format!("old {REPLICAS}"), "1")
}
