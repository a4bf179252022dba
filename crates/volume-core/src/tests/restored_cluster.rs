//! A restored cluster's records can be older than the disks.

use super::failover::running;
use super::*;
use crate::survey::{Item, Kind, Survey};
use crate::values::MINUTE;

/// The generation that the restored record knows.
const KNOWN: u64 = 1000;

fn live_directory(fixture: &Fixture, generation: Option<u64>) -> Item {
    let handle = &fixture.record().handle;

    Item {
        path: format!("volumes/{handle}"),
        kind: Kind::Live,
        name: handle.clone(),
        claim: None,
        set_aside_at: None,
        is_empty: false,
        backups: Vec::new(),
        is_deleted: false,
        is_replica: false,
        generation,
    }
}

fn measure(fixture: &mut Fixture, is_missing: bool) {
    let usage = Usage { is_missing, ..Usage::default() };
    fixture.report(Task::Measure, &Report { usage: Some(usage), ..Report::default() });
    fixture.after(0);
}

#[test]
fn volume_fails_over_only_after_the_restored_cluster_has_found_it() {
    for class in ["failover-after=30s", "backup=peer restore-after=1m", "backup=peer restore-after=1m fence=false"] {
        for was_found in [false, true] {
            let mut fixture = running(class);
            measure(&mut fixture, false);

            fixture.cluster.ownership.incarnation += 1;
            fixture.after(0);
            if was_found {
                measure(&mut fixture, false);
            }

            measure(&mut fixture, true);
            fixture.after(0);
            fixture.after(2 * MINUTE);

            let problems = fixture.problems();
            assert_eq!(fixture.record().outcome.is_some(), was_found, "{class}: {problems}");
            assert_eq!(problems.contains("rejoin the former members"), !was_found, "{class}: {problems}");
        }
    }
}

#[test]
fn volume_that_moved_after_the_restored_state_is_adopted_and_not_failed_over() {
    for (generation, is_newer) in [(Some(KNOWN + 1), true), (Some(KNOWN), false), (None, false)] {
        let mut fixture = running("failover-after=30s");
        fixture.cluster.records.get_mut("v").unwrap().generation = Some(KNOWN);

        let item = live_directory(&fixture, generation);
        fixture.save(fixture.cluster.observe("b", &Survey { items: vec![item.clone()] }));
        fixture.save(fixture.cluster.observe("c", &Survey::default()));
        assert!(fixture.cluster.has_failover("v"), "a volume that is in use keeps its failover");

        fixture.lose_node();
        fixture.after(MINUTE);
        assert_eq!(fixture.record().losses.is_empty(), is_newer, "{}", fixture.problems());
        if !is_newer {
            continue;
        }

        assert_contains(&fixture.problems(), "run `mesh volume adopt b:volumes/v`");
        let failover = fixture.cluster.request("v", &Action::Failover { force: false }, &OnNodeB);
        assert_eq!(failover, Err(Rejection::NewerCopy("b".into())));

        fixture.save(fixture.cluster.adopt("b", &item, None, false).unwrap());
        fixture.after(1);
        assert_eq!(fixture.cluster.volumes["v"].node, "b");
        assert_eq!(fixture.record().losses, []);
    }
}

#[test]
fn total_loss_does_not_restore_over_a_newer_copy() {
    for (generation, is_restored) in [(KNOWN, true), (KNOWN + 1, false)] {
        let mut fixture = Fixture::new("backup=s3");
        fixture.after(0);
        fixture.cluster.records.get_mut("v").unwrap().generation = Some(KNOWN);

        fixture.cluster.total_loss_at = fixture.cluster.now;
        fixture.cluster.nodes.retain(|node| node.name == "b");
        let survey = Survey { items: vec![live_directory(&fixture, Some(generation))] };
        fixture.save(fixture.cluster.observe("b", &survey));

        assert_eq!(fixture.after(0) == ["Restore S3"], is_restored, "{}", fixture.problems());
    }
}

#[test]
fn volume_whose_deletion_was_undone_gets_its_directory_back() {
    const PATH: &str = "volumes/.deleted/1-86460/v";

    for holder in ["a", "b"] {
        let mut fixture = running("backup=peer");
        measure(&mut fixture, false);
        fixture.cluster.records.get_mut("v").unwrap().generation = Some(KNOWN);

        fixture.cluster.ownership.incarnation += 1;
        fixture.after(0);
        measure(&mut fixture, true);

        let item = Item { path: PATH.into(), kind: Kind::SetAside, is_deleted: true, ..live_directory(&fixture, None) };
        fixture.save(fixture.cluster.observe(holder, &Survey { items: vec![item] }));

        let restore = fixture.cluster.request("v", &Action::Restore(RestoreOptions::default()), &OnNodeB);
        assert_eq!(restore, Err(Rejection::NewerCopy(holder.into())));
        assert_contains(&fixture.problems(), &format!("run `mesh volume adopt {holder}:{PATH}`"));

        fixture.after(1);
        let is_adopted = fixture.record().outcome.as_ref().is_some_and(|outcome| outcome.is_success);
        assert_eq!(is_adopted, holder == "a", "{}", fixture.problems());
    }
}
