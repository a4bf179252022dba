//! The effects of probes.

use super::Action::*;
use super::*;

#[test]
fn failed_probes() {
    check(&[
        Scenario {
            name: "a hung container restarts although it exits with 0",
            policies: RESTARTING,
            containers: &["app liveness=until:0"],
            actions: &[],
            until: 12,
            timeline: "0 start app, 10 term app, 10 start app",
            status: "Running: running 1 ready",
        },
        Scenario {
            name: "it does so after a backoff and a kubelet restart too",
            policies: RESTARTING,
            containers: &["app startup=until:0"],
            actions: &[(22, RestartKubelet), (24, Prune)],
            until: 25,
            timeline: "0 start app, 10 term app, 10 start app, 20 term app, 24 start app",
            status: "Running: running 2 unready",
        },
        Scenario {
            name: "a liveness failure runs the preStop hook",
            policies: NEVER,
            containers: &["app liveness=until:0 preStop=2"],
            actions: &[],
            until: 15,
            timeline: "0 start app, 10 preStop app, 12 term app",
            status: "Succeeded: Completed 0 unready",
        },
        Scenario {
            name: "a startup failure runs the preStop hook",
            policies: NEVER,
            containers: &["app startup=until:0 preStop=2 drains=99"],
            actions: &[],
            until: 45,
            timeline: "0 start app, 10 preStop app, 12 term app, 40 kill app",
            status: "Failed: Error 0 unready",
        },
        Scenario {
            name: "the container's policy overrides the pod's",
            policies: ANY,
            containers: &["a liveness=until:0 restartPolicy=OnFailure", "b liveness=until:7 restartPolicy=Never"],
            actions: &[],
            until: 17,
            timeline: "0 start a, 0 start b, 10 term a, 10 start a, 15 term b",
            status: "Running: running 1 ready, Completed 0 unready",
        },
        Scenario {
            name: "a probe that cannot run restarts nothing",
            policies: ANY,
            containers: &["a liveness=web", "b startup=web", "c readiness=web"],
            actions: &[],
            until: 30,
            timeline: "0 start a, 0 start b, 0 start c",
            status: "Running: running 0 ready, running 0 unready, running 0 unready",
        },
    ]);
}

#[test]
fn sidecar_probes() {
    check(&[
        Scenario {
            name: "the startup probe holds back the next container",
            policies: ANY,
            containers: &["side startup=from:7", "app"],
            actions: &[],
            until: 12,
            timeline: "0 start side, 10 start app",
            status: "Running: running 0 ready, running 0 ready",
        },
        Scenario {
            name: "a startup failure restarts the sidecar",
            policies: ANY,
            containers: &["side startup=until:0 preStop=1", "app"],
            actions: &[],
            until: 13,
            timeline: "0 start side, 10 preStop side, 11 term side, 11 start side",
            status: "Pending: running 1 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "the startup probe resumes after a crash",
            policies: ANY,
            containers: &["side fails=1 startup=from:3", "app"],
            actions: &[(1, Repair("side"))],
            until: 9,
            timeline: "0 start side, 1 start side, 6 start app",
            status: "Running: running 1 ready, running 0 ready",
        },
        Scenario {
            name: "a liveness failure restarts only the sidecar",
            policies: ANY,
            containers: &["side liveness=until:0 readiness=until:0", "app"],
            actions: &[],
            until: 13,
            timeline: "0 start side, 0 start app, 10 term side, 10 start side",
            status: "Running: running 1 unready, running 0 ready",
        },
    ]);
}

#[test]
fn probe_timing() {
    check(&[
        Scenario {
            name: "a server that needs a moment is ready before the second period",
            policies: ALWAYS,
            containers: &["app readiness=from:2"],
            actions: &[],
            until: 3,
            timeline: "0 start app",
            status: "Running: running 0 ready",
        },
        Scenario {
            name: "probes wait for the postStart hook",
            policies: ALWAYS,
            containers: &["app postStart=20 liveness=from:20"],
            actions: &[],
            until: 30,
            timeline: "0 start app, 0 postStart app",
            status: "Running: running 0 ready",
        },
        Scenario {
            name: "readiness is probed during the preStop hook of a hung container",
            policies: ANY,
            containers: &["app liveness=until:0 readiness=until:12 preStop=25"],
            actions: &[],
            until: 30,
            timeline: "0 start app, 10 preStop app",
            status: "Running: running 0 unready",
        },
        Scenario {
            name: "only readiness is probed during termination",
            policies: ALWAYS,
            containers: &["side liveness=until:3", "app preStop=25 readiness=until:3"],
            actions: &[(2, Delete(30))],
            until: 20,
            timeline: "0 start side, 0 start app, 2 preStop app",
            status: "Running: running 0 ready, running 0 unready",
        },
    ]);
}
