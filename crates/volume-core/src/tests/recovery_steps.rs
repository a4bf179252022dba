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
        "if the data is lost, run `mesh volume restore v`, which loses the writes since the last backup";

    for (settings, fault, expected) in [
        ("backup=peer", lose_node as fn(&mut Fixture), &[START, RESTORE_NODE][..]),
        ("backup=none", lose_node, &[START]),
        ("backup=peer", remove_node, &[RESTORE_NODE]),
        ("backup=peer", lose_directory, &[MOUNT, RESTORE_ONE]),
    ] {
        let mut fixture = Fixture::new(settings);
        fixture.hours(2);
        fault(&mut fixture);

        let finding = fixture.cluster.findings("v").remove(0);
        assert_eq!((finding.topic, finding.fix), (Topic::Data, Some(expected.join("; "))));

        let restore = fixture.cluster.request("v", &Action::Restore(RestoreOptions::default()), &OnNodeB);
        assert_eq!(restore.is_ok(), expected != [START], "{restore:?}");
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
