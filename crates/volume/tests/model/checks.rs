//! The invariants. They read the directories themselves, and trust neither the records nor the survey.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

use volume_core::{Action, Cluster, Lane, Repository, RestoreOptions, Step, Task};

use crate::host::Saved;
use crate::leader::Anywhere;
use crate::pods::{App, Content, KEEP_LAST, ROWS};
use crate::world::{KEEP_DELETED, World};

/// Enough passes to list every repository of an application.
const SELECTION_PASSES: usize = 30;

/// All data on all machines and in the bucket.
#[derive(Default)]
pub(crate) struct Census {
    /// The content of each copy of a volume.
    copies: Vec<String>,
    pub(crate) backups: BTreeMap<String, Saved>,
    pub(crate) is_outdated: bool,
    /// The hashes of the situations in which a restore was already tried.
    checked: BTreeSet<u64>,
}

/// The directories that a step can change. Reading only those makes a run much shorter.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Volumes,
    Backups,
    All,
}

fn entries(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.path()))
}

fn collect_copies(dir: &Path, copies: &mut Vec<String>) {
    match fs::read_to_string(dir.join(ROWS)) {
        Ok(rows) => copies.push(rows),
        Err(_) => {
            // Dumps, replicas and unfinished transfers are derived from data elsewhere, and the rest are markers.
            let is_skipped = |name: &str| {
                ["dump", "restored", "incoming", "complete", "finished", "claim", "replica", "witness", "identity"]
                    .iter()
                    .any(|start| name.starts_with(start))
            };
            entries(dir).filter(|(name, _)| !is_skipped(name)).for_each(|(_, path)| collect_copies(&path, copies));
        }
    }
}

impl World {
    /// Reads all copies of volumes, and returns the previous ones.
    fn count_copies(&mut self) -> Vec<String> {
        let previous = std::mem::take(&mut self.census.copies);
        for (_, machine) in entries(self.root.path()) {
            collect_copies(&machine.join("volumes"), &mut self.census.copies);
        }

        self.census.is_outdated = false;
        previous
    }

    /// Lists all backups, and returns those that are gone.
    fn count_backups(&mut self) -> Vec<Saved> {
        let mut previous = std::mem::take(&mut self.census.backups);
        let repositories =
            entries(self.root.path()).flat_map(|(_, machine)| entries(&machine.join("backups/id/volumes")));

        for (id, path) in repositories.flat_map(|(_, repository)| entries(&repository.join("snapshots"))) {
            let saved =
                previous.remove(&id).unwrap_or_else(|| serde_json::from_slice(&fs::read(path).unwrap()).unwrap());
            self.census.backups.insert(id, saved);
        }

        previous.into_values().collect()
    }

    /// Runs an explicit order to destroy data.
    pub(crate) fn allow_loss(&mut self, order: impl FnOnce(&mut Self)) {
        order(self);
        self.truth.drained.clear();
        self.count_backups();
        self.census.is_outdated = true;
        self.has_changed = true;
    }

    pub(crate) fn forbid_loss<T>(&mut self, scope: Scope, step: impl FnOnce(&mut Self) -> T) -> T {
        if scope != Scope::Backups && self.census.is_outdated {
            self.count_copies();
        }
        let result = step(self);

        if scope != Scope::Backups {
            for rows in self.count_copies().iter().filter(|rows| !rows.is_empty()) {
                assert!(
                    self.census.copies.iter().any(|copy| copy.starts_with(rows)),
                    "the last copy was deleted: {rows:?}"
                );
            }
        }
        if scope != Scope::Volumes {
            self.count_backups().iter().for_each(|saved| self.check_expired(saved));
            self.has_changed = true;
        }

        result
    }

    fn check_expired(&self, saved: &Saved) {
        assert!(self.truth.owned.contains(&saved.incarnation), "another incarnation's backup was deleted: {saved:?}");

        let newer =
            self.census.backups.values().filter(|other| other.volume == saved.volume && other.serial > saved.serial);
        let is_given_up =
            self.truth.deleted_at.get(&saved.volume).is_some_and(|at| self.real_time - at >= KEEP_DELETED);
        let needed = if saved.tags.iter().any(|tag| tag == "interim=true") { 1 } else { KEEP_LAST };
        assert!(is_given_up || newer.count() >= needed, "a backup was deleted too early: {saved:?}");
    }

    /// An application starts with its latest content, or after a restore, with one that it once had.
    pub(crate) fn check_start(&mut self, app: &App, content: &Content) {
        self.check_loss(app, content);

        let truth = &mut self.truth;
        truth.drained.remove(&app.name);
        truth.accepted.remove(&app.name);

        if truth.excused.contains(&app.name) {
            truth.tolerated.insert((app.name.clone(), content.clone()));
            if self.state.is_settled(app) {
                truth.excused.remove(&app.name);
            }
        } else {
            let has_written = truth.has_written(app);
            assert!(!has_written || truth.has_had(app, content), "{} started with {content:?}", app.name);
            assert!(truth.latest.get(&app.name).is_none_or(|latest| latest == content), "{} lost writes", app.name);
        }

        truth.latest.insert(app.name.clone(), content.clone());
    }

