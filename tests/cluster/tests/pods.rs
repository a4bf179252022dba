//! Tests pods on real nodes: what containers see, how they terminate, and what users see through any node.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/pods/>.

mod kubelet_api;
mod machine;
mod node_limits;
mod users;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{KubectlCase, Sandbox, becomes, eventually, fails, row, step, with};

const WHOLE: &str = include_str!("pods/whole.yaml");
const CONFINED: &str = include_str!("pods/confined.yaml");
const ROUNDS: &str = include_str!("pods/rounds.yaml");
const SICK: &str = include_str!("pods/sick.yaml");

/// How long a pod may take to reach a state on a busy machine.
const POD_LIMIT: Duration = Duration::from_secs(90);

/// The environment and volumes of the pod `whole`.
const ENVIRONMENT: &[KubectlCase] = &[
    with("apply -n NS -f -", WHOLE, &["pod/whole created"]),
    row("wait -n NS --for=condition=Ready pod/whole --timeout=90s", &["condition met"]),
    row("get -n NS pod whole", &["2/2", "Running"]),
    row("logs -n NS whole -c main", &["started in /tmp with green"]),
    row("exec -n NS whole -c main -- cat /shared/order", &["one\ntwo\n"]),
    row("exec -n NS whole -c side -- cat /shared/order", &["one\ntwo\n"]),
    row(
        "exec -n NS whole -c main -- env",
        &[
            "COLOUR=green",
            "PASSWORD=open sesame",
            "POD_NAME=whole",
            "POD_IP=10.42.",
            "NODE=node-",
            "MEMORY=64",
            "TWICE=green-whole-$(COLOUR)",
            "S_colour=green",
            "KUBERNETES_SERVICE_HOST=10.43.0.1",
            "HOSTNAME=whole",
            "!MISSING",
        ],
    ),
    row("exec -n NS whole -c main -- cat /etc/settings/app.conf /etc/one.conf", &["a=1\na=1\n"]),
    row("exec -n NS whole -c main -- stat -L -c '%a %F' /etc/keys/password", &["400 regular file"]),
    row("exec -n NS whole -c main -- cat /etc/about/labels /etc/about/cpu", &["app=\"whole\"", "part=\"1\"", "500"]),
    row(
        "exec -n NS whole -c main -- cat /etc/all/colours/first /etc/all/password /etc/all/name /etc/all/token",
        &["green", "open sesame", "whole", "eyJ"],
    ),
    row("exec -n NS whole -c main -- ls /host/hostname", &["/host/hostname"]),
    row(
        "exec -n NS whole -c main -- ls /var/run/secrets/kubernetes.io/serviceaccount",
        &["ca.crt", "namespace", "token"],
    ),
    row(
        "exec -n NS whole -c main -- cat /etc/resolv.conf",
        &["nameserver 10.43.0.10", "NS.svc.cluster.local", "ndots:5"],
    ),
    row("exec -n NS whole -c main -- cat /etc/hosts", &["127.0.0.1", "whole"]),
    row("patch -n NS configmap settings -p '{\"data\":{\"colour\":\"blue\"}}'", &["patched"]),
    becomes("exec -n NS whole -c main -- cat /etc/settings/colour", &["blue"]),
    row("get -n NS events", &["Scheduled", "Pulled", "Created", "Started"]),
    row("describe -n NS pod whole", &["Successfully assigned NS/whole to node-", "Container started"]),
];

/// Containers that restart together, with environment variables from a file that one of them writes.
const RESTART_ALL: &[KubectlCase] = &[
    with("apply -n NS -f -", ROUNDS, &["pod/rounds created"]),
    becomes("logs -n NS rounds -c work", &["round 2 none"]),
    row("wait -n NS --for=condition=Ready pod/rounds --timeout=90s", &["condition met"]),
    row("get -n NS pod rounds", &["2/2", "Running", "2 ("]),
    row("logs -n NS rounds -c work --previous", &["round 1"]),
    row(
        "get -n NS pod rounds -o 'jsonpath={range .status.containerStatuses[*]}{.name}:{.restartCount}:{.lastState.terminated.exitCode} {end}'",
        &["beside:1:137", "work:1:42"],
    ),
    becomes("describe -n NS pod unwritten", &["CreateContainerConfigError", "Error: couldn't parse env file"]),
    with("delete -n NS --force -f -", ROUNDS, &["deleted"]),
];

/// Logs and exec.
const STREAMS: &[KubectlCase] = &[
    row("logs -n NS whole --all-containers --prefix", &["[pod/whole/main]"]),
    row("logs -n NS whole", &["started in"]),
    row("logs -n NS -l app=whole -c main --tail=1", &["started in"]),
    row("exec -n NS -i whole -c main -- sh -c 'exit 0'", &[]),
    fails("exec -n NS whole -c main -- sh -c 'exit 7'", "", &["exit code 7"]),
    fails("exec -n NS whole -c none -- true", "", &["container none is not valid for pod whole"]),
    fails("logs -n NS whole -c none", "", &["container none is not valid for pod whole"]),
    with("exec -n NS -i whole -c main -- cat", "through and back", &["through and back"]),
];

