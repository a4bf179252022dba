//! Imports a Helm release with PostgreSQL under load from upstream's control plane and kubelet.

mod admission;
mod clusters;
mod handover;

use std::collections::BTreeSet;

use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{commands, eventually, step};

use self::clusters::Clusters;

const IMPORT: &str = "mesh import --from k3s.yaml --kubeconfig mesh.yaml --namespace shop --yes";

const UPGRADE: &str = "helm upgrade --install shop fixtures/chart -n shop";

/// The source's objects as a rollback must leave them.
const SOURCE_STATE: &str = "old get deploy,sts,ds,cronjob,job,hpa,svc,cm,secret,pvc,pv -o json \
                            | jq -c '.items[] | [.metadata.uid, .metadata.deletionTimestamp, .spec]'";

const RUNNING_PODS: &str = "get pods -o name --field-selector status.phase=Running";

#[test]
fn moves_a_helm_release_with_postgres_from_upstream() {
    let clusters = &mut step("both clusters start", Clusters::start);
    let original = step("the release runs in the source", || install(clusters));

    step("problems are reported before anything changes", || reports_problems(clusters));
    step("space that the node keeps from its pods does not count as free", || reports_lack_of_space(clusters));
    step("an import is killed during the first copy", || kill_at(clusters, "Checking for data"));
    step("a copy that fails verification starts the source again", || {
        let _writer = clusters.background("echo started; while sleep 0.01; do echo >> files/log; done", "started")?;
        clusters.fails_with(IMPORT, &["\"/log\" differs", "were started again"])?;
        clusters.prints("new get pods -l app -o name", "")?;
        clusters.prints(SOURCE_STATE, &original)?;
        clusters.run("old rollout status sts/postgres && old rollout status deploy/web")
    });

    step("an import resumes after being killed in each phase of the downtime", || {
        kill_at(clusters, "Copying the rest")?;
        clusters.prints(&format!("old {RUNNING_PODS}"), "")?;
        clusters.run("rm files/log && mv files/photos files/renamed && chown 7:8 files/sparse")?;

        kill_at(clusters, "Starting the workloads in Mesh")?;
        let output = clusters.run(IMPORT)?;
        ensure!(output.contains("Resuming") && !output.contains("Copying"), "{output}");
        Ok(())
    });
    step("Mesh has every file and every acknowledged write", || has_all_data(clusters));
    step("the release keeps its history, and Helm upgrades it", || is_upgradable(clusters));

    step("a rollback stops Mesh and restores the source", || {
        clusters.run(&format!("{IMPORT} --rollback"))?;
        clusters.prints(&format!("new {RUNNING_PODS}"), "")?;
        clusters.prints("new get pvc -o jsonpath='{.items[*].status.phase}'", "Bound Bound")?;
        clusters.prints(SOURCE_STATE, &original)?;
        clusters.run(&format!("{UPGRADE} --kubeconfig k3s.yaml --set replicas=2 && old rollout status deploy/web"))
    });
    step("the outdated copies block another import", || {
        clusters.fails_with(IMPORT, &["PersistentVolumeClaim/shop/files, ", ": is left from an import"])?;
        clusters.run("new delete namespace shop && new delete pv --all")
    });
    step("the manual's walk-through works", || follow_manual(clusters));
    step("a pod that cannot stop and a missing mount prevent the stop", || handover::refuses_risks(clusters));
    step("the manifests apply after the printed edits", || handover::edited_manifests_apply(clusters));
    step("a rollback checks both clusters first", || handover::rollback_refuses_risks(clusters));
    step("a pod that the hardened profile rejects keeps running in the source", || {
        admission::checks_pod_security(clusters)
    });
    step("a webhook without a server blocks the import", || admission::checks_webhooks(clusters));
    step("a policy that denies a pod prevents the stop, but not the copy", || {
        admission::warns_about_policies(clusters)
    });
    step("a webhook's server stops last", || admission::stops_webhook_server_last(clusters));
    step("a rollback deletes only the extensions that it lists", || admission::rollback_deletes_extensions(clusters));
}

fn install(clusters: &mut Clusters) -> Result<String> {
    let script = [
        "mkdir -m 777 data files files/photos && head -c 20M /dev/urandom > 'files/photos/a b'",
        "chown 1000:2000 files/photos/* && chmod 4750 files/photos/* && ln files/photos/* files/hard",
        "ln -s /missing files/soft && mkfifo files/pipe && truncate -s 50M files/sparse",
        r#"sed "s|DIR|$PWD|" fixtures/source.yaml | old apply -f -"#,
        &format!("{UPGRADE} --kubeconfig k3s.yaml && old rollout status deploy/web"),
        &format!("{UPGRADE} --kubeconfig k3s.yaml --set greeting=welcome && old rollout status deploy/web"),
        "old create job once --from cronjob/report && old rollout status sts/postgres",
    ];
    for line in script {
        clusters.run(line)?;
    }

    clusters.run(SOURCE_STATE)
}

