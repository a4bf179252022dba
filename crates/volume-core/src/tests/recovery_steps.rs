//! The commands that a volume's problems suggest.

use super::*;

fn lose_node(fixture: &mut Fixture) {
    fixture.cluster.nodes[0].down_for = Some(0);
    fixture.volume().lost_for = Some(0);
}

fn lose_directory(fixture: &mut Fixture) {
    fixture.cluster.records.get_mut("v").unwrap().usage = Some(Usage { is_missing: true, ..Usage::default() });
}

fn remove_node(fixture: &mut Fixture) {
    lose_node(fixture);
    fixture.cluster.nodes.remove(0);
}

#[test]
fn lossless_step_comes_first_and_the_suggested_restore_is_accepted() {
    const START: &str = "start a, which loses no writes";
    const RESTORE_NODE: &str =
        "if a is permanently lost, run `mesh volume restore --node a`, which loses the writes since the last backup";
    const MOUNT: &str = "mount the disk on a, which loses no writes";
    const RESTORE_ONE: &str =
        "if the data is lost, run `mesh volume restore shop/data`, which loses the writes since the last backup";
    const GIVE_UP: &str = "if a is permanently lost and `mesh volume list` shows no copy, run `mesh remove a`, then \
        `kubectl -n shop delete pvc data --wait=false`, then `kubectl -n shop delete pod db-0`, which gives up all \
        data of the volume";
    const GIVE_UP_REMOVED: &str = "if a is permanently lost and `mesh volume list` shows no copy, run `kubectl -n \
        shop delete pvc data --wait=false`, then `kubectl -n shop delete pod db-0`, which gives up all data of the \
        volume";

    for (settings, fault, expected) in [
        ("backup=peer", lose_node as fn(&mut Fixture), &[START, RESTORE_NODE][..]),
        ("backup=none", lose_node, &[START, GIVE_UP]),
        ("backup=none", remove_node, &[GIVE_UP_REMOVED]),
        ("backup=peer", remove_node, &[RESTORE_NODE]),
        ("backup=peer", lose_directory, &[MOUNT, RESTORE_ONE]),
    ] {
        let mut fixture = Fixture::new(settings);
        let record = fixture.cluster.records.get_mut("v").unwrap();
        record.namespace = "shop".into();
        record.claim = "data".into();
        fixture.volume().pods.push(Pod { name: "db-0".into(), has_controller: true, ..Pod::default() });
        fixture.hours(2);
        fault(&mut fixture);

        let finding = fixture.cluster.findings("v").remove(0);
        assert_eq!((finding.topic, finding.fix), (Topic::Data, Some(expected.join("; "))));

        let restore = fixture.cluster.request("v", &Action::Restore(RestoreOptions::default()), &OnNodeB);
        assert_eq!(restore.is_ok(), settings != "backup=none", "{restore:?}");
    }
}

#[test]
fn lost_writes_are_not_a_problem_of_backups() {
    let mut fixture = Fixture::new("");
    let loss = Loss { operation: 1, from: 1, to: 2, node: "b".into(), path: None };
    fixture.cluster.records.get_mut("v").unwrap().losses.push(loss);

    let finding = fixture.cluster.findings("v").remove(0);
    assert_eq!(finding.topic, Topic::LostWrites);
    assert_contains(&finding.to_string(), "`mesh volume dismiss-lost-writes v`");
}

#[test]
fn old_copy_is_expected_back_only_from_a_member() {
    for (node, expected) in [("b", "once b is back"), ("gone", "gone was removed")] {
        let mut fixture = Fixture::new("");
        let loss = Loss { operation: 1, from: 1, to: 2, node: node.into(), path: Some("volumes/v".into()) };
        fixture.cluster.records.get_mut("v").unwrap().losses.push(loss);

        assert_contains(&fixture.cluster.findings("v").remove(0).fix.unwrap(), expected);
    }
}

#[test]
fn missing_failover_names_the_step_that_restores_it() {
    for (reason, voters, expected) in [
        ("node b is cordoned", 3, "run `kubectl uncordon b`"),
        ("no other node can run its pods; for example, node c is cordoned", 3, "run `kubectl uncordon c`"),
        ("node b is not ready", 3, "run `mesh check` on b"),
        ("node c is not ready", 3, "start c"),
        ("node b runs no pods", 3, "let another node run its pods"),
        ("there is no other node", 1, "add nodes: run `mesh token create`"),
    ] {
        let mut fixture = super::failover::running("failover-after=30s");
        fixture.cluster.nodes[2].down_for = Some(1);
        fixture.cluster.nodes.iter_mut().skip(voters).for_each(|node| node.is_voter = false);
        let unschedulable = crate::record::Unschedulable { reason: reason.into(), uptime: 0 };
        fixture.cluster.records.get_mut("v").unwrap().unschedulable = Some(unschedulable);

        assert_contains(&fixture.cluster.findings("v").remove(0).fix.unwrap(), expected);
    }
}