/// A container whose stdin stays open after the client closes its input.
const LEFT_OPEN: &[KubectlCase] = &[
    with(
        "run -n NS left -i --leave-stdin-open --restart=Never --image=mesh.test/busybox:1 -- sh -c 'cat; sleep 600'",
        "first\n",
        &[],
    ),
    becomes("logs -n NS left", &["first\n"]),
    with("attach -n NS -i left", "second\n", &[]),
    becomes("logs -n NS left --tail=1", &["second\n", "!first"]),
    row("get -n NS pod left", &["1/1", "Running"]),
];

/// A Localhost seccomp profile, and its directory under the node's directory.
const PROFILE: &str =
    r#"{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{"names":["mkdir","mkdirat"],"action":"SCMP_ACT_ERRNO"}]}"#;
const PROFILES: &str = "data/seccomp/profiles";

/// Container confinement. Seccomp mode 2 is a filter; see `proc(5)`.
const CONFINEMENT: &[KubectlCase] = &[
    with("apply -n NS -f -", CONFINED, &["pod/confined created"]),
    row("wait -n NS --for=condition=Ready pod/confined --timeout=90s", &["condition met"]),
    row("exec -n NS confined -c default -- grep Seccomp: /proc/self/status", &["Seccomp:\t2"]),
    row("exec -n NS confined -c default -- mkdir /made", &[]),
    row("exec -n NS confined -c default -- sh -c 'ls /proc/self/ns | xargs; date; id'", &["mnt", "uid=0(root)"]),
    // Without seccomp, the error would be that the directory does not exist.
    fails("exec -n NS confined -c default -- mount -t tmpfs none /none", "", &["permission denied"]),
    row("exec -n NS confined -c unconfined -- grep Seccomp: /proc/self/status", &["Seccomp:\t0"]),
    fails("exec -n NS confined -c unconfined -- mount -t tmpfs none /none", "", &["No such file or directory"]),
    row("exec -n NS confined -c local -- grep Seccomp: /proc/self/status", &["Seccomp:\t2"]),
    fails("exec -n NS confined -c local -- mkdir /made", "", &["Operation not permitted"]),
    fails("exec -n NS confined -c default -- ls /dev/kmsg", "", &["No such file or directory"]),
    row("exec -n NS confined -c privileged -- grep Seccomp: /proc/self/status", &["Seccomp:\t0"]),
    row("exec -n NS confined -c privileged -- ls /dev/kmsg /dev/loop-control", &["/dev/loop-control"]),
    becomes("get -n NS pod nowhere", &["CreateContainerError"]),
    row("get -n NS events", &["Error: cannot load seccomp profile", "profiles/none.json"]),
    becomes("get -n NS pod unnamed", &["AppArmor"]),
    row("describe -n NS pod unnamed", &["Status:           Failed", "Pod was rejected: Cannot enforce AppArmor: "]),
    with("delete -n NS --force -f -", CONFINED, &["pod \"confined\" force deleted"]),
];

/// The status and Events of failing pods.
const FAILURES: &[KubectlCase] = &[
    with("apply -n NS -f -", SICK, &["pod/loops created"]),
    becomes("get -n NS pod loops", &["CrashLoopBackOff"]),
    row("logs -n NS loops", &["attempt"]),
    becomes("logs -n NS loops --previous", &["attempt"]),
    becomes("describe -n NS pod loops", &["Exit Code:    3", "Back-off restarting failed container c in pod loops"]),
    becomes("get -n NS pod hungry", &["OOMKilled"]),
    row("get -n NS pod hungry -o jsonpath={.status.containerStatuses[0].state.terminated.exitCode}", &["137"]),
    becomes("get -n NS pod imageless", &["ImagePullBackOff"]),
    becomes("describe -n NS pod imageless", &["Failed to pull image \"127.0.0.1:1/none:1\"", "Error: ErrImagePull"]),
    becomes("get -n NS pod neverpulled", &["ErrImageNeverPull"]),
    becomes("get -n NS pod unconfigured", &["CreateContainerConfigError"]),
    becomes("describe -n NS pod unconfigured", &["configmap \"nowhere\" not found"]),
    becomes("get -n NS pod unready", &["0/1", "Running"]),
    becomes("describe -n NS pod unready", &["Readiness probe failed: cat:"]),
    row("exec -n NS unready -- touch /tmp/ready", &[]),
    becomes("get -n NS pod unready", &["1/1"]),
    becomes(
        "describe -n NS pod unwell",
        &["Liveness probe failed: dial tcp", "Container c failed liveness probe, will be restarted"],
    ),
    becomes("describe -n NS pod startless", &["StartError", "/no/such/program", "128"]),
    becomes("get -n NS pod done", &["Completed"]),
    row("get -n NS pod done -o jsonpath={.status.phase}", &["Succeeded"]),
    becomes("get -n NS events", &["0/2 nodes are available: 2 Insufficient cpu"]),
    row("get -n NS pod toobig", &["Pending"]),
];

