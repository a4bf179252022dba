//! The order in which containers stop.

use super::Action::*;
use super::*;

#[test]
fn grace_periods() {
    check(&[
        Scenario {
            name: "main containers stop together",
            policies: ANY,
            containers: &["a drains=3", "b drains=99"],
            actions: &[(1, Delete(10))],
            until: 30,
            timeline: "0 start a, 0 start b, 1 term a, 1 term b, 11 kill b",
            status: "Failed: Completed 0 unready, Error 0 unready",
        },
        Scenario {
            name: "a long hook leaves two seconds",
            policies: ANY,
            containers: &["app preStop=99 drains=99"],
            actions: &[(1, Delete(10))],
            until: 30,
            timeline: "0 start app, 1 preStop app, 11 term app, 13 kill app",
            status: "Failed: Error 0 unready",
        },
        Scenario {
            name: "a hook runs even without a grace period",
            policies: ANY,
            containers: &["app preStop=99"],
            actions: &[(1, Delete(0))],
            until: 30,
            timeline: "0 start app, 1 preStop app, 2 term app",
            status: "Succeeded: Completed 0 unready",
        },
        Scenario {
            name: "a hook ends with its container",
            policies: ANY,
            containers: &["app preStop=20 succeeds=3"],
            actions: &[(1, Delete(30))],
            until: 4,
            timeline: "0 start app, 1 preStop app",
            status: "Succeeded: Completed 0 unready",
        },
        Scenario {
            name: "a second deletion shortens the period",
            policies: ANY,
            containers: &["app drains=99"],
            actions: &[(1, Delete(30)), (3, Delete(5))],
            until: 30,
            timeline: "0 start app, 1 term app, 3 term app, 8 kill app",
            status: "Failed: Error 0 unready",
        },
        Scenario {
            name: "a removed static pod stops gracefully, and reports no status",
            policies: ALWAYS,
            containers: &["side", "app preStop=5 drains=9"],
            actions: &[(1, RemoveManifest)],
            until: 30,
            timeline: "0 start side, 0 start app, 1 preStop app, 6 term app, 15 term side",
            status: "Running: running 0 ready, running 0 ready",
        },
    ]);
}

#[test]
fn sidecar_order() {
    check(&[
        Scenario {
            name: "they stop last and in reverse, but their hooks start at once",
            policies: ANY,
            containers: &["side1 preStop=1", "side2 preStop=1 drains=2", "app drains=3"],
            actions: &[(1, Delete(30))],
            until: 30,
            timeline: "0 start side1, 0 start side2, 0 start app, 1 preStop side1, 1 preStop side2, 1 term app, \
                       4 term side2, 6 term side1",
            status: "Succeeded: Completed 0 unready, Completed 0 unready, Completed 0 unready",
        },
        Scenario {
            name: "they stop together if their hooks hang, and do not fail the pod",
            policies: FINITE,
            containers: &["side1 preStop=99 drains=5", "side2 preStop=99 drains=5", "app succeeds=1"],
            actions: &[],
            until: 40,
            timeline: "0 start side1, 0 start side2, 0 start app, 1 preStop side1, 1 preStop side2, 31 term side1, \
                       31 term side2, 33 kill side1, 33 kill side2",
            status: "Succeeded: Error 0 unready, Error 0 unready, Completed 0 unready",
        },
        Scenario {
            name: "they get two seconds if a main container hangs",
            policies: ANY,
            containers: &["side1 drains=1", "side2 drains=9", "app drains=99"],
            actions: &[(1, Delete(5))],
            until: 30,
            timeline: "0 start side1, 0 start side2, 0 start app, 1 term app, 6 kill app, 6 term side1, \
                       6 term side2, 8 kill side2",
            status: "Failed: Completed 0 unready, Error 0 unready, Error 0 unready",
        },
        Scenario {
            name: "one that hangs leaves two seconds to those before it",
            policies: ANY,
            containers: &["side1 drains=1", "side2 drains=99", "app drains=1"],
            actions: &[(1, Delete(5))],
            until: 30,
            timeline: "0 start side1, 0 start side2, 0 start app, 1 term app, 2 term side2, 6 kill side2, 6 term side1",
            status: "Succeeded: Completed 0 unready, Error 0 unready, Completed 0 unready",
        },
        Scenario {
            name: "they stop with a main container whose hook hangs",
            policies: ANY,
            containers: &["side drains=1", "app preStop=99 drains=99"],
            actions: &[(1, Delete(5))],
            until: 30,
            timeline: "0 start side, 0 start app, 1 preStop app, 6 term app, 6 term side, 8 kill app",
            status: "Failed: Completed 0 unready, Error 0 unready",
        },
        Scenario {
            name: "a failed hook changes neither the order nor the result",
            policies: ANY,
            containers: &["side preStop=false", "app drains=2"],
            actions: &[(1, Delete(30))],
            until: 9,
            timeline: "0 start side, 0 start app, 1 preStop side, 1 term app, 3 term side",
            status: "Succeeded: Completed 0 unready, Completed 0 unready",
        },
        Scenario {
            name: "they do not start once the pod is deleted during initialization",
            policies: ANY,
            containers: &["init", "side preStop=1", "app"],
            actions: &[(1, Delete(3))],
            until: 5,
            timeline: "0 start init, 1 term init",
            status: "Failed: Completed 0 ready, PodInitializing 0 unready, PodInitializing 0 unready",
        },
        Scenario {
            name: "neither an exit nor a new image restarts them during termination",
            policies: ANY,
            containers: &["side1", "side2 fails=3", "app drains=9"],
            actions: &[(1, Delete(30)), (2, UpdateImage("side1"))],
            until: 30,
            timeline: "0 start side1, 0 start side2, 0 start app, 1 term app, 10 term side1",
            status: "Succeeded: Completed 0 unready, Error 0 unready, Completed 0 unready",
        },
        Scenario {
            name: "they do not wait for containers that never started",
            policies: ANY,
            containers: &["side1", "side2 startup=from:99 drains=1", "side3", "app"],
            actions: &[(1, Delete(30))],
            until: 5,
            timeline: "0 start side1, 0 start side2, 1 term side2, 2 term side1",
            status: "Failed: Completed 0 unready, Completed 0 unready, PodInitializing 0 unready, \
                       PodInitializing 0 unready",
        },
        Scenario {
            name: "a node shutdown keeps the order within one grace period",
            policies: ALWAYS,
            containers: &["side1 drains=99", "side2 drains=2", "app drains=3"],
            actions: &[(1, ShutDown(10))],
            until: 30,
            timeline: "0 start side1, 0 start side2, 0 start app, 1 term app, 4 term side2, 6 term side1, \
                       11 kill side1",
            status: "Running: Error 0 unready, Completed 0 unready, Completed 0 unready",
        },
    ]);
}
