//! The order in which containers start and restart.

use super::Action::*;
use super::*;

#[test]
fn init_containers() {
    check(&[
        Scenario {
            name: "they run one after another",
            policies: FINITE,
            containers: &["init1 succeeds=2", "init2 succeeds=3", "app succeeds=1"],
            actions: &[],
            until: 9,
            timeline: "0 start init1, 2 start init2, 5 start app",
            status: "Succeeded: Completed 0 ready, Completed 0 ready, Completed 0 unready",
        },
        Scenario {
            name: "a failure fails the pod",
            policies: NEVER,
            containers: &["init1 fails=1", "init2", "app"],
            actions: &[],
            until: 9,
            timeline: "0 start init1",
            status: "Failed: Error 0 unready, PodInitializing 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "a failure is retried with backoff",
            policies: RESTARTING,
            containers: &["init fails=1", "app"],
            actions: &[],
            until: 15,
            timeline: "0 start init, 1 start init, 12 start init",
            status: "Pending: CrashLoopBackOff 2 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "a missing image blocks the pod",
            policies: ANY,
            containers: &["init image=gone:1", "app"],
            actions: &[],
            until: 5,
            timeline: "",
            status: "Pending: ImagePullBackOff 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "they do not run again when a main container restarts",
            policies: RESTARTING,
            containers: &["init succeeds=1", "app fails=3"],
            actions: &[],
            until: 6,
            timeline: "0 start init, 1 start app, 4 start app",
            status: "Running: Completed 0 ready, running 1 ready",
        },
        Scenario {
            name: "a new image never restarts them",
            policies: ANY,
            containers: &["init1 succeeds=1", "init2 succeeds=4", "app"],
            actions: &[(2, UpdateImage("init1")), (3, UpdateImage("init2"))],
            until: 9,
            timeline: "0 start init1, 1 start init2, 5 start app",
            status: "Running: Completed 0 ready, Completed 0 ready, running 0 ready",
        },
    ]);
}

#[test]
fn main_containers() {
    check(&[
        Scenario {
            name: "they start in the order of the spec, and their images are pulled in parallel",
            policies: ANY,
            containers: &["c image=slow:1", "b image=slow:2", "a"],
            actions: &[],
            until: 9,
            timeline: "8 start c, 8 start b, 8 start a",
            status: "Running: running 0 ready, running 0 ready, running 0 ready",
        },
        Scenario {
            name: "one that cannot start does not block the next",
            policies: ANY,
            containers: &["a image=gone:1", "b"],
            actions: &[],
            until: 5,
            timeline: "0 start b",
            status: "Pending: ImagePullBackOff 0 unready, running 0 ready",
        },
        Scenario {
            name: "a startup probe does not block the next",
            policies: ANY,
            containers: &["a startup=from:7", "b"],
            actions: &[],
            until: 6,
            timeline: "0 start a, 0 start b",
            status: "Running: running 0 unready, running 0 ready",
        },
        Scenario {
            name: "a new image restarts one under any policy",
            policies: ANY,
            containers: &["a preStop=1", "b"],
            actions: &[(2, UpdateImage("a"))],
            until: 5,
            timeline: "0 start a, 0 start b, 2 preStop a, 3 term a, 3 start a",
            status: "Running: running 1 ready, running 0 ready",
        },
    ]);
}

#[test]
fn post_start_hooks() {
    check(&[
        Scenario {
            name: "a hook holds back the next container",
            policies: ANY,
            containers: &["init succeeds=1", "proxy postStart=5", "app"],
            actions: &[],
            until: 9,
            timeline: "0 start init, 1 start proxy, 1 postStart proxy, 6 start app",
            status: "Running: Completed 0 ready, running 0 ready, running 0 ready",
        },
        Scenario {
            name: "the pod is pending during the hook",
            policies: ANY,
            containers: &["app postStart=5"],
            actions: &[],
            until: 3,
            timeline: "0 start app, 0 postStart app",
            status: "Pending: ContainerCreating 0 unready",
        },
        Scenario {
            name: "a sidecar's hook holds back the next container",
            policies: ANY,
            containers: &["side postStart=5", "app"],
            actions: &[],
            until: 9,
            timeline: "0 start side, 0 postStart side, 5 start app",
            status: "Running: running 0 ready, running 0 ready",
        },
        Scenario {
            name: "the next container waits for the stop after a failed hook",
            policies: NEVER,
            containers: &["a postStart=false preStop=1 drains=2", "b"],
            actions: &[],
            until: 5,
            timeline: "0 start a, 0 postStart a, 0 preStop a, 1 term a, 3 start b",
            status: "Running: Completed 0 unready, running 0 ready",
        },
        Scenario {
            name: "a sidecar whose hook fails has not started",
            policies: ANY,
            containers: &["side postStart=false drains=2", "app"],
            actions: &[],
            until: 6,
            timeline: "0 start side, 0 postStart side, 0 term side, 2 start side, 2 postStart side, 2 term side",
            status: "Pending: CrashLoopBackOff 1 unready, PodInitializing 0 unready",
        },
    ]);
}

