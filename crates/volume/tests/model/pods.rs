//! The applications, and the parts of Kubernetes that run them.

use std::fs::{self, File};
use std::io::Write as _;

use rand::RngExt;
use rand::seq::IndexedRandom;
use volume_core::{Assignment, Node, Parameters, Pod, Record, Volume};

use crate::faults::Fault;
use crate::world::{World, Write};

/// The file to which an application appends a line, in each of its volumes at once.
pub(crate) const ROWS: &str = "rows";

/// The directory to which the hook copies that file.
pub(crate) const DUMP: &str = "dump";

pub(crate) const KEEP_LAST: usize = 2;
pub(crate) const FAILOVER_DELAY: i64 = 30;
pub(crate) const MAX_LOSS: i64 = 150;

/// The rows of each volume of an application.
pub(crate) type Content = Vec<String>;

#[derive(Clone)]
pub(crate) struct App {
    pub(crate) name: String,
    pub(crate) volumes: Vec<String>,
    pub(crate) has_hook: bool,
    pub(crate) is_scaled_up: bool,
    /// The node of its pod.
    pub(crate) node: Option<String>,
    /// Whether its pod is deleted, and waits for a dead container runtime.
    pub(crate) is_terminating: bool,
}

/// It keeps writing to its open files while its node is cut off, wherever they are renamed to. It counts as
/// killed while a lease is expired, and as restarted afterwards.
pub(crate) struct Container {
    pub(crate) app: App,
    pub(crate) node: String,
    /// Whether an operator has replaced its volumes without waiting for a fence.
    pub(crate) is_abandoned: bool,
    files: Vec<File>,
    content: Content,
}

impl World {
    pub(crate) fn create_app(&mut self) {
        let name = format!("app{}", self.unique());
        let node = self.state.cluster.nodes.choose(&mut self.rng).unwrap().name.clone();
        let kind = self.rng.random_range(0..4);
        let has_hook = kind == 0;
        let claims: &[&str] = if kind >= 2 { &["data", "wal"] } else { &["data"] };
        let volumes: Vec<String> = claims.iter().map(|claim| format!("{name}-{claim}")).collect();

        let delay = format!("{FAILOVER_DELAY}s");
        let failover = match self.rng.random_range(0..5) {
            0 if !has_hook => ("restore-after", delay.as_str()),
            choice if choice == 1 || self.favors_failovers => ("failover-after", delay.as_str()),
            _ => ("failover-after", ""),
        };
        for volume in &volumes {
            let claim = parameters(&[
                ("backup", ["peer", "s3", "peer,s3"].choose(&mut self.rng).unwrap()),
                ("backup-interval", "3m"),
                ("backup-path", if has_hook { DUMP } else { "" }),
                ("keep-last", &KEEP_LAST.to_string()),
                ("keep-daily", "0"),
                ("keep-weekly", "0"),
            ]);
            let class = parameters(&[failover, ("max-loss", &format!("{MAX_LOSS}s"))]);
            let state = Volume {
                node: node.clone(),
                capacity: 1 << 30,
                claim: Some(claim),
                class: Some(class),
                ..Volume::default()
            };
            let record = Record {
                namespace: "shop".into(),
                claim: volume.clone(),
                handle: volume.clone(),
                repository: format!("volumes/shop_{volume}_{volume}"),
                ..Record::default()
            };

            self.state.cluster.volumes.insert(volume.clone(), state);
            self.state.cluster.records.insert(volume.clone(), record);
        }

        self.note("create", format_args!("{volumes:?} on {node}, hook {has_hook}, {failover:?}"));
        self.state.apps.push(App { name, volumes, has_hook, is_scaled_up: true, node: None, is_terminating: false });
        self.refresh();
    }

    /// Updates the planner's input, as loading it from the store would.
    pub(crate) fn refresh(&mut self) {
        let cluster = &mut self.state.cluster;

        for app in &self.state.apps {
            let pod = Pod {
                name: app.name.clone(),
                node: app.node.clone(),
                volumes: app.volumes.clone(),
                has_controller: true,
                has_hook: app.has_hook,
                is_terminating: app.is_terminating && app.node.is_some(),
                ..Pod::default()
            };
            for name in &app.volumes {
                let lost_for =
                    cluster.node(&cluster.volumes[name].node).map_or(Some(cluster.uptime), |node| node.down_for);
                let is_stranded = cluster.node(&cluster.volumes[name].node).is_some_and(Node::is_unfit);
                let volume = cluster.volumes.get_mut(name).unwrap();
                volume.lost_for = lost_for;
                volume.is_stranded = is_stranded;
                volume.pods = Vec::from_iter(app.is_scaled_up.then(|| pod.clone()));
            }
        }

        cluster.refresh();
    }

