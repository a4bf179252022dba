//! Tests schedules, expiry and the selection of backups, with tasks that take no time. The model test in `volume`
//! covers operations and faults.

mod evacuation;
mod expiry;
mod failover;
mod operator;
mod protection;
mod recovery_steps;
mod replica;
mod restore;
mod restored_cluster;
mod schedule;
mod snapshots;
mod space;

use std::collections::{BTreeMap, BTreeSet};

use crate::deletion::Grounds;
use crate::settings::S3;
use crate::values::{DAY, HOUR};
use crate::*;

const NOTHING: [&str; 0] = [];

struct Fixture {
    cluster: Cluster,
    /// What each repository really holds.
    repositories: BTreeMap<String, Vec<Backup>>,
    /// The size of the next backups.
    bytes: u64,
    /// The tasks whose description contains this fail.
    failing: Option<&'static str>,
    /// The slices that verifications have read.
    slices: BTreeSet<u32>,
    replica_removals: Vec<Option<Grounds>>,
}

struct OnNodeB;

impl Placement for OnNodeB {
    fn choose_node(&self, _: &str, _: Option<&str>) -> Result<String, String> {
        Ok("b".into())
    }
}

impl Fixture {
    /// The volume `v` is on node `a`. Node `c` is at another site.
    fn new(settings: &str) -> Self {
        let node = |(name, site): (&str, &str)| Node {
            name: name.into(),
            site: site.into(),
            stores_backups: true,
            is_voter: true,
            ..Node::default()
        };
        let mut cluster = Cluster {
            now: 1000 * DAY,
            nodes: [("a", "home"), ("b", "home"), ("c", "away")].map(node).into(),
            keys: Keys { is_redundant: true, ..Keys::default() },
            ..Cluster::default()
        };
        cluster.settings.s3 = S3::parse("https://h/b").ok();

        let mut fixture = Self {
            cluster,
            repositories: BTreeMap::new(),
            bytes: 1 << 20,
            failing: None,
            slices: BTreeSet::new(),
            replica_removals: Vec::new(),
        };
        fixture.add("v", settings);
        fixture
    }

    fn add(&mut self, name: &str, settings: &str) {
        let volume =
            Volume { node: "a".into(), is_initialized: true, claim: Some(parameters(settings)), ..Volume::default() };
        let record = Record { handle: name.into(), repository: format!("volumes/{name}"), ..Record::default() };
        self.cluster.volumes.insert(name.into(), volume);
        self.cluster.records.insert(name.into(), record);
    }

    /// Runs one pod that uses all volumes.
    fn start_pod(&mut self, has_hook: bool) {
        let pod = Pod {
            node: Some("a".into()),
            volumes: self.cluster.volumes.keys().cloned().collect(),
            has_controller: true,
            has_hook,
            ..Pod::default()
        };
        self.cluster.volumes.values_mut().for_each(|volume| volume.pods = vec![pod.clone()]);
    }

    fn stop_pod(&mut self) {
        self.cluster.volumes.values_mut().for_each(|volume| volume.pods.clear());
    }

    fn volume(&mut self) -> &mut Volume {
        self.cluster.volumes.get_mut("v").unwrap()
    }

    fn record(&self) -> &Record {
        &self.cluster.records["v"]
    }

    fn problems(&self) -> String {
        self.cluster.problems("v").join("; ")
    }

    fn request(&mut self, action: &Action) {
        self.save(self.cluster.request("v", action, &OnNodeB).unwrap());
    }

    fn save(&mut self, changes: Changes) {
        self.cluster.records.extend(changes.records);
        self.cluster.revision += 1;
    }

    fn hours(&mut self, count: usize) -> Vec<String> {
        (0..count).flat_map(|_| self.after(HOUR)).collect()
    }

