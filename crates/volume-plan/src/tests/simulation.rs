//! Simulates moves and restores on real directories, with crashes, lost results and late requests at every step.
//!
//! A pod appends its writes to a file. Each write must be in the current copy, unless a restore replaced that copy. Even
//! then, it must still be on some node.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use volume_data::volume_dir::VolumeDir;

use super::Model;
use crate::*;

const FILE: &str = "writes";

struct World {
    model: Model,
    rng: StdRng,
    root: tempfile::TempDir,
    /// The nodes where a container has the volume mounted, with its open file.
    containers: Vec<(String, fs::File)>,
    /// Every write so far, and those that the current copy must have.
    written: Vec<String>,
    expected: Vec<String>,
    backup: String,
    /// Tasks that were sent. A deposed leader's request can arrive at any later time.
    sent: Vec<(String, Task)>,
    finished: [usize; 2],
}

impl World {
    fn new(seed: u64) -> Self {
        // A memory file system makes the many directory syncs free.
        let root = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut model = Model::new();
        model.policy.restore_after = Some(30);
        let world = Self {
            model,
            rng: StdRng::seed_from_u64(seed),
            root,
            containers: Vec::new(),
            written: Vec::new(),
            expected: Vec::new(),
            backup: String::new(),
            sent: Vec::new(),
            finished: [0; 2],
        };
        fs::create_dir_all(world.dir("a").live()).unwrap();
        fs::write(world.dir("a").live().join(FILE), "").unwrap();
        world
    }

    fn dir(&self, node: &str) -> VolumeDir {
        VolumeDir::new(&self.root.path().join(node), "v")
    }

    fn volume(&mut self) -> &mut Volume {
        self.model.volume.as_mut().unwrap()
    }

    fn is_up(&self, node: &str) -> bool {
        self.model.facts().is_up(node)
    }

    /// Schedules a pod, starts its container if the directory exists, and lets every container write.
    fn run_pods(&mut self) {
        let Volume { node, hold, pod_nodes, .. } = self.volume().clone();
        // The scheduler sometimes acts on a state from before the hold.
        let is_allowed = hold.is_none() || hold.as_deref() == Some("Moving") && self.rng.random_bool(0.1);
        if pod_nodes.is_empty() && self.is_up(&node) && is_allowed {
            self.volume().pod_nodes.push(node.clone());
        }
        let may_start =
            self.volume().pod_nodes.contains(&node) && self.is_up(&node) && hold.as_deref() != Some("Restoring");
        if may_start && self.containers.iter().all(|(on, _)| *on != node) {
            let file = fs::OpenOptions::new().append(true).open(self.dir(&node).live().join(FILE));
            self.containers.extend(file.ok().map(|file| (node.clone(), file)));
        }
        for (on, file) in &mut self.containers {
            let line = format!("<{}>", self.written.len());
            file.write_all(line.as_bytes()).unwrap();
            let is_replaced = self
                .model
                .record
                .operation
                .as_ref()
                .is_some_and(|one| one.origin.is_some() && one.phase >= Phase::Stopping);
            self.expected.extend((*on == node && !is_replaced).then(|| line.clone()));
            self.written.push(line);
        }
    }

    fn disturb(&mut self) {
        let index = self.rng.random_range(0..3);
        let name = self.model.nodes[index].name.clone();
        let mut record = self.model.record.clone();
        match self.rng.random_range(0..40) {
            // An unreachable node may be dead, or only cut off with its pod still writing.
            0 => self.model.nodes[index].down_for = Some(0),
            1 if !self.is_up(&name) => self.containers.retain(|(on, _)| *on != name),
            2..=4 => self.model.nodes[index].down_for = None,
            5..=7 => drop(record.start(&self.model.facts(), name, None, false)),
            8 => drop(
                record
                    .origin(&self.model.facts(), "")
                    .and_then(|origin| record.start(&self.model.facts(), name, Some(origin), false)),
            ),
            9 => drop(record.cancel(&self.model.facts())),
            10..=14 => {
                if let Some((node, task)) = self.sent.choose(&mut self.rng).cloned() {
                    let _ = self.execute(&node, &task, true);
                }
            }
            _ => {}
        }
        self.model.record = record;
    }