    pub(crate) fn run_pods(&mut self) {
        let has_runtime = |node: &String| self.faults.get(node) != Some(&Fault::DeadRuntime);
        for app in &mut self.state.apps {
            app.node.take_if(|node| app.is_terminating && has_runtime(node));
            app.is_terminating &= app.node.is_some();
        }

        let state = &self.state;
        self.containers.retain(|container| {
            let is_wanted = state
                .apps
                .iter()
                .any(|app| app.name == container.app.name && app.node.as_ref() == Some(&container.node));
            is_wanted || !state.cluster.is_up(&container.node) || !has_runtime(&container.node)
        });

        for index in 0..self.state.apps.len() {
            self.schedule(index);
            self.start_container(&self.state.apps[index].clone());
        }

        self.run_containers();
        self.refresh();
    }

    /// Kills the containers of a task's volumes on its node.
    pub(crate) fn kill_containers(&mut self, assignment: &Assignment) {
        let count = self.containers.len();
        self.containers.retain(|container| {
            let is_user =
                assignment.parts.iter().any(|part| container.app.volumes.iter().any(|name| name == part.name()));
            !is_user || assignment.node.as_ref() != Some(&container.node)
        });

        if self.containers.len() < count {
            self.note("killed for a move", "");
        }
    }

    pub(crate) fn run_containers(&mut self) {
        // Only a container runtime restarts a container that the watchdog has killed.
        let mut containers = std::mem::take(&mut self.containers);
        containers.retain(|container| {
            !self.has(&container.node, Fault::DeadRuntime) || self.may_run(&container.node, &container.app)
        });
        self.containers = containers;

        for index in 0..self.containers.len() {
            let container = &self.containers[index];
            if !self.may_run(&container.node, &container.app) {
                self.note("fenced", container.app.name.clone());
                continue;
            }

            self.check_writer(index);
            let can_write = !self.frozen.contains(&container.node) && self.has_working_disk(&container.node);
            if can_write && (container.content[0].is_empty() || self.rng.random_bool(0.3)) {
                self.write(index);
            }
        }
    }

    fn schedule(&mut self, index: usize) {
        // The scheduler sometimes acts on a state from before a hold.
        let is_stale = self.fault(0.1);
        let cluster = &self.state.cluster;
        let app = &mut self.state.apps[index];
        app.node.take_if(|node| cluster.node(node).is_none());

        let node = &cluster.volumes[&app.volumes[0]].node;
        let fits = app
            .volumes
            .iter()
            .map(|name| &cluster.volumes[name])
            .all(|volume| volume.node == *node && (volume.hold.is_none() || is_stale));
        let is_schedulable =
            cluster.node(node).is_some_and(|node| node.down_for.is_none() && !node.is_cordoned && !node.is_not_ready);
        if app.is_scaled_up && app.node.is_none() && fits && is_schedulable {
            app.node = Some(node.clone());
        }
    }

    fn start_container(&mut self, app: &App) {
        let Some(node) = app.node.as_ref().filter(|node| self.state.cluster.is_up(node) && self.may_run(node, app))
        else {
            return;
        };
        if !self.has_working_disk(node) || self.has(node, Fault::DeadRuntime) {
            return;
        }
        if self.containers.iter().any(|container| container.app.name == app.name && container.node == *node) {
            return;
        }

        let mut paths = Vec::new();
        for name in &app.volumes {
            let volume = &self.state.cluster.volumes[name];
            let dir = self.disk(node).volume(name).unwrap();
            let live = dir.live();
            if volume.node != *node
                || volume.hold.as_deref() == Some("Restoring")
                || volume.is_initialized && !live.exists()
                || dir.check_identity(self.state.cluster.records[name].generation, false).is_err()
            {
                return;
            }

            fs::create_dir_all(&live).unwrap();
            paths.push(live.join(ROWS));
        }

        let files = paths.iter().map(|path| File::options().append(true).create(true).open(path).unwrap()).collect();
        let content: Content = paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect();
        self.note("start", format_args!("{} on {node}", app.name));
        self.check_start(app, &content);

        for name in &app.volumes {
            self.state.cluster.volumes.get_mut(name).unwrap().is_initialized = true;
        }
        self.containers.push(Container { app: app.clone(), node: node.clone(), is_abandoned: false, files, content });
    }

    fn write(&mut self, index: usize) {
        let number = self.unique();
        let Container { app, node, is_abandoned, files, content } = &mut self.containers[index];

        for ((file, rows), volume) in files.iter_mut().zip(content.iter_mut()).zip(&app.volumes) {
            let row = format!("{volume}:{number}\n");
            file.write_all(row.as_bytes()).unwrap();
            rows.push_str(&row);
        }

        self.truth.history.insert(content.clone());
        if !*is_abandoned {
            let write = Write { row: format!(":{number}\n"), time: self.real_time };
            self.truth.writes.entry(app.name.clone()).or_default().push(write);
        }
        let is_current = self.state.cluster.volumes.get(&app.volumes[0]).is_some_and(|volume| volume.node == *node);
        if let Some(latest) = self.truth.latest.get_mut(&app.name).filter(|_| is_current) {
            latest.clone_from(content);
        }
        self.census.is_outdated = true;
    }
}

fn parameters(pairs: &[(&str, &str)]) -> Parameters {
    pairs.iter().map(|(key, value)| (format!("local.mesh.dev/{key}"), (*value).to_owned())).collect()
}