    /// Lets time pass and runs every step that is due. Describes each task that used a repository, except listings
    /// and the verifications of retired ones.
    fn after(&mut self, seconds: i64) -> Vec<String> {
        self.cluster.now += seconds;
        self.cluster.uptime += seconds;
        self.cluster.refresh();

        let mut done = Vec::new();
        for _ in 0..100 {
            let lanes = self.cluster.records.keys().flat_map(|name| Lane::ALL.map(|lane| (name, lane)));
            let steps = lanes.map(|(name, lane)| (name.clone(), self.cluster.next(name, lane, &OnNodeB)));
            let Some((name, step)) = steps.into_iter().find(|(_, step)| *step != Step::Wait) else { return done };
            let volume = self.cluster.volumes.get_mut(&name);

            match step {
                Step::Save(changes) => self.save(changes),
                Step::Forget => drop(self.cluster.records.remove(&name)),
                Step::Hold(hold) => volume.unwrap().hold = hold.map(str::to_owned),
                Step::Place(node, hold) => {
                    let volume = volume.unwrap();
                    volume.node = node;
                    volume.lost_for = None;
                    volume.hold = hold.map(str::to_owned);
                }
                Step::StopPods(_) | Step::Wait => self.stop_pod(),
                Step::Run(assignment) => {
                    if assignment.task.lane() == Lane::Replica {
                        self.cluster.volumes.values_mut().for_each(|volume| volume.is_refresh_due = false);
                    }

                    let report = self.run(&assignment, &mut done);
                    self.save(self.cluster.apply(&assignment, &report));
                }
            }
        }

        panic!("the steps do not end: {done:?}");
    }

    fn run(&mut self, assignment: &Assignment, done: &mut Vec<String>) -> Report {
        if let Some(Grounds::Redundant(witness)) = &assignment.grounds
            && let Err(unconfirmed) = witness.confirm(&self.run(&witness.query(assignment), done))
        {
            return unconfirmed.into();
        }

        if assignment.task == Task::RemoveReplica {
            self.replica_removals.push(assignment.grounds.clone());
        }

        let Some(first) = &assignment.parts[0].repository else {
            return Report { usage: Some(Usage::default()), ..Report::default() };
        };
        let kind: String = format!("{:?}", assignment.task).chars().take_while(char::is_ascii_alphabetic).collect();
        let description = format!("{kind} {}", first.location);
        let is_routine = matches!(assignment.task, Task::List | Task::Verify { is_read_only: true, .. });
        done.extend((!is_routine).then(|| description.clone()));
        if self.failing.is_some_and(|part| description.contains(part)) {
            return Report::failed("full");
        }

        let mut listings: Vec<Option<Vec<Backup>>> = Vec::new();
        for part in &assignment.parts {
            let Repository { location, path } = part.repository.as_ref().unwrap();
            let backups = self.repositories.entry(format!("{location} {path}")).or_default();
            let options = &part.subject.backup;

            match &assignment.task {
                Task::Backup { pin, .. } => backups.push(Backup {
                    id: format!("{}{:07}", part.name(), options.sequence),
                    time: options.time,
                    bytes: self.bytes,
                    pin: pin.clone(),
                    sequence: options.sequence,
                    uptime: options.uptime,
                    instant: Some(options.sequence.to_string()),
                    companions: assignment
                        .parts
                        .iter()
                        .filter(|other| *other != part)
                        .map(|other| other.name().into())
                        .collect(),
                    is_dump: Some(!options.path.is_empty()),
                    is_interim: assignment.parts[0].subject.backup.is_interim,
                }),
                Task::Verify { slices, .. } => self.slices.extend(slices.clone().map(|slice| slice % SLICES)),
                Task::Forget(ids) => backups.retain(|backup| !ids.contains(&backup.id)),
                Task::Destroy(_) => {
                    backups.clear();
                    return Report::default();
                }
                Task::HandOver => backups.extend(listings.iter().flatten().flatten().cloned()),
                _ => {}
            }
            listings.push(Some(backups.clone()));
        }

        Report { backups: listings.remove(0), other_backups: listings, ..Report::default() }
    }
}

/// Parses `key=value key=value`.
fn parameters(text: &str) -> Parameters {
    let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| (format!("{}{key}", policy::PREFIX), value.to_owned())).collect()
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}
