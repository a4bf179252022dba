//! Tests each check of a running node on diagnostics that have exactly one defect.

use api_json::{Value, json};
use health_types::problem::{CLUSTER, Problem};

use super::*;

/// Returns the diagnostics of the leader of a healthy three-node cluster.
fn healthy() -> Value {
    let member = |number: u8, lag: Value| {
        json!({
            "name": format!("node-{number}"), "id": format!("{number:016x}"), "role": "voter", "heard": true, "lag": lag,
            "addresses": [], "podRanges": [],
        })
    };
    let peer = |number: u8| {
        json!({
            "name": format!("node-{number}"), "controlAddress": null, "podsAddress": null,
            "control": { "Ok": 400 }, "pods": { "Ok": 300 }, "aheadMillis": 2, "applied": 9,
        })
    };
    let dataplane = json!({
        "pid": 7, "uptimeSeconds": 60, "fed": true, "peers": 2, "peersReached": 2, "services": 2, "elements": 4, "troubles": [],
    });
    let machine = json!({
        "diskFree": 50_u64 << 30, "diskTotal": 100_u64 << 30, "memoryFree": 8_u64 << 30, "memoryTotal": 16_u64 << 30,
        "held": 40 << 20, "files": 90, "filesLimit": 20_000,
    });
    json!({
        "status": {
            "name": "node-1", "id": format!("{:016x}", 1), "whyNotReady": null, "cluster": "c", "leader": "node-1", "term": 1,
            "applied": 9, "members": [member(1, Value::Null), member(2, json!(0)), member(3, json!(3))],
            "dataplane": { "up": dataplane }, "actors": [],
        },
        "quorumRead": { "Ok": 1 }, "peers": [peer(2), peer(3)], "now": 1_000_000_000,
        "certificates": [["this node's", 1_300_000_000]], "dns": { "Ok": 300 }, "containerd": { "Ok": "containerd 1.6.20" },
        "syncs": { "Ok": [1700, 1800, 26_000] }, "stored": [40 << 20, 8_u64 << 30], "machine": machine,
        "api": { "serving": 3, "failing": [], "unfinished": 0 },
        "audit": { "revision": 40, "same": 3, "others": [] }, "problems": [],
    })
}

/// Asserts which checks warn or fail after the value at `path` is replaced.
fn check(path: &str, value: Value, expect: &[(&str, State)]) {
    let mut diagnostics = healthy();
    if !path.is_empty() {
        *diagnostics.pointer_mut(path).expect("the path exists") = value;
    }

    let diagnostics: Diagnostics = api_json::from_value(diagnostics).expect("facts");
    let findings = running(&diagnostics);
    for Finding { name, result } in &findings {
        assert_eq!(result.suggested_fix.is_empty(), result.state == State::Ok, "{name}: {result:?}");
        assert!(!result.message.is_empty(), "{name}");
    }

    let findings: Vec<_> = findings
        .iter()
        .map(|finding| (finding.name, finding.result.state))
        .filter(|(_, state)| *state != State::Ok)
        .collect();
    assert_eq!(findings, expect, "{path}");
}

#[test]
fn advice_for_a_failed_probe_names_the_cause() {
    let mut blocked = healthy();
    blocked["api"]["failing"] = json!([{ "name": "node-3", "error": "no response" }]);

    let mut without_quorum = blocked.clone();
    for path in ["/status/members/1/heard", "/status/members/2/heard"] {
        *without_quorum.pointer_mut(path).unwrap() = json!(false);
    }

    let mut wrong_clock = blocked.clone();
    wrong_clock["problems"] = json!([Problem::fail("clock", "a day behind", "set it")]);

    for (diagnostics, advice) in [(blocked, "TCP port"), (without_quorum, "start the voters"), (wrong_clock, "clock")] {
        let findings = running(&api_json::from_value(diagnostics).unwrap());
        let fix = &findings.iter().find(|finding| finding.name == "api").unwrap().result.suggested_fix;
        assert!(fix.contains(advice), "{fix}");
    }
}

