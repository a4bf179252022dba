//! The ways in which a machine goes away, planned or not.

use std::fs;
use std::process::Command;

use rand::RngExt;
use volume::erase::{Disposal, vacate};

use crate::checks::Scope;
use crate::world::World;

/// The longest time without a leader. It exceeds `max-loss`.
const LEADERLESS_STEPS_MAX: usize = 70;

/// A copy of one machine's `volumes` directory.
pub(crate) struct DiskImage {
    machine: String,
    dir: tempfile::TempDir,
    /// The volumes of which the leader has recorded a later backup, so that the image is known to be outdated.
    pub(crate) superseded: Vec<String>,
    pub(crate) revision: u64,
}

impl World {
    /// Makes a machine unreachable for the leader.
    pub(crate) fn cut_off(&mut self, machine: &str) {
        if !self.state.cluster.is_up(machine) {
            return self.reboot(machine);
        }

        let kind = match self.rng.random_range(0..9) {
            0..2 => {
                self.containers.retain(|container| container.node != machine);
                self.reboot(machine);
                "power cut"
            }
            2..4 => {
                self.reaching_witness.insert(machine.to_owned());
                "partial partition"
            }
            4 => {
                self.frozen.insert(machine.to_owned());
                "pause"
            }
            5 => {
                self.suspend_leases(machine);
                "clean stop"
            }
            6 => {
                self.request_pledges(machine);
                "clean stop with pledges"
            }
            // A control process that hangs looks the same.
            _ => "partition",
        };

        for node in self.state.cluster.nodes.iter_mut().filter(|node| node.name == machine) {
            node.down_for = Some(0);
        }
        self.has_changed = true;
        self.note(kind, machine);
    }

    /// Lets the pods run while nothing is planned, and the uptime stands still.
    pub(crate) fn lose_quorum(&mut self) {
        self.note("no quorum", "");
        self.running.clear();
        self.has_quorum = false;

        for _ in 0..self.rng.random_range(1..LEADERLESS_STEPS_MAX) {
            self.pass_time();
            self.run_containers();
        }

        self.has_quorum = true;
    }

    /// Drains a machine, and often turns it off at once.
    pub(crate) fn drain(&mut self, machine: &str) {
        let has_working_disk = self.has_working_disk(machine);
        let cluster = &mut self.state.cluster;
        let Some(node) = cluster.nodes.iter_mut().find(|node| node.name == machine && node.down_for.is_none()) else {
            return;
        };
        node.is_cordoned = true;

        for app in self.state.apps.iter_mut().filter(|app| app.node.as_deref() == Some(machine)) {
            app.node = None;

            let was_running =
                self.containers.iter().any(|container| container.app.name == app.name && container.node == machine);
            let is_intact =
                |name: &String| cluster.records[name].outage.is_none() && cluster.records[name].disk_fault.is_none();
            if was_running && has_working_disk && app.volumes.iter().all(is_intact) {
                self.truth.drained.insert(app.name.clone());
            }
        }
        self.containers.retain(|container| container.node != machine);
        self.note("drain", machine);

        if self.rng.random_bool(0.3) {
            self.cut_off(machine);
        }
    }

    /// Runs `mesh uninstall` on a stopped node.
    pub(crate) fn uninstall(&mut self, machine: &str) {
        if self.state.cluster.nodes.len() > 1 {
            self.remove(machine);

            let disk = self.disk(machine);
            self.forbid_loss(Scope::All, |_| vacate(&disk, &Disposal::default()).unwrap());
            self.note("uninstall", machine);
        }
    }

    /// Copies a machine's disk, or puts the previous copy back.
    pub(crate) fn swap_disk(&mut self, machine: &str) {
        // An image from the middle of an operation has only some of an application's volumes in place.
        if !self.state.apps.iter().all(|app| self.state.is_settled(app)) {
            return;
        }

        match self.image.take() {
            Some(image) => self.roll_back(&image),
            None => self.take_image(machine),
        }
    }

    fn take_image(&mut self, machine: &str) {
        let volumes = self.disk(machine).0.join("volumes");
        if !volumes.exists() {
            return;
        }

        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        assert!(Command::new("cp").arg("-a").arg(volumes).arg(dir.path()).status().unwrap().success());

        let revision = self.state.cluster.revision;
        self.image = Some(DiskImage { machine: machine.to_owned(), dir, superseded: Vec::new(), revision });
        self.note("image", machine);
    }

    fn roll_back(&mut self, image: &DiskImage) {
        let machine = &image.machine;
        let volumes = self.disk(machine).0.join("volumes");

        self.containers.retain(|container| container.node != *machine);
        self.sent.clear();
        self.reboot(machine);
        self.allow_loss(|_| {
            fs::create_dir_all(&volumes).unwrap();
            fs::remove_dir_all(&volumes).unwrap();
            fs::rename(image.dir.path().join("volumes"), &volumes).unwrap();
        });

        // Nothing outside the disk knows of writes that were never copied.
        for app in &self.state.apps {
            let is_here = app.volumes.iter().any(|name| self.state.cluster.volumes[name].node == *machine);
            if is_here && !app.volumes.iter().all(|name| image.superseded.contains(name)) {
                self.truth.excused.insert(app.name.clone());
            } else if is_here {
                *self.reached.entry("outdated disk".into()).or_default() += 1;
            }
        }
        self.note("swap", machine);
    }
}