fn run(rows: &[KubectlCase], kubectl: &cluster::Kubectl, namespace: &str) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, namespace))
}

#[test]
fn pods_match_their_manifests_through_every_node() {
    let sandbox = Sandbox::start("pods", 2).unwrap();
    let one = sandbox.newest("node-1");
    let two = sandbox.newest("node-2");

    step("namespaces", || run(&[row("create namespace a", &[]), row("create namespace b", &[])], &one, ""));
    step("both nodes are ready", || {
        run(&[becomes("get nodes", &["node-1", "node-2", "Ready", "!NotReady"])], &one, "")
    });
    step("cluster-wide kubelet settings are applied", || run(node_limits::SETTINGS, &one, ""));
    step("a pod sees its environment and volumes", || run(ENVIRONMENT, &one, "a"));
    for (kubectl, node) in [(&one, "node-1"), (&two, "node-2")] {
        step(&format!("logs and exec through {node}"), || run(STREAMS, kubectl, "a"));
    }
    step("an attach ends with its input, and the container keeps running", || run(LEFT_OPEN, &one, "b"));
    step("all containers restart together", || run(RESTART_ALL, &two, "b"));
    step("security profiles are enforced, or the pod does not run", || confined(&sandbox, &two));
    step("a pod has a user namespace", || users::own(&one));
    step("a node enforces sysctl, subPath and disk limits", || run(node_limits::GUARDED, &one, "b"));
    step("pods use host ports, devices and CPU", || run(machine::TAKEN, &one, "b"));
    step("logs are collected", || machine::collected(&sandbox));
    step("the kubelet API serves authenticated clients", || kubelet_api::kubelet_api(&sandbox, &one));
    step("metrics ports open on demand", || kubelet_api::metrics_ports(&sandbox, &one));
    step("a node runs static pods", || kubelet_api::static_pods(&sandbox, &one));
    step("failures are reported as Kubernetes reports them", || run(FAILURES, &two, "b"));
    step("mesh is killed: no container is affected", || survives(&sandbox, &one));
    step("a pod is deleted gracefully", || deleted(&one));
    step("deleted pods are cleaned up completely", || cleaned(&sandbox, &one));
    step("a node under memory pressure evicts pods", || run(machine::PRESSED, &one, "a"));
}

fn confined(sandbox: &Sandbox, kubectl: &cluster::Kubectl) -> Result<()> {
    for node in sandbox.names() {
        let profiles = sandbox.node_dir(&node).join(PROFILES);
        std::fs::create_dir_all(&profiles)?;
        std::fs::write(profiles.join("no-mkdir.json"), PROFILE)?;
    }
    run(CONFINEMENT, kubectl, "b")
}

/// Returns the IDs and restart counts of the containers of the pod `whole`.
fn containers(kubectl: &cluster::Kubectl) -> Result<BTreeSet<String>> {
    let path = r#"get -n a pod whole -o 'jsonpath={range .status.containerStatuses[*]}{.containerID} {.restartCount}{"\n"}{end}'"#;
    Ok(kubectl.prints(path, "", &["containerd://"])?.lines().map(Into::into).collect())
}

fn survives(sandbox: &Sandbox, kubectl: &cluster::Kubectl) -> Result<()> {
    let before = containers(kubectl)?;
    for node in sandbox.names() {
        sandbox.dev(&format!("kill {node} --only mesh"))?;
    }
    for node in sandbox.names() {
        sandbox.dev(&format!("start {node}"))?;
    }
    row("wait -n a --for=condition=Ready pod/whole --timeout=90s", &["condition met"]).run(kubectl, "")?;
    let after = containers(kubectl)?;
    ensure!(before == after, "containers changed from {before:?} to {after:?}");
    row("exec -n a whole -c main -- cat /shared/order", &["one\ntwo\n"]).run(kubectl, "")
}

fn deleted(kubectl: &cluster::Kubectl) -> Result<()> {
    // As PID 1, `sleep` ignores SIGTERM, so the whole grace period passes.
    let began = std::time::Instant::now();
    row("delete -n a pod whole", &["pod \"whole\" deleted"]).run(kubectl, "")?;
    ensure!(began.elapsed() >= Duration::from_secs(4), "deleted after {:?}", began.elapsed());
    fails("get -n a pod whole", "", &["pods \"whole\" not found"]).run(kubectl, "")
}

fn cleaned(sandbox: &Sandbox, kubectl: &cluster::Kubectl) -> Result<()> {
    row("delete -n b pods --all --grace-period=1 --wait=true", &["deleted"]).run(kubectl, "")?;
    for node in sandbox.names() {
        let pods = sandbox.node_dir(&node).join("data/pods");
        eventually("the pod directories are removed", POD_LIMIT, || {
            let left: Vec<_> =
                std::fs::read_dir(&pods).context("the pods directory")?.flatten().map(|one| one.path()).collect();
            ensure!(left.is_empty(), "{left:?}");
            Ok(())
        })?;
    }
    Ok(())
}