#[test]
fn detects_each_defect() {
    use State::{Fail, Warn};
    check("", Value::Null, &[]);
    check("/status/whyNotReady", json!("there is no leader"), &[("ready", Fail)]);
    check("/quorumRead", json!({ "Err": "no quorum" }), &[("quorum", Fail)]);
    check("/quorumRead", json!({ "Ok": 2000 }), &[("quorum", Warn)]);
    check("/api/failing", json!([{ "name": "node-3", "error": "connection refused" }]), &[("api", Fail)]);
    check("/api/unfinished", json!(1), &[("api", Warn)]);
    check("/api", Value::Null, &[("api", Warn)]);
    check("/status/members/1/heard", json!(false), &[("voters", Warn)]);
    check("/status/members/2/lag", json!(60_000), &[("replication", Fail)]);
    check("/peers/1/applied", json!(60_009), &[("replication", Fail)]);
    check("/peers/1/applied", json!(6_009), &[("replication", Warn)]);
    check("/audit", json!({ "revision": 40, "same": 2, "others": ["node-3"] }), &[("state", Fail)]);
    check("/stored/0", json!(7_u64 << 30), &[("stored objects", Warn)]);
    check("/peers/0/control", json!({ "Err": "no answer" }), &[("members", Fail)]);
    check("/peers/0/aheadMillis", json!(-600_000), &[("clock", Fail)]);
    check("/peers/1/aheadMillis", json!(1500), &[("clock", Warn)]);
    check("/certificates/0/1", json!(1_000_086_400), &[("certificates", Warn)]);
    check("/certificates/0/1", json!(999_000_000), &[("certificates", Fail)]);
    check("/status/dataplane", json!({ "down": "nothing answers" }), &[("dataplane", Fail)]);
    check("/status/dataplane/up/fed", json!(false), &[("dataplane", Warn)]);
    check("/status/dataplane/up/troubles", json!(["dns: address in use"]), &[("dataplane", Fail)]);
    check("/peers/1/pods", json!({ "Err": "no answer" }), &[("paths", Fail)]);
    check("/dns", json!({ "Err": "no answer" }), &[("dns", Fail)]);
    check("/containerd", json!({ "Err": "connection refused" }), &[("containerd", Fail)]);
    check("/syncs", json!({ "Ok": [60_000, 80_000, 90_000] }), &[("disk latency", Warn)]);
    check("/syncs", json!({ "Err": "no space left" }), &[("disk latency", Fail)]);
    check("/machine/diskFree", json!(1_u64 << 30), &[("disk space", Fail)]);
    check("/machine/memoryFree", json!(1_u64 << 30), &[("memory", Warn)]);
    check("/machine/files", json!(19_900), &[("open files", Fail)]);
}

#[test]
fn a_worker_has_no_replication_lag() {
    let indexes = ["/status/applied", "/peers/0/applied", "/peers/1/applied"];

    for (member, role, expected) in [(0, "worker", State::Ok), (2, "worker", State::Ok), (2, "standby", State::Fail)] {
        let mut diagnostics = healthy();
        for index in indexes {
            *diagnostics.pointer_mut(index).unwrap() = json!(60_000);
        }
        *diagnostics.pointer_mut(indexes[member]).unwrap() = json!(0);
        diagnostics["status"]["members"][member]["role"] = role.into();

        let findings = running(&api_json::from_value(diagnostics).unwrap());
        let finding = findings.iter().find(|finding| finding.name == "replication").unwrap();
        assert_eq!(finding.result.state, expected, "member {member} is a {role}");
    }
}

#[test]
fn suggests_recovery_only_without_a_quorum() {
    for (unreachable, suggested, omitted) in [(1, "mesh remove", "mesh recover"), (2, "mesh recover", "mesh remove")] {
        let mut diagnostics = healthy();
        for member in diagnostics["status"]["members"].as_array_mut().unwrap().iter_mut().rev().take(unreachable) {
            member["heard"] = false.into();
        }

        let findings = running(&api_json::from_value(diagnostics).expect("diagnostics"));
        let fixes: String = findings.iter().map(|finding| finding.result.suggested_fix.as_str()).collect();
        assert!(fixes.contains(suggested) && !fixes.contains(omitted), "{fixes}");
    }
}

