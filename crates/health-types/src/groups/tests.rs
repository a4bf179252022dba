//! Tables of causes, consequences and the order of their steps.

use serde_json::json;

use super::*;

const START: &str = "start n2 with `mesh up`";
const REMOVE: &str = "if it is permanently lost, run `mesh remove n2`";
const RESTORE: &str = "if n2 is permanently lost, run `mesh volume restore --node n2`";
const FAILOVER: &str = "if n2 is permanently lost, run `mesh volume failover shop/b`";
const UNFENCE: &str = "only if it is safe, run `mesh volume unfence shop/a` on n1";

fn dead(node: &str) -> Problem {
    Problem::warn("voters", format!("{node} is unreachable"), format!("{START}; {REMOVE}")).on(node)
}

fn unfit() -> Problem {
    Problem::fail(FITNESS, "n2 is ejected", "repair n2").on("n2")
}

fn quorum() -> Problem {
    Problem::fail(QUORUM, "no quorum", "start the voters; run `mesh recover`").on(CLUSTER)
}

fn volume(claim: &str, step: &str) -> Problem {
    let fix = format!("start n2, which loses no writes; {step}");
    Problem::warn(VOLUMES, format!("{claim}: node n2 is unreachable"), fix).about(claim).on("n2")
}

fn backup(peer: &str) -> Problem {
    Problem::warn(BACKUPS, format!("the last backup to node {peer} failed: timeout"), "try again").on("n1")
}

fn workload(message: &str) -> Problem {
    Problem::fail(APPLICATION, message, "start or repair n2").on(CLUSTER)
}

fn fence(check: &str) -> Problem {
    Problem::fail(check, "the pods stop", format!("reconnect n1; {UNFENCE}")).on("n1")
}

fn requests(from: &str, to: &str) -> Problem {
    Problem::fail(API, format!("API requests from {from} are failing: {to} (timeout)"), "open the port").on(to)
}

fn on(node: &str, check: &str) -> Problem {
    Problem::fail(check, "broken in a failover from node n2", format!("repair {check}")).on(node)
}

/// Renders groups as `cause(consequence, ...) cause`.
fn outline(groups: &[ProblemGroup<'_>]) -> String {
    let one = |group: &ProblemGroup<'_>| {
        let names: Vec<_> = group.consequences.iter().map(|problem| problem.name.as_str()).collect();
        format!("{}({})", group.cause.name, names.join(", ")).replace("()", "")
    };
    groups.iter().map(one).collect::<Vec<_>>().join(" ")
}

#[test]
fn consequences_are_listed_under_their_cause() {
    let on_n2 = || workload("pod db-0 is on n2, which is unreachable");

    for (problems, expected) in [
        (vec![], ""),
        (vec![dead("n2"), backup("n2"), volume("shop/a", RESTORE), on_n2()], "voters(applications, volumes, backups)"),
        (vec![unfit(), on("n2", "forwarding"), on_n2()], "fitness(forwarding, applications)"),
        (vec![unfit(), dead("n2"), on_n2()], "voters(fitness, applications)"),
        (vec![on("n2", "forwarding"), on("n2", "dns"), on_n2()], "forwarding(applications) dns"),
        (vec![quorum(), dead("n2"), on_n2(), fence(VOLUME_LEASE)], "quorum(applications, volume lease, voters)"),
        (vec![dead("n2"), dead("n3"), backup("n3")], "voters voters(backups)"),
        (vec![on("n2", VOLUME_DISK), volume("shop/a", RESTORE), backup("n2")], "volume disk(volumes, backups)"),
        (vec![on("n2", VOLUME_DISK), on("n2", DISK_LATENCY), backup("n2")], "disk latency(volume disk, backups)"),
        (vec![requests("n2", "n1"), unfit()], "fitness(api)"),
        (vec![requests("n1", "n2"), requests("n2", "n3"), on("n2", API).about(PORT)], "api(api, api)"),
        // Independent problems keep their own entries.
        (vec![requests("n1", "n3"), unfit()], "api fitness"),
        (vec![dead("n2"), on("n1", "dns")], "dns voters"),
        (vec![dead("n2"), backup("n22")], "voters backups"),
        (vec![dead("n2"), workload("pod n2 keeps crashing")], "applications voters"),
        (vec![dead("n2"), on("n1", LOST_WRITES), on("n2", LOST_WRITES)], "lost writes lost writes voters"),
        (vec![quorum(), on("n1", "disk space")], "quorum disk space"),
    ] {
        assert_eq!(outline(&by_cause(&problems, &[])), expected);
    }
}

#[test]
fn each_step_appears_once_and_the_lossless_one_is_first() {
    let volumes = [volume("shop/a", RESTORE), volume("shop/b", FAILOVER), volume("shop/c", RESTORE)];

    for (problems, expected) in [
        ([&[dead("n2"), backup("n2")], &volumes[..]].concat(), &[START, FAILOVER, RESTORE, REMOVE][..]),
        (vec![dead("n2"), backup("n2")], &[START, REMOVE]),
        (vec![Problem::fail("paths", "", "run `a; b`; wait").on("n2"), workload("on n2")], &["run `a; b`", "wait"]),
        (vec![unfit(), on("n2", "api"), on("n2", "forwarding")], &["repair n2", "repair forwarding"]),
        ([&[quorum(), dead("n2")], &volumes[..]].concat(), &["start the voters", "run `mesh recover`"]),
        (vec![quorum(), fence(VOLUME_FENCE)], &["start the voters", UNFENCE, "run `mesh recover`"]),
    ] {
        assert_eq!(by_cause(&problems, &[])[0].next_steps, expected);
    }
}

#[test]
fn route_follows_the_workload_behind_it() {
    let verdict = json!({
        "namespace": "shop", "kind": "StatefulSet", "name": "db", "state": "down", "serving": 0, "desired": 1,
        "cause": { "layer": "node", "object": "Node n2", "message": "pod db-0 is on n2", "suggestedFix": "" },
        "services": ["db"],
    });
    let route = |object: &str, node: &str, message: &str| Problem::warn(ROUTES, message, "").about(object).on(node);
    let problems = [
        dead("n2"),
        route("Ingress shop/db", CLUSTER, "Service shop/db has no ready endpoints for port 80"),
        route("Ingress shop/db", "n1", "requests fail with 5xx"),
        route("Ingress shop/web", CLUSTER, "Service shop/db2 has no ready endpoints for port 80"),
    ];

    let groups = by_cause(&problems, &[serde_json::from_value(verdict).unwrap()]);
    assert_eq!(outline(&groups), "voters(routes, routes) routes");
}
