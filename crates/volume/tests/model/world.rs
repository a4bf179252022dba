//! The machines, the bucket, a cluster on them, and what really happened.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use volume::disk::Disk;
use volume_core::deletion::Permit;
use volume_core::settings::{S3, Settings};
use volume_core::{Assignment, Cluster, Keys, Location, Node, Repository};

use crate::checks::Census;
use crate::faults::Fault;
use crate::leases::{LeaseKey, Leases, Renewal};
use crate::outages::DiskImage;
use crate::pods::{App, Container, Content};

pub(crate) const MACHINES: [&str; 3] = ["a", "b", "c"];
pub(crate) const STEP_SECONDS: i64 = 5;
pub(crate) const KEEP_DELETED: i64 = 200;
pub(crate) const REVISIONS_PER_INCARNATION: u64 = 1_000_000;

/// What a backup of the cluster's state holds.
#[derive(Clone)]
pub(crate) struct State {
    pub(crate) cluster: Cluster,
    pub(crate) apps: Vec<App>,
}

/// What the checks know, and the cluster does not.
#[derive(Clone, Default)]
pub(crate) struct Truth {
    /// Every content that an application has had.
    pub(crate) history: BTreeSet<Content>,
    /// The content that each application must start with, unless a restore has intervened.
    pub(crate) latest: BTreeMap<String, Content>,
    /// The applications whose operator was warned, or decided, that their volumes may not match. The next
    /// start on settled volumes ends that.
    pub(crate) excused: BTreeSet<String>,
    /// The contents that an application started with or was backed up with while it was excused.
    pub(crate) tolerated: BTreeSet<(String, Content)>,
    /// When each volume was first deleted, in real seconds.
    pub(crate) deleted_at: BTreeMap<String, i64>,
    /// The incarnations whose backups the cluster may remove. The last one is the current one.
    pub(crate) owned: Vec<u64>,
    /// Each application's writes since an operator last replaced its content.
    pub(crate) writes: BTreeMap<String, Vec<Write>>,
    /// The applications that wait for a drained machine whose disk is intact.
    pub(crate) drained: BTreeSet<String>,
    /// The applications whose problems an operator has accepted since their last start.
    pub(crate) accepted: BTreeSet<String>,
    /// Whether each failover that an operator ordered was forced, by its number.
    pub(crate) ordered_failovers: BTreeMap<u64, bool>,
}

/// A row in an application's first volume.
#[derive(Clone)]
pub(crate) struct Write {
    pub(crate) row: String,
    pub(crate) time: i64,
}

impl State {
    /// Returns whether an application's volumes are in use, and no operation on them is unfinished.
    pub(crate) fn is_settled(&self, app: &App) -> bool {
        app.volumes.iter().all(|name| {
            let record = &self.cluster.records[name];
            let is_idle = record.operation.is_none() && record.block.is_none() && record.cleanups.is_empty();
            is_idle && self.cluster.volumes[name].is_initialized
        })
    }
}

impl Truth {
    pub(crate) fn has_had(&self, app: &App, content: &Content) -> bool {
        self.history.contains(content) || self.tolerated.contains(&(app.name.clone(), content.clone()))
    }

    pub(crate) fn has_written(&self, app: &App) -> bool {
        self.history.iter().any(|content| content[0].starts_with(&app.volumes[0]))
    }
}

pub(crate) struct World {
    seed: u64,
    pub(crate) rng: StdRng,
    pub(crate) root: tempfile::TempDir,
    pub(crate) state: State,
    pub(crate) older_state: Option<State>,
    pub(crate) truth: Truth,
    pub(crate) census: Census,
    pub(crate) containers: Vec<Container>,
    pub(crate) running: Vec<Assignment>,
    /// The steps of operations that were sent. A deposed leader's request can arrive at any later time.
    pub(crate) sent: Vec<(Assignment, Option<Permit>)>,
    pub(crate) leases: RefCell<Leases>,
    pub(crate) renewals: Vec<Renewal>,
    /// The number of the terms that each witness has pledged for.
    pub(crate) pledges: BTreeMap<LeaseKey, u64>,
    pub(crate) faults: BTreeMap<String, Fault>,
    /// The tasks that wait for a hung disk.
    pub(crate) blocked: Vec<Assignment>,
    /// The unreachable machines that still reach their witnesses.
    pub(crate) reaching_witness: BTreeSet<String>,
    /// The machines on which nothing runs except the clock.
    pub(crate) frozen: BTreeSet<String>,
    pub(crate) has_quorum: bool,
    pub(crate) image: Option<DiskImage>,
    /// How often each machine has become a new member.
    pub(crate) member_ids: BTreeMap<String, u64>,
    /// Whether all applications fail over, and operators rarely get in before that.
    pub(crate) favors_failovers: bool,
    pub(crate) real_time: i64,
    pub(crate) clock_error: i64,
    pub(crate) has_faults: bool,
    /// Whether a record or a disk has changed since the backups were last checked.
    pub(crate) has_changed: bool,
    pub(crate) reached: BTreeMap<String, usize>,
    pub(crate) log: Vec<String>,
    counter: u64,
}

