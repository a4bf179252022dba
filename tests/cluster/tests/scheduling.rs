//! Tests that the scheduler retries a pod as soon as a change makes it schedulable. The Nodes are only objects.

use anyhow::Result;
use cluster::{Cluster, Kubectl, KubectlCase, becomes, row, step, with};

const AFFINITY: &[KubectlCase] = &[
    with("create -f -", include_str!("scheduling/affinity.yaml"), &["pod/follower created"]),
    becomes("get pod follower -o jsonpath={.status.conditions}", &["didn't match pod affinity rules"]),
    row("label namespace default team=a", &["labeled"]),
    becomes("get pod follower -o jsonpath={.spec.nodeName}", &["open"]),
];

const SPREADING: &[KubectlCase] = &[
    with("create -f -", include_str!("scheduling/spreading.yaml"), &["pod/second created"]),
    becomes("get pod second -o jsonpath={.status.conditions}", &["didn't match pod topology spread constraints"]),
    row("delete node cordoned", &["deleted"]),
    becomes("get pod second -o jsonpath={.spec.nodeName}", &["open"]),
];

const RESERVED_VICTIM: &[KubectlCase] = &[
    with("create -f -", include_str!("scheduling/reserved.yaml"), &["pod/reserved created"]),
    becomes("get pvc data -o jsonpath={.metadata.annotations}", &["selected-node"]),
    with("create -f -", include_str!("scheduling/urgent.yaml"), &["pod/urgent created"]),
    becomes("get pod urgent -o jsonpath={.spec.nodeName}", &["open"]),
    becomes("get pod reserved -o jsonpath={.status.conditions}", &["Insufficient cpu", "!DisruptionTarget"]),
];

const SETUP: &[KubectlCase] = &[
    becomes("get serviceaccount default", &["default"]),
    with("create -f -", include_str!("scheduling/nodes.yaml"), &["pod/first created"]),
    // A later change to a Node would retry every pod.
    becomes("get nodes -o jsonpath={..taints}", &["unschedulable", "!not-ready"]),
];

fn all(rows: &[KubectlCase], kubectl: &Kubectl) -> Result<()> {
    rows.iter().try_for_each(|row| row.run(kubectl, ""))
}

#[test]
fn unschedulable_pods_are_retried_after_relevant_changes() {
    let cluster = Cluster::start(1).unwrap();
    let kubectl = cluster.newest(0);
    all(SETUP, &kubectl).unwrap();

    step("a namespace gets the label that an affinity term selects", || all(AFFINITY, &kubectl));
    step("the only Node of an empty topology domain is deleted", || all(SPREADING, &kubectl));
    step("a victim that waits for its claim is requeued, not deleted", || all(RESERVED_VICTIM, &kubectl));
}
