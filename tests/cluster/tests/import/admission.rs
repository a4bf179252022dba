//! The import's steps that involve Pod Security and webhooks. They use the namespace `legacy`, and run in this order.

use anyhow::{Result, ensure};

use super::clusters::Clusters;

const IMPORT: &str = "mesh import --from k3s.yaml --kubeconfig mesh.yaml --namespace legacy";

pub(super) fn checks_pod_security(clusters: &mut Clusters) -> Result<()> {
    clusters.run("new create secret generic mesh-hardening -n kube-system --from-literal profile=cis")?;
    clusters.run("old create namespace legacy && old -n legacy apply -f fixtures/idle.yaml")?;
    for name in ["root", "worker"] {
        let command = "sh -c 'trap exit TERM; sleep 9999 & wait'";
        clusters.run(&format!("old -n legacy create deploy {name} --image busybox:1.37 -- {command}"))?;
        clusters.run(&format!("old -n legacy rollout status deploy/{name}"))?;
    }

    let expected = [
        "the source keeps running",
        "Pod/legacy/root-",
        "warning: CronJob/legacy/rare violates PodSecurity \"restricted:latest\"",
        "warning: StatefulSet/legacy/spare violates PodSecurity \"restricted:latest\"",
    ];
    clusters.fails_with(&format!("{IMPORT} --yes"), &expected)?;
    clusters.prints("old -n legacy get deploy root -o jsonpath={.status.readyReplicas}", "1")?;

    for cluster in ["old", "new"] {
        clusters.run(&format!("{cluster} label namespace legacy pod-security.kubernetes.io/enforce=baseline"))?;
    }

    Ok(())
}

pub(super) fn checks_webhooks(clusters: &mut Clusters) -> Result<()> {
    for (operation, resource) in [("CREATE", "pods"), ("CREATE", "cronjobs"), ("UPDATE", "deployments")] {
        clusters.run(&format!("{} | new apply -f -", print_webhook(operation, resource)))?;
        clusters.fails_with(&format!("{IMPORT} --yes"), &["the source keeps running", "if a rollback left this"])?;
    }

    clusters.run("new delete -f fixtures/webhook.yaml").map(drop)
}

pub(super) fn warns_about_policies(clusters: &mut Clusters) -> Result<()> {
    clusters.run("new apply -f fixtures/policy.yaml")?;
    let output = clusters.run(&format!("{IMPORT} --copy-only --yes"))?;

    let warnings: Vec<&str> = output.lines().filter(|line| line.contains("its dry run failed")).collect();
    let is_expected = |line: &str| line.contains("Pod/legacy/worker-") && line.contains("workers are not allowed");
    ensure!(matches!(warnings[..], [warning] if is_expected(warning)), "{output}");
    clusters.fails_with(&format!("{IMPORT} --yes"), &["nothing was stopped", "[--accept Pod/legacy/worker-"])?;

    clusters.run("new delete -f fixtures/policy.yaml").map(drop)
}

pub(super) fn stops_webhook_server_last(clusters: &mut Clusters) -> Result<()> {
    // The namespace has no ReplicationController, so the webhook is never called and any pod can be its server.
    clusters.run("old -n legacy expose deploy root --name stopped --port 443")?;
    clusters.run(&format!("{} | old apply -f -", print_webhook("UPDATE", "replicationcontrollers")))?;
    clusters.run(&format!("{IMPORT} --yes"))?;
    clusters.run("new -n legacy rollout status deploy/root && new get -f fixtures/webhook.yaml")?;

    // Workloads of the same wave would stop in the order of their names.
    let by_last_change = "jq -r '.items | sort_by(.metadata.resourceVersion | tonumber)[].metadata.name'";
    clusters.prints(&format!("old -n legacy get deploy -o json | {by_last_change} | xargs"), "worker root")
}

pub(super) fn rollback_deletes_extensions(clusters: &mut Clusters) -> Result<()> {
    clusters.run(&format!("{} | new apply -f -", print_webhook("UPDATE", "deployments")))?;

    // Nothing serves these, so they are only marked as imported.
    let source_uid = clusters.run("old get namespace kube-system -o jsonpath={.metadata.uid}")?;
    clusters
        .run("old -n legacy apply -f fixtures/extensions.yaml && new -n legacy apply -f fixtures/extensions.yaml")?;
    clusters.run(&format!("new -n legacy annotate -f fixtures/extensions.yaml mesh.dev/imported-from={source_uid}"))?;
    clusters.run("old delete mutatingwebhookconfiguration last-copy")?;

    let expected = [
        "ValidatingWebhookConfiguration/stopped will be deleted",
        "APIService/v1.example.com will be deleted",
        "MutatingWebhookConfiguration/last-copy stays in Mesh",
        "not confirmed",
    ];
    clusters.fails_with(&format!("echo no | {IMPORT} --rollback"), &expected)?;
    clusters.run("new -n legacy get -f fixtures/webhook.yaml -f fixtures/extensions.yaml")?;

    // A user may start to clean up before the rollback.
    clusters.run("new -n legacy delete service/stopped deploy/root")?;
    clusters.run(&format!("{IMPORT} --rollback --yes"))?;
    clusters.run("new get mutatingwebhookconfigurations last-copy other-server")?;
    for object in ["validatingwebhookconfiguration/stopped", "apiservice/v1.example.com"] {
        clusters.fails_with(&format!("new get {object}"), &["NotFound"])?;
        clusters.run(&format!("old get {object}"))?;
    }

    Ok(())
}

/// Returns a command that prints the configuration of a webhook without a server.
fn print_webhook(operation: &str, resource: &str) -> String {
    format!("sed 's/CREATE/{operation}/; s/RESOURCE/{resource}/' fixtures/webhook.yaml")
}
