//! Restarts of the node, and containers or sandboxes that are removed from outside.

use super::Action::*;
use super::*;

#[test]
fn node_restarts() {
    check(&[
        Scenario {
            name: "a kubelet restart repeats nothing",
            policies: ANY,
            containers: &["init1 succeeds=1", "side startup=from:0", "init2 succeeds=3", "app"],
            actions: &[(7, RestartKubelet), (11, RestartKubelet)],
            until: 20,
            timeline: "0 start init1, 1 start side, 6 start init2, 9 start app",
            status: "Running: Completed 0 ready, running 0 ready, Completed 0 ready, running 0 ready",
        },
        Scenario {
            name: "a kubelet restart keeps probed containers started and ready",
            policies: ANY,
            containers: &["side startup=until:6 readiness=until:17", "app startup=until:6 readiness=until:12"],
            actions: &[(18, RestartKubelet)],
            until: 18,
            timeline: "0 start side, 5 start app",
            status: "Running: running 0 ready, running 0 ready",
        },
        Scenario {
            name: "a kubelet restart during a hook does not block the pod",
            policies: ANY,
            containers: &["a postStart=9", "b"],
            actions: &[(2, RestartKubelet)],
            until: 5,
            timeline: "0 start a, 0 postStart a, 2 start b",
            status: "Running: running 0 ready, running 0 ready",
        },
        Scenario {
            name: "a reboot repeats the initialization in order",
            policies: RESTARTING,
            containers: &["init1 succeeds=1", "side", "init2 succeeds=1", "app"],
            actions: &[(5, Reboot), (5, UpdateImage("side"))],
            until: 9,
            timeline: "0 start init1, 1 start side, 1 start init2, 2 start app, 5 start init1, 6 start side, \
                       6 start init2, 7 start app",
            status: "Running: Completed 1 ready, running 1 ready, Completed 1 ready, running 1 ready",
        },
        Scenario {
            name: "the pod is pending until then",
            policies: RESTARTING,
            containers: &["side startup=from:0", "app"],
            actions: &[(7, Reboot)],
            until: 9,
            timeline: "0 start side, 5 start app, 7 start side",
            status: "Pending: running 1 unready, Unknown 0 unready",
        },
        Scenario {
            name: "a completed container stays completed",
            policies: ON_FAILURE,
            containers: &["a succeeds=1", "b"],
            actions: &[(3, Reboot), (5, WipeNode)],
            until: 9,
            timeline: "0 start a, 0 start b, 3 start b, 5 start b",
            status: "Running: Completed 0 unready, running 2 ready",
        },
        Scenario {
            name: "a pod that runs once fails, even between two containers",
            policies: NEVER,
            containers: &["init succeeds=1", "app image=slow:1"],
            actions: &[(3, Reboot)],
            until: 20,
            timeline: "0 start init",
            status: "Failed: Completed 0 ready, ContainerStatusUnknown 0 unready",
        },
        Scenario {
            name: "it also fails on a node that lost its state",
            policies: NEVER,
            containers: &["app"],
            actions: &[(3, WipeNode)],
            until: 9,
            timeline: "0 start app",
            status: "Failed: ContainerStatusUnknown 0 unready",
        },
        Scenario {
            name: "it continues if nothing has run yet",
            policies: NEVER,
            containers: &["app image=slow:1"],
            actions: &[(3, Reboot)],
            until: 20,
            timeline: "11 start app",
            status: "Running: running 0 ready",
        },
    ]);
}

#[test]
fn dead_sandbox() {
    check(&[
        Scenario {
            name: "the containers stop gracefully and start again",
            policies: RESTARTING,
            containers: &["side", "app preStop=1 drains=2"],
            actions: &[(2, KillSandbox)],
            until: 9,
            timeline: "0 start side, 0 start app, 2 preStop app, 3 term app, 5 term side, 5 start side, 5 start app",
            status: "Running: running 1 ready, running 1 ready",
        },
        Scenario {
            name: "a pod that runs once ends",
            policies: NEVER,
            containers: &["app drains=99"],
            actions: &[(2, KillSandbox)],
            until: 40,
            timeline: "0 start app, 2 term app, 32 kill app",
            status: "Failed: Error 0 unready",
        },
    ]);
}

#[test]
fn removed_containers() {
    check(&[
        Scenario {
            name: "pruned init containers stay completed",
            policies: ANY,
            containers: &["init1 succeeds=1", "init2 succeeds=3", "app"],
            actions: &[(2, Prune), (6, Prune), (7, RestartKubelet)],
            until: 9,
            timeline: "0 start init1, 1 start init2, 4 start app",
            status: "Running: Completed 0 ready, Completed 0 ready, running 0 ready",
        },
        Scenario {
            name: "they stay completed without any record",
            policies: ANY,
            containers: &["init succeeds=1", "app"],
            actions: &[(2, Prune), (3, LoseRecords)],
            until: 9,
            timeline: "0 start init, 1 start app",
            status: "Running: Completed 0 ready, running 0 ready",
        },
        Scenario {
            name: "a pruned main container keeps its result",
            policies: FINITE,
            containers: &["a succeeds=1", "b succeeds=5"],
            actions: &[(2, Prune), (7, Prune)],
            until: 9,
            timeline: "0 start a, 0 start b",
            status: "Succeeded: Completed 0 unready, Completed 0 unready",
        },
        Scenario {
            name: "a removed sidecar starts again",
            policies: ANY,
            containers: &["side", "init succeeds=4", "app"],
            actions: &[(2, Remove("side")), (6, Remove("side"))],
            until: 9,
            timeline: "0 start side, 0 start init, 2 start side, 4 start app, 6 start side",
            status: "Running: running 2 ready, Completed 0 ready, running 0 ready",
        },
        Scenario {
            name: "an earlier attempt's success does not count for a removed one",
            policies: ON_FAILURE,
            containers: &["app"],
            actions: &[(1, UpdateImage("app")), (3, Remove("app"))],
            until: 9,
            timeline: "0 start app, 1 term app, 1 start app, 3 start app",
            status: "Running: running 2 ready",
        },
    ]);
}