    /// Does what a node does for a task. With `may_crash`, it can stop part of the way.
    fn execute(&mut self, node: &str, task: &Task, may_crash: bool) -> io::Result<Report> {
        let (dir, mut report) = (self.dir(node), Report::default());
        let crashes = may_crash && self.rng.random_bool(0.15);
        let crash_point = || if crashes { Err(io::Error::other("crashed")) } else { Ok(()) };
        let is_mounted = self.containers.iter().any(|(on, _)| on == node);
        let unused = || if is_mounted { Err(io::Error::other("in use")) } else { Ok(()) };
        let receive = |dir: &VolumeDir, operation: u64, content: &str| {
            let file = dir.incoming(operation, false)?.join(FILE);
            fs::write(&file, &content[..content.len() / 2])?;
            crash_point()?;
            fs::write(&file, content)?;
            dir.mark_complete(operation)
        };
        match task {
            Task::Send { operation, to, is_last } => {
                if *is_last {
                    dir.to_send(*operation, false)?;
                    unused()?;
                    dir.detach(*operation)?;
                }
                receive(&self.dir(to), *operation, &fs::read_to_string(dir.to_send(*operation, false)?.0.join(FILE))?)?;
            }
            Task::Restore(operation, _) => receive(&dir, *operation, &self.backup)?,
            Task::Install(operation) if dir.is_finished(*operation)? => {}
            Task::Install(operation) => drop(unused().and_then(|()| dir.install(*operation))?),
            Task::Clean(operation, CleanupKind::Reattach) => drop(dir.reattach(*operation)?),
            Task::Clean(operation, CleanupKind::Discard) => dir.finish(*operation)?,
            Task::Clean(operation, kind) => drop(dir.retire(*operation, *kind == CleanupKind::Moved)?),
            Task::Backup { .. } => {
                self.backup = fs::read_to_string(dir.live().join(FILE))?;
                report.backups = Some(vec![Backup { id: "1".into(), time: self.model.now, ..Backup::default() }]);
            }
            _ => {}
        }
        Ok(report)
    }

    fn step(&mut self, has_faults: bool) {
        self.model.now += 3;
        self.model.nodes.iter_mut().for_each(|node| node.down_for = node.down_for.map(|seconds| seconds + 3));
        let node = self.volume().node.clone();
        self.volume().lost_for = self.model.nodes.iter().find(|one| one.name == node).and_then(|one| one.down_for);
        // A kubelet that is in contact stops the containers of deleted pods.
        let (pods, up) =
            (self.volume().pod_nodes.clone(), ["a", "b", "c"].map(|name| self.is_up(name).then_some(name)));
        self.containers.retain(|(on, _)| pods.contains(on) || !up.contains(&Some(on)));
        let step = next(&self.model.record, &self.model.facts());
        match step {
            Step::Save(record, event) => {
                let position = event.and_then(|event| {
                    ["VolumeMoved", "VolumeRestored"].iter().position(|reason| *reason == event.reason)
                });
                position.into_iter().for_each(|kind| self.finished[kind] += 1);
                self.model.record = *record;
            }
            Step::Hold(hold) => self.volume().hold = hold.map(str::to_owned),
            Step::Place(node) => (self.volume().node, self.volume().hold) = (node, None),
            Step::StopPods(except) => self.volume().pod_nodes.retain(|node| Some(node) == except.as_ref()),
            Step::Run(node, task) => {
                let result = self.execute(&node, &task, has_faults);
                let report =
                    result.unwrap_or_else(|error| Report { error: Some(error.to_string()), ..Report::default() });
                // The leader may die before it records the result.
                if !has_faults || self.rng.random_bool(0.8) {
                    self.model.record.apply(&node, &task, &report, (self.model.now, self.model.now));
                }
                self.sent.extend(task.is_urgent().then_some((node, task)));
            }
            Step::Wait | Step::Forget => {}
        }
        // A restore replaces the content once it finishes, or once it may have been installed over the current copy.
        let replaces =
            |one: &Operation| one.phase == Phase::Finishing || one.phase == Phase::Installing && one.from == one.to;
        if self.model.record.operation.as_ref().is_some_and(|one| one.origin.is_some() && replaces(one)) {
            self.expected.clear();
        }
    }
}

fn all_content(dir: &Path) -> String {
    let read = |path: &Path| if path.is_dir() { all_content(path) } else { fs::read_to_string(path).unwrap() };
    fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

#[test]
fn no_fault_loses_a_write_or_leaves_two_live_copies() {
    let mut finished = [0; 2];
    for seed in 0..400 {
        let mut world = World::new(seed);
        for _ in 0..200 {
            world.run_pods();
            world.disturb();
            world.step(true);
        }
        world.model.nodes.iter_mut().for_each(|node| node.down_for = None);
        for _ in 0..100 {
            world.run_pods();
            world.step(false);
        }
        let (node, record) = (world.volume().node.clone(), world.model.record.clone());
        assert!(
            record.operation.is_none() && record.cleanups.is_empty() && world.volume().hold.is_none(),
            "seed {seed}: {record:?}"
        );
        let live: Vec<&str> = ["a", "b", "c"].into_iter().filter(|node| world.dir(node).exists()).collect();
        assert_eq!(live, [&node], "seed {seed}");
        assert_eq!(world.containers.iter().map(|(on, _)| on).collect::<Vec<_>>(), [&node], "seed {seed}");
        let (current, anywhere) =
            (fs::read_to_string(world.dir(&node).live().join(FILE)).unwrap(), all_content(world.root.path()));
        assert_eq!(
            world.expected.iter().find(|line| !current.contains(*line)),
            None,
            "seed {seed}: not in the current copy"
        );
        assert_eq!(world.written.iter().find(|line| !anywhere.contains(*line)), None, "seed {seed}: deleted");
        finished = [0, 1].map(|kind| finished[kind] + world.finished[kind]);
    }
    assert!(finished.iter().all(|count| *count > 200), "too few moves and restores finished: {finished:?}");
}