#[test]
fn sidecars() {
    check(&[
        Scenario {
            name: "they mix with init containers",
            policies: FINITE,
            containers: &["init1 succeeds=1", "side1", "init2 succeeds=2", "side2 drains=1", "app succeeds=2"],
            actions: &[],
            until: 9,
            timeline: "0 start init1, 1 start side1, 1 start init2, 3 start side2, 3 start app, 5 term side2, \
                       6 term side1",
            status: "Succeeded: Completed 0 ready, Completed 0 unready, Completed 0 ready, Completed 0 unready, \
                       Completed 0 unready",
        },
        Scenario {
            name: "a missing image blocks the pod",
            policies: ANY,
            containers: &["side image=gone:1", "app"],
            actions: &[],
            until: 5,
            timeline: "",
            status: "Pending: ImagePullBackOff 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "one that exits before it has started blocks the pod",
            policies: ANY,
            containers: &["side succeeds=2 startup=from:0", "app"],
            actions: &[],
            until: 9,
            timeline: "0 start side, 2 start side",
            status: "Pending: CrashLoopBackOff 1 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "one that crashes after it has started does not block the pod",
            policies: ANY,
            containers: &["side fails=2", "init succeeds=6", "app"],
            actions: &[],
            until: 9,
            timeline: "0 start side, 0 start init, 2 start side, 6 start app",
            status: "Running: CrashLoopBackOff 1 unready, Completed 0 ready, running 0 ready",
        },
        Scenario {
            name: "one that crashes does not fail the pod",
            policies: FINITE,
            containers: &["side fails=2", "app succeeds=6"],
            actions: &[],
            until: 30,
            timeline: "0 start side, 0 start app, 2 start side",
            status: "Succeeded: Error 1 unready, Completed 0 unready",
        },
        Scenario {
            name: "one that completes is restarted",
            policies: ANY,
            containers: &["side succeeds=4", "app"],
            actions: &[],
            until: 6,
            timeline: "0 start side, 0 start app, 4 start side",
            status: "Running: running 1 ready, running 0 ready",
        },
        Scenario {
            name: "an init container fails before one",
            policies: NEVER,
            containers: &["init fails=1", "side", "app"],
            actions: &[],
            until: 5,
            timeline: "0 start init",
            status: "Failed: Error 0 unready, PodInitializing 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "an init container fails after one",
            policies: NEVER,
            containers: &["side", "init fails=1", "app"],
            actions: &[],
            until: 5,
            timeline: "0 start side, 0 start init, 1 term side",
            status: "Failed: Completed 0 unready, Error 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "an init container is retried before one",
            policies: RESTARTING,
            containers: &["init fails=1", "side", "app"],
            actions: &[],
            until: 5,
            timeline: "0 start init, 1 start init",
            status: "Pending: CrashLoopBackOff 1 unready, PodInitializing 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "they keep running while a main container restarts",
            policies: ALWAYS,
            containers: &["side", "app succeeds=4"],
            actions: &[],
            until: 6,
            timeline: "0 start side, 0 start app, 4 start app",
            status: "Running: running 0 ready, running 1 ready",
        },
        Scenario {
            name: "an init container is retried after one",
            policies: RESTARTING,
            containers: &["side", "init fails=1", "app"],
            actions: &[],
            until: 5,
            timeline: "0 start side, 0 start init, 1 start init",
            status: "Pending: running 0 ready, CrashLoopBackOff 1 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "a new image restarts only that sidecar",
            policies: ANY,
            containers: &["side1", "side2", "init succeeds=4", "app"],
            actions: &[(2, UpdateImage("side1")), (6, UpdateImage("side2"))],
            until: 9,
            timeline: "0 start side1, 0 start side2, 0 start init, 2 term side1, 2 start side1, 4 start app, \
                       6 term side2, 6 start side2",
            status: "Running: running 1 ready, running 1 ready, Completed 0 ready, running 0 ready",
        },
        Scenario {
            name: "a new image ends the backoff",
            policies: ANY,
            containers: &["side fails=2", "app"],
            actions: &[(6, UpdateImage("side"))],
            until: 7,
            timeline: "0 start side, 0 start app, 2 start side, 6 start side",
            status: "Running: running 2 ready, running 0 ready",
        },
    ]);
}
