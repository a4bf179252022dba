//! Changes of a container's image while its pod starts, fails its probes or terminates.

use super::Action::*;
use super::*;

#[test]
fn main_and_init_containers() {
    check(&[
        Scenario {
            name: "a main container still waits for the init containers",
            policies: ANY,
            containers: &["init succeeds=5", "a", "b"],
            actions: &[(2, UpdateImage("a"))],
            until: 9,
            timeline: "0 start init, 5 start a, 5 start b",
            status: "Running: Completed 0 ready, running 0 ready, running 0 ready",
        },
        Scenario {
            name: "it is replaced while its startup probe fails",
            policies: RESTARTING,
            containers: &["app startup=until:0"],
            actions: &[(12, UpdateImage("app"))],
            until: 14,
            timeline: "0 start app, 10 term app, 10 start app, 12 term app, 12 start app",
            status: "Running: running 2 unready",
        },
        Scenario {
            name: "it leaves the backoff that its liveness probe caused",
            policies: RESTARTING,
            containers: &["app liveness=until:0"],
            actions: &[(22, UpdateImage("app"))],
            until: 24,
            timeline: "0 start app, 10 term app, 10 start app, 20 term app, 22 start app",
            status: "Running: running 2 ready",
        },
        Scenario {
            name: "nothing restarts during termination",
            policies: ANY,
            containers: &["init succeeds=1", "app drains=9"],
            actions: &[(2, Delete(30)), (3, UpdateImage("app")), (4, UpdateImage("init"))],
            until: 20,
            timeline: "0 start init, 1 start app, 2 term app",
            status: "Succeeded: Completed 0 ready, Completed 0 unready",
        },
    ]);
}

#[test]
fn sidecars() {
    check(&[
        Scenario {
            name: "one is replaced while its startup probe holds back the pod",
            policies: ANY,
            containers: &["side startup=until:0", "app"],
            actions: &[(12, UpdateImage("side"))],
            until: 14,
            timeline: "0 start side, 10 term side, 10 start side, 12 term side, 12 start side",
            status: "Pending: running 2 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "one is replaced after a liveness failure",
            policies: ANY,
            containers: &["side liveness=until:0", "app"],
            actions: &[(12, UpdateImage("side"))],
            until: 14,
            timeline: "0 start side, 0 start app, 10 term side, 10 start side, 12 term side, 12 start side",
            status: "Running: running 2 ready, running 0 ready",
        },
        Scenario {
            name: "one is replaced after a kubelet restart",
            policies: ANY,
            containers: &["init succeeds=1", "side", "app"],
            actions: &[(3, RestartKubelet), (3, UpdateImage("side"))],
            until: 9,
            timeline: "0 start init, 1 start side, 1 start app, 3 term side, 3 start side",
            status: "Running: Completed 0 ready, running 1 ready, running 0 ready",
        },
    ]);
}