#[test]
fn names_the_kind_of_nat_and_counts_relays() {
    use State::{Fail, Ok, Warn};
    // Each member is described by its barrier, or as an open one. The first is this node.
    let evaluate = |kinds: [&str; 3]| {
        let mut diagnostics = healthy();
        for (member, kind) in diagnostics["status"]["members"].as_array_mut().unwrap().iter_mut().zip(kinds) {
            member["relay"] = ["relay", "down", "mapped"].contains(&kind).into();
            member["heard"] = (kind != "down").into();
            member["reachability"] = match kind {
                "relay" | "down" => json!({}),
                "disabled" => json!({ "noRelay": true }),
                "mapped" => json!({ "public": ["203.0.113.1:7443"] }),
                barrier => json!({ "barrier": barrier }),
            };
        }
        evaluate_all(reachability::CHECKS, &api_json::from_value(diagnostics).expect("diagnostics"))
    };
    assert_eq!(evaluate(["relay"; 3]), [], "a plain network needs neither check");

    for (kinds, name, state, text) in [
        (["nat", "relay", "relay"], "nat", Ok, "behind a NAT; direct"),
        (["nat", "nat", "relay"], "nat", Ok, "whether it is strict"),
        (["firewall", "relay", "relay"], "nat", Ok, "behind a firewall"),
        (["strictNat", "relay", "relay"], "nat", Warn, "strict NAT"),
        (["udpBlocked", "relay", "relay"], "nat", Warn, "blocks UDP"),
        (["mapped", "relay", "relay"], "nat", Ok, "maps 203.0.113.1:7443"),
        (["relay", "nat", "relay"], "nat", Ok, "none"),
        (["nat", "relay", "relay"], "relays", Ok, "2 relays"),
        (["nat", "nat", "relay"], "relays", Warn, "node-3 is their only relay"),
        (["nat", "down", "relay"], "relays", Warn, "start mesh on node-2"),
        (["nat", "nat", "down"], "relays", Fail, "start mesh on node-3"),
        (["nat", "nat", "disabled"], "relays", Fail, "relay.enabled to true on node-3"),
        (["nat", "nat", "strictNat"], "relays", Fail, "no member can be dialed"),
    ] {
        let result = evaluate(kinds).into_iter().find(|finding| finding.name == name).expect("a result").result;
        let printed = format!("{} {}", result.message, result.suggested_fix);
        assert!(result.state == state && printed.contains(text), "{kinds:?}: {result:?}");
    }
}

#[test]
fn skips_checks_that_do_not_apply_to_the_node() {
    let mut diagnostics = healthy();
    for absent in ["/status/dataplane", "/dns", "/containerd", "/quorumRead", "/peers/0/pods", "/peers/1/pods"] {
        *diagnostics.pointer_mut(absent).expect("the path exists") = Value::Null;
    }

    let diagnostics: Diagnostics = api_json::from_value(diagnostics).expect("facts");
    let names: Vec<_> = running(&diagnostics).iter().map(|finding| finding.name).collect();
    for absent in ["dataplane", "paths", "dns", "containerd", "quorum"] {
        assert!(!names.contains(&absent), "{absent}");
    }
}

#[test]
fn only_failures_of_this_node_or_the_cluster_fail_the_command() {
    use State::{Fail, Warn};
    let listed = |node: &str| json!([Problem::fail("forwarding", "broken", "fix it").on(node)]);

    check("/problems", listed("node-1"), &[("problems", Fail)]);
    check("/problems", listed(CLUSTER), &[("problems", Fail)]);
    check("/problems", listed("node-2"), &[("problems", Warn)]);
    check("/problems", Value::Null, &[("problems", Warn)]);
}

#[test]
fn dns_check_fails_if_only_this_nodes_pods_are_blocked() {
    use State::{Fail, Warn};
    let listed = |node: &str| json!([Problem::fail("dns", "blocked", "allow it").on(node)]);

    check("/problems", listed("node-1"), &[("dns", Fail), ("problems", Fail)]);
    check("/problems", listed("node-2"), &[("problems", Warn)]);
}

#[test]
fn worker_shows_every_listed_route_and_backup() {
    for name in ["routes", "backups"] {
        let mut diagnostics: Diagnostics = api_json::from_value(healthy()).expect("diagnostics");
        diagnostics.problems = Some((0..9).map(|index| Problem::warn(name, index.to_string(), "fix it")).collect());

        let finding = running(&diagnostics).into_iter().find(|finding| finding.name == name).expect("a finding");
        assert_eq!(finding.result.message.lines().count(), 9);
    }
}