fn reports_problems(clusters: &mut Clusters) -> Result<()> {
    clusters.run("sed s/:6443/:6444/ k3s.yaml > closed.yaml")?;
    let cases = [
        ("closed.yaml", "the source: cannot connect"),
        ("mesh.yaml", "names the destination itself"),
        ("viewer.yaml", "does not allow you to patch statefulsets.apps in the namespace shop"),
    ];
    for (kubeconfig, expected) in cases {
        clusters.fails_with(&IMPORT.replace("k3s.yaml", kubeconfig), &[expected])?;
    }

    clusters.run("new create namespace shop && new create configmap web")?;
    clusters.fails_with(IMPORT, &["nothing was changed", "ConfigMap/shop/web"])?;
    clusters.prints("new get pv,secrets -o name; old get secrets -n kube-system -o name", "")?;
    clusters.run("new delete namespace shop").map(drop)
}

fn reports_lack_of_space(clusters: &mut Clusters) -> Result<()> {
    let allocatable = "jsonpath={.status.allocatable.ephemeral-storage}";

    // Unlike a threshold, a reservation does not evict the pod that measures the disk.
    let config = "kubelet='systemReserved: {ephemeral-storage: 1Pi}'";
    clusters.run(&format!("new -n kube-system create configmap kubelet-config --from-literal {config}"))?;
    clusters.run(&format!("new wait node/node-1 --for {allocatable}=0"))?;
    clusters.fails_with(IMPORT, &["nothing was changed", "node-1 needs", "has 0 B above its reserve"])?;

    clusters.run("new -n kube-system delete configmap kubelet-config")?;
    eventually("the reservation ends", Duration::from_secs(60), || {
        ensure!(clusters.run(&format!("new get node node-1 -o {allocatable}"))? != "0");
        Ok(())
    })
}

fn kill_at(clusters: &Clusters, line: &str) -> Result<()> {
    clusters.background(&format!("exec bin/{IMPORT}"), line).map(drop)
}

fn has_all_data(clusters: &mut Clusters) -> Result<()> {
    let describe = r"{ find . -printf '%p %y %m %U:%G %n %T@ %l\n' -type f -exec md5sum {} +; } | sort";
    let handle = clusters.run("new get pv pvc-files -o jsonpath={.spec.csi.volumeHandle}")?;
    let files = clusters.run(&format!("(cd files && {describe})"))?;
    clusters.prints(&format!("(cd $MESH_DATA_DIR/volumes/{handle} && {describe})"), &files)?;

    let exec = "new exec postgres-0 -c postgres --";
    let acknowledged = clusters.run("cat data/acknowledged")?;
    let stored = clusters.run(&format!("{exec} psql -Atc 'select id from orders'"))?;
    let stored: BTreeSet<&str> = stored.lines().collect();
    ensure!(!acknowledged.is_empty(), "the source had no load");
    ensure!(acknowledged.lines().all(|order| stored.contains(order)), "an acknowledged order is lost");

    let is_balanced = "select (select sum(abalance) from pgbench_accounts) = (select sum(delta) from pgbench_history)";
    clusters.prints(&format!("{exec} psql -Atc '{is_balanced}'"), "t")?;
    clusters.run(&format!("{exec} pg_amcheck --install-missing --heapallindexed postgres")).map(drop)
}

fn is_upgradable(clusters: &mut Clusters) -> Result<()> {
    let queries = [
        "rollout history deploy/web",
        "get service web -o jsonpath={..nodePort}",
        "get namespace shop -o jsonpath={.metadata.labels}",
        "get pvc -o name",
    ];
    for query in queries {
        let in_source = clusters.run(&format!("old {query}"))?;
        clusters.prints(&format!("new {query}"), &in_source)?;
    }

    ensure!(clusters.run(IMPORT)?.contains("nothing left to import"));
    clusters.run(&format!("{UPGRADE} --set replicas=2,greeting=again && new rollout status deploy/web")).map(drop)
}

fn follow_manual(clusters: &mut Clusters) -> Result<()> {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/install/from-k3s.md"))?;
    let commands = commands(&page);
    ensure!(!commands.is_empty(), "the page has no commands");

    for command in commands {
        let output = clusters.run(&format!("yes yes | {}", command.line))?;
        println!("$ {}\n{output}", command.line);
        command.fits(&output)?;

        if output.contains("The import is complete") {
            has_all_data(clusters)?;
        }
    }

    Ok(())
}