pub(crate) fn node(name: &str) -> Node {
    Node { name: name.to_owned(), stores_backups: true, is_voter: true, ..Node::default() }
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        let cluster = Cluster {
            id: "id".into(),
            settings: Settings {
                s3: S3::parse("https://s3.test/b").ok(),
                keep_deleted: KEEP_DELETED,
                ..Settings::default()
            },
            keys: Keys { is_redundant: true, ..Keys::default() },
            nodes: MACHINES.map(node).into(),
            revision: 1,
            ..Cluster::default()
        };

        let mut world = Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            // A memory file system makes the many syncs free.
            root: tempfile::tempdir_in("/dev/shm").unwrap(),
            state: State { cluster, apps: Vec::new() },
            older_state: None,
            truth: Truth { owned: vec![0], ..Truth::default() },
            census: Census::default(),
            containers: Vec::new(),
            running: Vec::new(),
            sent: Vec::new(),
            leases: RefCell::default(),
            renewals: Vec::new(),
            pledges: BTreeMap::new(),
            faults: BTreeMap::new(),
            blocked: Vec::new(),
            reaching_witness: BTreeSet::new(),
            frozen: BTreeSet::new(),
            has_quorum: true,
            image: None,
            member_ids: BTreeMap::new(),
            favors_failovers: seed % 2 == 1,
            real_time: 1_800_000_000,
            clock_error: 0,
            has_faults: true,
            has_changed: false,
            reached: BTreeMap::new(),
            log: Vec::new(),
            counter: 0,
        };
        world.create_app();
        world
    }

    /// Lets time pass, the pods run and the leader work, and checks the result.
    pub(crate) fn step(&mut self) {
        self.pass_time();
        self.state.cluster.uptime += STEP_SECONDS;

        self.run_pods();
        for _ in 0..self.rng.random_range(1..4) {
            self.lead();
        }
        self.continue_leaving();

        if std::mem::take(&mut self.has_changed) {
            self.check_backups();
        }
    }

    pub(crate) fn pass_time(&mut self) {
        self.real_time += STEP_SECONDS;

        let cluster = &mut self.state.cluster;
        cluster.now = self.real_time + self.clock_error;
        for node in &mut cluster.nodes {
            node.id = self.member_ids.get(&node.name).copied().unwrap_or(0);
            node.is_not_ready = self.faults.get(&node.name) == Some(&Fault::DeadRuntime);
            node.down_for = node.down_for.map(|down| down + STEP_SECONDS);
        }

        self.renew_leases();
        self.record_pledges();
    }

    /// Requests are addressed to a member's ID, so none reaches the next member of the same name.
    pub(crate) fn forget_member(&mut self, machine: &str) {
        *self.member_ids.entry(machine.to_owned()).or_default() += 1;
        self.leases.get_mut().retain(|key, _| key.machine != machine);
        self.containers.retain(|container| container.node != machine);
        self.pledges.retain(|key, _| key.machine != machine);
        self.faults.remove(machine);
        self.blocked.clear();
        self.frozen.remove(machine);
        self.truth.drained.clear();
        self.sent.clear();
        self.running.clear();
        self.has_changed = true;
    }

    /// Ends all faults.
    pub(crate) fn heal(&mut self) {
        self.has_faults = false;
        self.frozen.clear();
        self.truth.drained.clear();
        self.state.cluster.nodes = MACHINES.map(node).into();
        MACHINES.iter().for_each(|machine| self.repair(machine));
    }

    pub(crate) fn is_settled(&self) -> bool {
        let cluster = &self.state.cluster;
        cluster.records.iter().all(|(name, record)| {
            // A promotion is tried again for as long as the volume is lost, in case the right disk returns.
            let is_replica_outdated =
                record.outcome.as_ref().is_some_and(|last| last.message.contains("was rolled back"));
            if is_replica_outdated && record.outage.is_some() {
                return true;
            }

            let is_held = cluster.volumes.get(name).is_some_and(|volume| volume.hold.is_some());
            // The last complete replica of a lost volume waits for an operator.
            let is_clean = record.cleanups.iter().all(|cleanup| cleanup.fallback.is_some() && record.outage.is_some());
            record.operation.is_none() && is_clean && (!is_held || record.block.is_some())
        })
    }

    /// Returns a number that is higher than all earlier ones.
    pub(crate) fn unique(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    pub(crate) fn fault(&mut self, probability: f64) -> bool {
        self.has_faults && self.rng.random_bool(probability)
    }

    pub(crate) fn note(&mut self, what: &str, detail: impl std::fmt::Display) {
        *self.reached.entry(what.to_owned()).or_default() += 1;
        self.log.push(format!("{what} {detail}"));
    }

    pub(crate) fn disk(&self, machine: &str) -> Disk {
        Disk(self.root.path().join(machine))
    }

    /// Every S3 URL leads to the same bucket.
    pub(crate) fn directory(&self, repository: &Repository) -> PathBuf {
        let machine = if let Location::Peer(name) = &repository.location { name } else { "s3" };
        self.disk(machine).repository(&format!("id/{}", repository.path)).unwrap().0
    }

    /// Destroys a machine's disk.
    pub(crate) fn wipe(&mut self, machine: &str) {
        self.containers.retain(|container| container.node != machine);
        self.allow_loss(|world| {
            if world.disk(machine).0.exists() {
                fs::remove_dir_all(world.disk(machine).0).unwrap();
            }
        });
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{:?}\nseed {}", self.log.join("\n"), self.state.cluster.records, self.seed);
        }
    }
}
