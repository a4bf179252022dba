//! What operators do, and what happens to their machines.

use std::mem;

use rand::RngExt;
use rand::seq::IndexedRandom;
use volume::erase::{Data, Disposal, erase, vacate};
use volume_core::deletion::Order;
use volume_core::ownership::Ownership;
use volume_core::settings::S3;
use volume_core::{Action, RestoreOptions};

use crate::checks::Scope;
use crate::leader::Anywhere;
use crate::world::{MACHINES, REVISIONS_PER_INCARNATION, State, World, node};

/// The numbers of the actions that take machines away and bring them back, and one that stands for no action.
const OUTAGES: std::ops::Range<u32> = 145..188;
const NOTHING: u32 = 199;

const APPS_MAX: usize = 2;
const DRILL_STEPS: usize = 15;
const CLOCK_JUMP: i64 = 20 * 24 * 3600;

impl World {
    /// Does one random thing, or nothing.
    pub(crate) fn act(&mut self) {
        let machine = *MACHINES.choose(&mut self.rng).unwrap();
        let restore = |to: Option<String>| {
            Action::Restore(RestoreOptions { allow_older: to.is_some(), to, force: true, ..RestoreOptions::default() })
        };

        let mut action = self.rng.random_range(0..200);
        if self.favors_failovers && !OUTAGES.contains(&action) && self.rng.random_bool(0.8) {
            action = NOTHING;
        }

        match action {
            0..6 if self.state.apps.len() < APPS_MAX => self.create_app(),
            6..8 => self.delete_app(),
            8..14 => self.scale(),
            14..26 => self.request(&Action::BackUp),
            26..33 => self.request(&Action::Move { to: Some(machine.to_owned()), force: false }),
            33..36 => self.request(&restore(None)),
            36..38 => self.request(&restore(Some(machine.to_owned()))),
            38..43 => self.request(&Action::Cancel),
            43..46 => self.request(&Action::Accept),
            46..48 => self.adopt(machine),
            48..52 => self.begin_leaving(machine),
            52..56 => self.cut_off(machine),
            56..80 => self.bring_back(machine),
            80 => self.remove(machine),
            81 => self.reinstall(machine),
            82..88 => self.older_state = Some(self.state.clone()),
            88..90 => self.restore_state(),
            90 => self.drill(),
            91..93 => self.set_clock(CLOCK_JUMP),
            93 => self.set_clock(-CLOCK_JUMP),
            94..114 => self.set_clock(0),
            114 => self.change_bucket_address(),
            115..117 => self.adopt_backups(),
            117..120 => self.running.clear(),
            120..130 => self.repeat_request(),
            130..145 if self.state.cluster.is_up(machine) => {
                self.save(self.state.cluster.observe(machine, &self.disk(machine).survey().unwrap()));
            }
            145..149 => self.cut_off(machine),
            149..152 => self.drain(machine),
            152..158 => self.swap_disk(machine),
            158 => self.uninstall(machine),
            159 => self.lose_quorum(),
            160..163 => self.request(&Action::Failover { force: false }),
            163 => self.request(&Action::Failover { force: true }),
            164..172 => self.bring_back(machine),
            172..180 => self.break_machine(machine),
            180..188 => self.repair(machine),
            _ => {}
        }

        self.refresh();
    }

    fn request(&mut self, action: &Action) {
        let Some(app) = self.state.apps.choose(&mut self.rng).cloned() else { return };
        let name = app.volumes.choose(&mut self.rng).unwrap();
        let cluster = &self.state.cluster;
        let Ok(changes) = cluster.request(name, action, &Anywhere(cluster)) else { return };

        let record = &cluster.records[name];
        match action {
            Action::Accept if record.block.is_some() || record.usage.is_some_and(|usage| usage.is_mismatched) => {
                self.truth.excused.insert(app.name);
            }
            Action::Accept => drop(self.truth.accepted.insert(app.name)),
            Action::Failover { force } => drop(self.truth.ordered_failovers.insert(cluster.revision, *force)),
            _ => {}
        }
        self.note("request", format_args!("{action:?} {name}"));
        self.save(changes);
    }

    fn scale(&mut self) {
        let index = self.rng.random_range(0..APPS_MAX);
        let Some(app) = self.state.apps.get_mut(index) else { return };

        app.is_scaled_up = !app.is_scaled_up;
        app.node = None;
        self.log.push(format!("scale {} {}", app.name, app.is_scaled_up));
    }

    fn delete_app(&mut self) {
        let cluster = &self.state.cluster;
        let Some(app) =
            self.state.apps.pop_if(|app| app.volumes.iter().all(|name| cluster.is_up(&cluster.volumes[name].node)))
        else {
            return;
        };
        self.containers.retain(|container| container.app.name != app.name);

        for name in &app.volumes {
            let volume = self.state.cluster.volumes.remove(name).unwrap();
            let dir = self.disk(&volume.node).volume(name).unwrap();
            self.allow_loss(|_| erase(Data::Volume(&dir), &Order::DeleteClaim.into()).unwrap());
            self.truth.deleted_at.entry(name.clone()).or_insert(self.real_time);
        }

        self.note("delete", app.name);
    }

    fn adopt(&mut self, machine: &str) {
        let cluster = &self.state.cluster;
        let mut items = self.disk(machine).survey().unwrap().items;
        items.retain(|item| cluster.is_up(machine) && cluster.is_unexplained(machine, item));

        let Some(item) = items.choose(&mut self.rng) else { return };
        let Ok(changes) = cluster.adopt(machine, item, None, true) else { return };

        // The backups of an unknown volume count as those of a deleted one from now on.
        for (_, record) in changes.records.iter().filter(|(name, _)| !cluster.volumes.contains_key(*name)) {
            self.truth.deleted_at.entry(record.claim.clone()).or_insert(self.real_time);
        }
        self.note("adopt", format_args!("{machine}:{}", item.path));
        self.save(changes);
    }

