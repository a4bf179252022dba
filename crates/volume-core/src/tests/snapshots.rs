//! How long the backups behind VolumeSnapshots stay.

use super::*;

impl Fixture {
    /// Replaces the contents of `v` with one in each of these states, all for the same snapshot.
    pub(super) fn set_contents(&mut self, pin: &str, states: &[PinState]) -> Vec<String> {
        let pins = states.iter().map(|state| Pin { name: pin.into(), state: *state }).collect();
        self.cluster.pins.insert("v".into(), pins);
        self.after(0)
    }

    fn stored_pins(&self) -> Vec<&str> {
        self.repositories.values().flatten().filter_map(|backup| backup.pin.as_deref()).collect()
    }
}

#[test]
fn snapshot_outlives_its_content_and_its_volume_until_it_is_deleted() {
    for settings in ["", "backup=peer keep-last=1 keep-daily=0 keep-weekly=0"] {
        let mut fixture = Fixture::new(settings);
        fixture.set_contents("p", &[PinState::Pending]);
        assert_eq!(fixture.cluster.retained_snapshots("v"), NOTHING);

        fixture.set_contents("p", &[]);
        fixture.hours(3);
        fixture.cluster.volumes.clear();
        fixture.after(0);
        fixture.after(100 * DAY);
        assert_eq!(fixture.stored_pins(), ["p"]);
        assert_eq!(fixture.cluster.retained_snapshots("v"), ["v/p"]);

        fixture.set_contents("p", &[PinState::Deleted]);
        fixture.set_contents("p", &[]);
        assert_eq!(fixture.stored_pins(), NOTHING);
        assert!(fixture.cluster.records.is_empty());
    }
}

#[test]
fn deleted_snapshot_goes_with_its_last_content_and_leaves_the_others() {
    let mut fixture = Fixture::new("");
    fixture.set_contents("p", &[PinState::Pending]);
    fixture.set_contents("q", &[PinState::Pending]);

    fixture.set_contents("q", &[PinState::Deleted, PinState::Held]);
    fixture.set_contents("q", &[PinState::Held]);
    fixture.after(100 * DAY);
    assert_eq!(fixture.stored_pins(), ["p", "q"]);

    assert_eq!(fixture.set_contents("q", &[]), ["Forget node c"]);
    assert_eq!(fixture.stored_pins(), ["p"]);

    fixture.after(0);
    assert!(fixture.record().deleted_snapshots.is_empty());
}

#[test]
fn snapshot_that_is_deleted_while_it_is_taken_is_not_retained() {
    let mut fixture = Fixture::new("backup=peer");
    fixture.after(0);
    fixture.cluster.pins.insert("v".into(), vec![Pin { name: "p".into(), state: PinState::Pending }]);
    let Step::Run(backup) = fixture.cluster.next("v", Lane::Main, &OnNodeB) else { panic!("no backup is due") };

    fixture.set_contents("p", &[PinState::Deleted]);
    fixture.set_contents("p", &[]);
    let report = fixture.run(&backup, &mut Vec::new());
    fixture.save(fixture.cluster.apply(&backup, &report));
    assert_eq!(fixture.stored_pins(), ["p"]);

    fixture.after(0);
    assert_eq!(fixture.stored_pins(), NOTHING);
}