    /// Accepts the present content as a backup if the application is excused. So it does if the application has not
    /// written yet: a volume that was moved before its first use is backed up while it is really empty.
    pub(crate) fn tolerate_backup(&mut self, node: &str, volume: &str) {
        let Some(app) = self.state.apps.iter().find(|app| app.volumes.iter().any(|name| name == volume)) else {
            return;
        };
        if self.truth.has_written(app) && !self.truth.excused.contains(&app.name) {
            return;
        }

        let rows = |name: &String| fs::read_to_string(self.disk(node).volume(name).unwrap().live().join(ROWS));
        let content = app.volumes.iter().map(|name| rows(name).unwrap_or_default()).collect();
        self.truth.tolerated.insert((app.name.clone(), content));
    }

    pub(crate) fn check_placement(&self) {
        for app in self.state.apps.iter().filter(|app| !self.truth.excused.contains(&app.name)) {
            let nodes: BTreeSet<&String> =
                app.volumes.iter().map(|name| &self.state.cluster.volumes[name].node).collect();
            assert_eq!(nodes.len(), 1, "the volumes of {} are apart", app.name);
        }
    }

    pub(crate) fn check_backups(&mut self) {
        for app in self.state.apps.clone() {
            let Some(name) = app.volumes.iter().find(|name| self.has_no_problem(name)) else { continue };

            // The result depends only on where which backups are recorded, on what exists, and on what is reachable.
            let cluster = &self.state.cluster;
            let mut inputs = DefaultHasher::new();
            for (target, backup) in app.volumes.iter().flat_map(|name| cluster.records[name].backups()) {
                (target.location.peer(), cluster.reaches(target), &backup.id).hash(&mut inputs);
            }
            self.census
                .backups
                .iter()
                .filter(|(_, saved)| app.volumes.contains(&saved.volume))
                .for_each(|(id, _)| id.hash(&mut inputs));

            if self.census.checked.contains(&inputs.finish()) || !self.passes_survey(name) {
                continue;
            }
            let Some(backups) = self.dry_restore(&app, name) else { continue };
            self.census.checked.insert(inputs.finish());
            *self.reached.entry("ok".into()).or_default() += 1;

            let content: Content = backups.iter().map(|saved| saved.rows.clone()).collect();
            assert!(self.truth.has_had(&app, &content), "{name} is ok, but restores to {backups:?}");

            let serials = |name: &String| -> BTreeSet<u64> {
                let cluster = &self.state.cluster;
                let available = cluster.records[name].backups().filter(|(target, backup)| {
                    cluster.reaches(target)
                        && self.directory(&target.repository()).join("snapshots").join(&backup.id).exists()
                });
                available.map(|(_, backup)| self.census.backups[&backup.id].serial).collect()
            };
            let complete = app.volumes.iter().map(serials).reduce(|all, next| &all & &next).unwrap();
            assert!(complete.last() <= Some(&backups[0].serial), "{name} restores to a stale backup: {backups:?}");
        }
    }

    /// `mesh volume list` shows "ok" if this and [`Self::passes_survey`] hold.
    fn has_no_problem(&self, name: &str) -> bool {
        let record = &self.state.cluster.records[name];
        record.operation.is_none() && record.has_all_first_backups() && self.state.cluster.problems(name).is_empty()
    }

    fn passes_survey(&self, name: &str) -> bool {
        let cluster = &self.state.cluster;
        let mut reachable = cluster.nodes.iter().filter(|node| node.down_for.is_none());
        reachable
            .all(|node| cluster.missing_backups(name, &node.name, &self.disk(&node.name).survey().unwrap()).is_empty())
    }

    /// Plans a restore on a copy of the records, and returns the backups that it selects.
    fn dry_restore(&self, app: &App, name: &str) -> Option<Vec<Saved>> {
        let mut cluster = self.state.cluster.clone();
        if app.volumes.iter().any(|name| cluster.records[name].operation.is_some()) {
            return None;
        }
        // Without a pod so far, nothing says that the volumes belong together.
        if cluster.group(name).len() < app.volumes.len() {
            return None;
        }
        cluster.records.values_mut().for_each(|record| record.cleanups.clear());

        // One location is enough for a volume to be ok, and it need not be the one with the newest backup.
        let restore = Action::Restore(RestoreOptions { force: true, allow_older: true, ..RestoreOptions::default() });
        let started = cluster.request(name, &restore, &Anywhere(&cluster)).expect("an ok volume cannot be restored");
        cluster.records.extend(started.records);

        for name in app.volumes.iter().cycle().take(SELECTION_PASSES) {
            let changes = match cluster.next(name, Lane::Main, &Anywhere(&cluster)) {
                Step::Save(changes) => changes,
                Step::Run(assignment) if assignment.task == Task::List => {
                    cluster.apply(&assignment, &self.machine(&assignment, 0, usize::MAX).run(None))
                }
                Step::Run(assignment) if matches!(assignment.task, Task::Restore(..)) => break,
                _ => continue,
            };
            cluster.records.extend(changes.records);
        }

        Some(app.volumes.iter().map(|name| self.selected(&cluster, name)).collect())
    }

    fn selected(&self, cluster: &Cluster, name: &str) -> Saved {
        let record = &cluster.records[name];
        let origin = record.operation.as_ref().and_then(|operation| operation.origin.clone());
        let origin =
            origin.unwrap_or_else(|| panic!("{name} is not restored, although it is ok: {:?}", record.outcome));

        let dir = self.directory(&Repository { location: origin.location, path: origin.repository });
        serde_json::from_slice(&fs::read(dir.join("snapshots").join(origin.id)).unwrap()).unwrap()
    }
}
