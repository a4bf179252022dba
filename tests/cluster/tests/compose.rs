//! Tests `docker-compose.yml`: five nodes in containers, used as its header comment describes.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, Compose, Kubectl, KubectlCase, becomes, clients, eventually, row, step, with};
use testkit::image::Image;

const WEB: &str = include_str!("services/web.yaml");

/// The project name, which prefixes its containers and network.
const PROJECT: &str = "mesh-test";

/// How long five nodes may take to join, or a dead one to be reported, on a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

const PODS: &[KubectlCase] = &[
    row("create namespace a", &["created"]),
    with("apply -n a -f -", WEB, &["deployment.apps/web created"]),
    row("rollout status -n a deployment/web --timeout=120s", &["successfully rolled out"]),
    row("rollout status -n a deployment/caller --timeout=120s", &["successfully rolled out"]),
    row("run -n a privileged --privileged --restart=Never --image=mesh.test/busybox:1 -- true", &["created"]),
    becomes("get -n a pod privileged", &["Completed"]),
];

const BATTERIES: &[KubectlCase] = &[
    with("apply -n a -f -", include_str!("compose/batteries.yaml"), &["pod/fenced created"]),
    becomes("top nodes", &["node-1", "node-5", "!unknown"]),
    becomes("get -n a deployment/web", &["4/4"]),
    becomes("get -n a service/balanced", &["10.83.7.12"]),
    becomes("exec -n a deployment/caller -- timeout 5 wget -q -O - http://10.83.7.12:8000/", &["web-"]),
    becomes("exec -n a deployment/caller -- timeout 5 wget -q -O - http://10.83.7.13/", &["web-"]),
    becomes("get --raw /mesh/v1/logs?labelSelector=app%3Dfenced", &["no way out"]),
    becomes("get --raw /mesh/v1/events?name=fenced", &["Started"]),
    becomes("get --raw /mesh/prometheus/api/v1/query?query=container_cpu_usage_seconds_total", &["web-"]),
    row("get --raw /ui/", &["<title>Mesh</title>"]),
];

#[test]
fn five_containers_form_a_cluster() {
    let compose = Compose::start(PROJECT).unwrap();

    step("five containers form a cluster", || up(&compose));

    let first = kubectl(&compose, 1).unwrap();
    let second = kubectl(&compose, 2).unwrap();
    step("pods run in the node containers", || PODS.iter().try_for_each(|row| row.run(&first, "a")));
    step("pods call a Service by name", || call(&first));
    step("metrics, autoscaling, monitoring history, ingress and policies work", || batteries(&compose, &first));
    step("`mesh chaos` injects and heals faults", || broken(&compose));
    step("`mesh chaos` leaves other containers alone", || spared(&compose));
    step("a killed node becomes NotReady, and the rest keeps working", || killed(&compose, &second));
    step("the killed node comes back", || back(&compose, &first));
}

fn up(compose: &Compose) -> Result<()> {
    compose.run("up --detach")?;
    let first = eventually("a kubeconfig", LIMIT, || kubectl(compose, 1))?;
    first.until("get nodes --no-headers", LIMIT, |output| {
        let output = output.prints(&["!NotReady"])?;
        ensure!(output.matches(" Ready ").count() == 5, "{output}");
        Ok(())
    })?;
    let tar = compose.root().join("busybox.tar");
    Image::busybox(BUSYBOX)?.write(&tar)?;
    for number in 1..=5 {
        let node = format!("node-{number}");
        let target = format!("{}:/tmp/busybox.tar", compose.container(&node));
        compose.docker("cp").arg(&tar).arg(target).run()?.prints(&[])?;
        compose.exec(&node, "mesh image import /tmp/busybox.tar")?.prints(&[])?;
    }
    Ok(())
}

/// Returns kubectl for the node's published port on the host.
fn kubectl(compose: &Compose, number: usize) -> Result<Kubectl> {
    let node = format!("node-{number}");
    let server = format!("mesh kubeconfig --server https://127.0.0.1:{}", 6442 + number);
    let path = compose.root().join(format!("{node}.kubeconfig"));
    std::fs::write(&path, compose.exec(&node, &server)?.prints(&["server: https://127.0.0.1"])?)?;
    Ok(Kubectl::new(clients().last().context("a kubectl is installed")?, compose.root(), path))
}

