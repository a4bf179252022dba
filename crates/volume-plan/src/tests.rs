//! Tests the schedule of backups, with tasks that take no time.

mod simulation;

use crate::policy::Policy;
use crate::settings::{S3, Settings};
use crate::values::{DAY, HOUR, MINUTE};
use crate::*;

struct Model {
    now: i64,
    settings: Settings,
    nodes: Vec<Node>,
    policy: Policy,
    volume: Option<Volume>,
    pins: Vec<Pin>,
    total_loss_at: i64,
    record: Record,
}

impl Model {
    /// The volume is on node `a`. Node `c` is at another site.
    fn new() -> Self {
        let node = |name: &str, site: &str| Node {
            name: name.into(),
            site: site.into(),
            down_for: None,
            stores_backups: true,
        };
        Self {
            now: 1000 * DAY,
            settings: Settings::default(),
            nodes: vec![node("a", "home"), node("b", "home"), node("c", "away")],
            policy: Policy { peers: 1, ..Policy::default() },
            volume: Some(Volume { node: "a".into(), is_initialized: true, ..Volume::default() }),
            pins: Vec::new(),
            total_loss_at: 0,
            record: Record { handle: "v".into(), repository: "volumes/v".into(), ..Record::default() },
        }
    }

    fn facts(&self) -> Facts<'_> {
        let is_other = |node: &&Node| {
            node.down_for.is_none() && self.volume.as_ref().is_some_and(|volume| volume.node != node.name)
        };
        Facts {
            now: self.now,
            revision: self.now as u64,
            settings: &self.settings,
            nodes: &self.nodes,
            policy: self.policy.clone(),
            volume: self.volume.clone(),
            pins: self.pins.clone(),
            is_being_read: false,
            is_measurement_due: false,
            changed_at: 0,
            total_loss_at: self.total_loss_at,
            choose_node: Box::new(move || {
                self.nodes.iter().find(is_other).map(|node| node.name.clone()).ok_or("none".into())
            }),
        }
    }

    /// Advances the clock and runs every step that is due. Returns a description of each task.
    fn after(&mut self, seconds: i64, error: Option<&str>) -> Vec<String> {
        self.now += seconds;
        let mut done = Vec::new();
        loop {
            let step = next(&self.record, &self.facts());
            match step {
                Step::Save(record, _) => self.record = *record,
                Step::Run(node, task) if task.location().is_some() => {
                    let mut report = Report { error: error.map(str::to_owned), ..Report::default() };
                    if let (Task::Backup { pin, .. }, None) = (&task, error) {
                        report.backups =
                            Some(vec![Backup { id: "1".into(), time: self.now, bytes: 0, pin: pin.clone() }]);
                    }
                    self.record.apply(&node, &task, &report, (self.now, self.now));
                    let name: String = format!("{task:?}").chars().take_while(char::is_ascii_alphabetic).collect();
                    done.push(format!("{name} {}", task.location().unwrap()));
                }
                _ => return done,
            }
            assert!(done.len() < 10, "the steps do not end: {done:?}");
        }
    }

    fn problems(&self) -> String {
        problems(&self.record, &self.facts()).join("; ")
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn backs_up_to_another_site_on_schedule_and_verifies_daily() {
    let mut model = Model::new();
    assert_eq!(model.after(0, None), ["Backup node c", "Verify node c"]);
    assert_eq!(model.after(HOUR - 1, None), NOTHING);
    assert_eq!(model.after(1, None), ["Backup node c"]);
    assert_eq!(model.after(DAY, None), ["Backup node c", "Verify node c"]);
    assert_eq!(
        model.after(-2 * DAY, None),
        ["Backup node c", "Verify node c"],
        "a clock that is set back stops nothing"
    );
    assert_eq!(model.problems(), "");
}

#[test]
fn failures_back_off_and_are_problems() {
    let mut model = Model::new();
    assert_eq!(model.after(0, Some("full")), ["Backup node c"]);
    assert_eq!(model.after(30, Some("full")), ["Backup node c"]);
    assert_eq!(model.after(59, None), NOTHING);
    assert_eq!(model.problems(), "the last backup to node c failed: full");
    assert_eq!(model.after(1, None).len(), 2);
    model.now += 3 * HOUR;
    assert!(model.problems().starts_with("there has been no backup to node c since 1972"), "{}", model.problems());
}

#[test]
fn dead_peer_is_replaced_and_a_repository_goes_only_after_its_successor_has_a_backup() {
    let mut model = Model::new();
    model.after(0, None);
    model.nodes[2].down_for = Some(MINUTE);
    assert_eq!(model.after(HOUR, None), NOTHING);
    model.nodes[2].down_for = Some(HOUR);
    assert_eq!(model.after(0, Some("full")), ["Backup node b"]);
    (model.nodes[2].down_for, model.nodes[2].stores_backups) = (None, false);
    assert_eq!(model.after(100 * DAY, Some("full")), ["Backup node b"]);
    assert_eq!(model.after(HOUR, None), ["Backup node b", "Destroy node c", "Verify node b"]);
}

#[test]
fn backups_and_snapshots_outlive_their_volume() {
    let mut model = Model::new();
    model.after(0, None);
    model.volume = None;
    assert_eq!([model.after(0, None), model.after(13 * DAY, None)].concat(), NOTHING);
    assert_eq!(model.after(DAY, None), ["Destroy node c"]);
    assert_eq!(next(&model.record, &model.facts()), Step::Forget);

    let mut model =
        Model { policy: Policy::default(), pins: vec![Pin { name: "p".into(), is_pending: true }], ..Model::new() };
    assert_eq!(model.after(0, None), ["Backup node c"]);
    model.volume = None;
    assert_eq!(model.after(100 * DAY, None), NOTHING);
    model.pins.clear();
    assert_eq!(model.after(0, None), ["Destroy node c"]);
}

#[test]
fn total_loss_restores_only_volumes_whose_data_is_gone() {
    for (usage, is_member, is_restored) in
        [(None, true, false), (Some(false), true, false), (Some(true), true, true), (None, false, true)]
    {
        let mut model = Model { policy: Policy { s3: true, ..Policy::default() }, ..Model::new() };
        model.settings.s3 = S3::parse("https://h/b").ok();
        model.after(0, None);
        (model.total_loss_at, model.record.usage) =
            (model.now, usage.map(|is_missing| Usage { is_missing, after_loss: model.now, ..Usage::default() }));
        model.nodes.retain(|node| is_member || node.name != "a");
        assert_eq!(model.after(0, None) == ["Restore S3"], is_restored, "{usage:?} {is_member}");
    }
}

#[test]
fn exceeding_the_size_is_reported_once() {
    let mut record = Record::default();
    let mut measure = |bytes| {
        let report = Report { usage: Some(Usage { bytes, capacity: 100, ..Usage::default() }), ..Report::default() };
        record.apply("a", &Task::Measure, &report, (0, 0)).len()
    };
    assert_eq!([99, 101, 200, 100, 101].map(&mut measure), [0, 1, 0, 0, 1]);
}