    fn adopt_backups(&mut self) {
        let earlier = self.census.backups.values().map(|saved| saved.incarnation);
        self.state.cluster.ownership.adopted.extend(earlier.clone());
        self.truth.owned.splice(..0, earlier);
        self.note("adopt backups", "");
    }

    fn begin_leaving(&mut self, machine: &str) {
        for node in &mut self.state.cluster.nodes {
            node.is_leaving = node.name == machine;
        }
        self.note("leave", machine);
    }

    /// Runs one pass of a plain `mesh leave`.
    pub(crate) fn continue_leaving(&mut self) {
        let nodes = &self.state.cluster.nodes;
        let Some(index) = nodes.iter().position(|node| node.is_leaving && node.down_for.is_none()) else { return };
        let machine = nodes[index].name.clone();
        let disk = self.disk(&machine);

        let left = self.state.cluster.evacuation(&machine, &disk.survey().unwrap());
        if !left.errors.is_empty() || nodes.len() == 1 {
            self.state.cluster.nodes[index].is_leaving = false;
            return;
        }

        for name in &left.to_move {
            let cluster = &self.state.cluster;
            if let Ok(changes) = cluster.request(name, &Action::Move { to: None, force: false }, &Anywhere(cluster)) {
                self.save(changes);
            }
        }

        if left.remaining().is_empty() {
            self.note("left", &machine);
            self.remove(&machine);
            let kept = self.forbid_loss(Scope::All, |_| vacate(&disk, &Disposal::Discarded(left.discarded)).unwrap());
            assert_eq!(kept, [], "a node left with data");
        }
    }

    fn bring_back(&mut self, machine: &str) {
        // A machine that resumes may still be cut off.
        if self.frozen.remove(machine) {
            return self.note("resume", machine);
        }

        self.reaching_witness.remove(machine);
        for node in self.state.cluster.nodes.iter_mut().filter(|node| node.name == machine && node.is_cordoned) {
            node.is_cordoned = false;
            self.truth.drained.clear();
        }

        if !self.state.cluster.is_up(machine) {
            self.state.cluster.nodes.retain(|node| node.name != machine);
            self.state.cluster.nodes.push(node(machine));
            self.note("back", machine);
        }
    }

    pub(crate) fn remove(&mut self, machine: &str) {
        if self.state.cluster.nodes.len() > 1 {
            self.state.cluster.nodes.retain(|node| node.name != machine);
            self.forget_member(machine);
            self.refresh();
            self.note("remove", machine);
        }
    }

    /// The machine returns under its name with an empty disk, before the leader has noticed anything.
    fn reinstall(&mut self, machine: &str) {
        self.wipe(machine);
        self.forget_member(machine);
        self.note("reinstall", machine);
    }

    fn restore_state(&mut self) {
        let Some(older) = self.older_state.clone() else { return };

        // The older state cannot know of a restore that has replaced only some volumes, or that holds only a dump.
        for state in [&older, &self.state] {
            let unsettled = state.apps.iter().filter(|app| !state.is_settled(app));
            self.truth.excused.extend(unsettled.map(|app| app.name.clone()));
        }

        self.note("older state", "");
        self.reincarnate(older, &MACHINES);
    }

    /// Restores the cluster on a spare machine, carelessly without `--drill`, and lets it write and back up.
    fn drill(&mut self) {
        let production = self.state.clone();
        let truth = self.truth.clone();
        let containers = mem::take(&mut self.containers);
        let leases = self.leases.take();
        let pledges = mem::take(&mut self.pledges);
        let member_ids = self.member_ids.clone();

        self.note("drill", "");
        self.reincarnate(production.clone(), &["spare"]);
        self.state.cluster.total_loss_at = self.real_time;
        for _ in 0..DRILL_STEPS {
            self.step();
            self.request(&Action::BackUp);
        }

        self.reinstall("spare");
        self.state = production;
        self.truth = truth;
        self.containers = containers;
        self.leases.replace(leases);
        self.pledges = pledges;
        self.member_ids = member_ids;
    }

    fn reincarnate(&mut self, state: State, machines: &[&str]) {
        let incarnation = self.unique();
        self.state = state;
        self.state.cluster.revision = incarnation * REVISIONS_PER_INCARNATION;
        self.state.cluster.ownership = Ownership { incarnation, ..Ownership::default() };
        self.state.cluster.nodes = machines.iter().copied().map(node).collect();

        self.truth.owned = vec![incarnation];
        self.truth.latest.clear();
        self.truth.writes.clear();
        self.image = None;
        MACHINES.iter().for_each(|machine| self.forget_member(machine));
        self.refresh();
    }

    fn set_clock(&mut self, error: i64) {
        if mem::replace(&mut self.clock_error, error) != error {
            self.note("clock", error);
        }
    }

    fn change_bucket_address(&mut self) {
        self.state.cluster.settings.s3 = S3::parse(&format!("https://s{}.test/b", self.unique())).ok();
        self.note("new address", "");
    }

    fn repeat_request(&mut self) {
        if let Some((assignment, permit)) = self.sent.choose(&mut self.rng).cloned() {
            // A node that gets a permit acts on it at once. One that was unreachable never got it.
            let is_pending = self
                .state
                .cluster
                .records
                .get(assignment.parts[0].name())
                .is_none_or(|record| !record.cleanups.is_empty());
            self.note("late", "");
            self.execute(&assignment, permit.filter(|_| !is_pending));
        }
    }
}