fn call(kubectl: &Kubectl) -> Result<()> {
    let exec = "exec -n a deployment/caller -- timeout 10 wget -q -O - http://web/";
    eventually("a response", LIMIT, || kubectl.prints(exec, "", &["web-"])).map(drop)
}

fn batteries(compose: &Compose, kubectl: &Kubectl) -> Result<()> {
    BATTERIES.iter().try_for_each(|row| row.run(kubectl, "a"))?;
    let inspected = compose.exec("node-1", "mesh inspect a/fenced --to web:80")?;
    ensure!(inspected.to_string().contains("dropped: isolated by"), "{inspected}");
    Ok(())
}

/// Injects faults and checks that each is applied, without waiting for the cluster to react.
fn broken(compose: &Compose) -> Result<()> {
    let chaos = |arguments: &str| compose.chaos(PROJECT, arguments).run()?.prints(&[]);
    let filter = || compose.exec("node-5", "nft list ruleset")?.prints(&[]);
    chaos("partition node-5 --from node-4")?;
    chaos("loss node-5 --percent 20 --from node-3")?;
    chaos("slow-disk node-5 --delay 20ms")?;
    chaos("pause node-5 --only dataplane")?;
    let rules = filter()?;
    let hooks = compose.exec("node-5", "cat /run/mesh/chaos-hooks.json")?.prints(&[])?;
    ensure!(rules.contains("ip saddr 10.83.7.14 drop") && rules.contains("ip saddr 10.83.7.13 numgen"), "{rules}");
    ensure!(hooks.contains("20"), "{hooks}");
    let status = chaos("status")?;
    for fault in ["partition from node-4", "loss of 20 % from node-3", "slow-disk by 20 ms", "pause of dataplane"] {
        ensure!(status.contains(fault), "{fault} is not active: {status}");
    }
    chaos("heal node-5")?;
    let left = filter()?;
    ensure!(!left.contains("mesh-chaos"), "rules remain after healing: {left}");
    ensure!(chaos("status")?.contains("no active faults"), "a fault is still active");
    Ok(())
}

/// Checks that `mesh chaos` rejects a container without the opt-in label, and a missing project.
fn spared(compose: &Compose) -> Result<()> {
    const THEIRS: &str = "create --label com.docker.compose.project=theirs --label com.docker.compose.service=db \
                          --network mesh-test_mesh --ip 10.83.7.200 --name theirs mesh";
    compose.docker(THEIRS).run()?.prints(&[])?;
    compose.chaos("theirs", "kill db").run()?.fails_with(&[
        "db of \"theirs\"",
        "mesh.chaos=allowed",
        "--yes-break-it",
    ])?;
    compose.chaos("none-such", "kill db").run()?.fails_with(&["Compose project \"none-such\" not found"])?;
    compose.docker("rm theirs").run()?.prints(&[]).map(drop)
}

fn killed(compose: &Compose, kubectl: &Kubectl) -> Result<()> {
    compose.chaos(PROJECT, "kill node-1").run()?.prints(&["node-1: kill"])?;
    let create = || kubectl.prints("create configmap survived", "", &["created"]);
    eventually("a write through another node", LIMIT, create)?;
    becomes("get node node-1", &["NotReady"]).run(kubectl, "a")?;
    call(kubectl)
}

fn back(compose: &Compose, kubectl: &Kubectl) -> Result<()> {
    compose.chaos(PROJECT, "heal").run()?.prints(&["node-1: kill healed"])?;
    becomes("get nodes", &["node-1", "!NotReady"]).run(kubectl, "a")?;
    row("get configmap survived", &["survived"]).run(kubectl, "a")?;
    row("rollout status -n a deployment/web --timeout=120s", &["successfully rolled out"]).run(kubectl, "a")
}
