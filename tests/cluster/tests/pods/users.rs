//! Tests pods with user namespaces.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/pods/user-namespaces/>.

use anyhow::{Result, ensure};
use cluster::{Kubectl, KubectlCase, becomes, row, with};

const PODS: &str = include_str!("users.yaml");

/// Prints a pod's UID map. Each pod has its own range of host IDs.
const IDS: &str = "-- cat /proc/self/uid_map";

const OWN: &[KubectlCase] = &[
    with("apply -n NS -f -", PODS, &["pod/apart created"]),
    row("wait -n NS --for=condition=Ready pod/apart pod/together --timeout=90s", &["condition met"]),
    row("logs -n NS apart -c root", &["said"]),
    // Files have the same owners as they do without a user namespace.
    row("exec -n NS apart -c root -- stat -c %u:%g:%a /shared /shared/first", &["0:2000:2777\n7:8:644\n"]),
    row("exec -n NS apart -c root -- stat -L -c %u:%g /part /about/name /etc/hosts", &["0:2000\n0:2000\n0:0\n"]),
    row("exec -n NS apart -c root -- stat -c %u:%a /tools/bin/busybox /bin/busybox", &["0:755\n0:755\n"]),
    row("exec -n NS apart -c root -- sh -c 'echo x > /memory/x; stat -c %u /memory/x'", &["0\n"]),
    row(
        "exec -n NS apart -c web -- sh -c 'cat /var/run/secrets/kubernetes.io/serviceaccount/token; touch /shared/web; stat -c %u:%g /shared/web'",
        &["eyJ", "1000:2000\n"],
    ),
    // The pod controls its own network namespace and sysctls.
    row("exec -n NS apart -c root -- sh -c 'ip address add 192.0.2.1/32 dev lo; hostname'", &["apart"]),
    row(
        "exec -n NS apart -c root -- sh -c 'echo 77 > /proc/sys/net/core/somaxconn; cat /proc/sys/net/core/somaxconn'",
        &["77\n"],
    ),
    row("exec -n NS together -c one -- ps", &["/pause", "sleep 1000", "sleep 2000"]),
    // The container exits and restarts with the same IDs.
    row("exec -n NS apart -c root -- touch /shared/end", &[]),
    becomes(
        "get -n NS pod apart -o jsonpath={.status.containerStatuses[1].lastState.terminated.message}",
        &["last words"],
    ),
    row("get nodes -o jsonpath={.items[0].status.runtimeHandlers}", &[r#""userNamespaces":true"#]),
];

pub(crate) fn own(kubectl: &Kubectl) -> Result<()> {
    OWN.iter().try_for_each(|row| row.run(kubectl, "b"))?;
    let ids = |pod: &str| kubectl.prints(&format!("exec -n b {pod} {IDS}"), "", &["65536"]);
    let apart = ids("apart -c root")?;
    let together = ids("together -c one")?;
    let first = |map: &str| map.split_whitespace().nth(1).and_then(|first| first.parse::<u32>().ok()).unwrap_or(0);
    ensure!(first(&apart) >= 65536 && first(&together) >= 65536, "{apart} {together}");
    row("delete -n NS pod apart together", &["deleted"]).run(kubectl, "b")
}
