//! The claims that Mesh leaves to an operator, and those that opt out of their class's failover.

use super::*;

type Change = fn(&mut Fixture);

const CLASSES: [&str; 2] = ["backup=peer failover-after=30s", "backup=peer restore-after=30s"];

/// Returns a database whose members are `v` on node `a`, and `w` on node `c`. `change` runs before the first pass.
fn database(class: &str, change: Change) -> Fixture {
    let mut fixture = Fixture::new("");
    fixture.add("w", "backup=none");
    fixture.volume().class = Some(parameters(class));

    for (name, node) in [("v", "a"), ("w", "c")] {
        let volume = fixture.cluster.volumes.get_mut(name).unwrap();
        volume.node = node.into();
        volume.owner = Some(Owner { uid: "1".into(), name: "Postgres/db".into() });
        volume.pods = vec![Pod {
            name: format!("pod-{name}"),
            node: Some(node.into()),
            volumes: vec![name.into()],
            has_controller: true,
            is_ready: true,
            ..Pod::default()
        }];

        let record = fixture.cluster.records.get_mut(name).unwrap();
        record.namespace = "shop".into();
        record.claim = name.into();
    }

    change(&mut fixture);
    fixture.refresh();
    fixture
}

fn other(fixture: &mut Fixture) -> &mut Volume {
    fixture.cluster.volumes.get_mut("w").unwrap()
}

/// Makes `w` a second volume of the pod of `v`.
fn share_pod(fixture: &mut Fixture) {
    other(fixture).node = "a".into();
    other(fixture).claim = Some(parameters(""));
    other(fixture).class = fixture.volume().class.clone();
    fixture.start_pod(false);
}

fn restore(fixture: &Fixture, force: bool) -> Result<Changes, Rejection> {
    fixture.cluster.request("v", &Action::Restore(RestoreOptions { force, ..RestoreOptions::default() }), &OnNodeB)
}

#[test]
fn member_fails_over_only_if_its_claim_asks_for_that() {
    let cases: [(&str, Change, bool); 7] = [
        ("another member serves", |_| {}, false),
        ("another member is restarting", |fixture| other(fixture).pods[0].is_ready = false, false),
        ("it names a failover class", |fixture| fixture.volume().has_failover_class = true, true),
        ("it does not defer", |fixture| fixture.volume().claim = Some(parameters("defer-to-operator=false")), true),
        ("it has no operator", |fixture| fixture.volume().owner = None, true),
        ("it is the only member", |fixture| other(fixture).owner = Some(Owner::default()), true),
        ("the other claim is its own log", share_pod, true),
    ];

    for class in CLASSES {
        for (case, change, expected) in cases {
            let fixture = database(class, change);

            assert_eq!(fixture.cluster.failover("v").is_some(), expected, "{class}: {case}");
            assert_eq!(fixture.record().fence.is_some(), expected, "{class}: {case}");
            assert_eq!(fixture.problems(), "", "{class}: {case}");
        }
    }
}

#[test]
fn lost_member_is_neither_restored_nor_advised_to_be_while_others_serve() {
    for class in CLASSES {
        let mut fixture = database(class, |_| {});
        fixture.lose_node();
        fixture.hours(1);
        assert_eq!(fixture.volume().node, "a");

        let problems = fixture.problems();
        assert_contains(&problems, "Mesh leaves it to the operator of Postgres/db");
        assert_contains(&problems, "`kubectl -n shop delete pvc v --wait=false`");
        assert!(!problems.contains("volume restore"), "{problems}");

        assert_eq!(restore(&fixture, false), Err(Rejection::Operator("Postgres/db".into())));
        assert!(restore(&fixture, true).is_ok());
    }
}

#[test]
fn restore_is_advised_once_no_other_member_serves() {
    let faults: [Change; 2] =
        [|fixture| other(fixture).pods[0].is_ready = false, |fixture| other(fixture).node = "a".into()];

    for fault in faults {
        let mut fixture = database("backup=peer", |_| {});
        fault(&mut fixture);
        fixture.lose_node();

        assert_contains(&fixture.problems(), "`mesh volume restore --node a`");
        assert!(restore(&fixture, false).is_ok());
    }
}

#[test]
fn total_loss_restores_a_member_only_if_no_other_serves() {
    for is_serving in [true, false] {
        let mut fixture = database("backup=s3", |_| {});
        other(&mut fixture).pods[0].is_ready = is_serving;
        fixture.cluster.total_loss_at = fixture.cluster.now;
        fixture.cluster.nodes.remove(0);

        let tasks = fixture.after(0);
        assert_eq!(tasks.contains(&"Restore S3".to_owned()), !is_serving, "{tasks:?}");
    }
}

#[test]
fn claim_opts_its_pod_out_of_the_failover_of_its_class() {
    for class in CLASSES {
        for claim in ["failover-after=never", "restore-after=Never"] {
            let mut fixture = database(class, share_pod);
            assert!(fixture.record().fence.is_some());

            fixture.volume().claim = Some(parameters(claim));
            fixture.refresh();

            for (name, record) in &fixture.cluster.records {
                assert_eq!(fixture.cluster.failover(name), None, "{class}, {claim}");
                assert!(record.fence.is_none() && record.replica.is_none(), "{class}, {claim}");
            }
            assert_eq!(fixture.problems(), "");
        }
    }
}
