//! Compares the data on a node's disk with the records. The survey is a **stable wire format**.

use serde::{Deserialize, Serialize};
pub use volume_types::survey::{Item, Kind};

use crate::changes::Changes;
use crate::cluster::Cluster;
use crate::operation::start;
use crate::ownership::stem;
use crate::record::{Location, NewerCopy, Record, Repository, Target};
use crate::rejection::Rejection;

/// The volume data and the backups on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Survey {
    /// Everything that was found.
    pub items: Vec<Item>,
}

/// Why an item is on its node, with the name of the record that says so.
pub(crate) enum Explanation<'a> {
    Current(&'a str),
    InTransit(&'a str),
    Replica(&'a str),
    Backups(&'a str, &'a Target),
}

impl Cluster {
    /// Returns why an item is on a node's disk, or `None` if no record accounts for it.
    pub(crate) fn explain(&self, node: &str, item: &Item) -> Option<Explanation<'_>> {
        match item.kind {
            Kind::SetAside => None,
            Kind::Repository => {
                let repository = self.repository(node, item)?;
                self.records
                    .iter()
                    .find_map(|(name, record)| Some(Explanation::Backups(name, record.target(&repository)?)))
            }
            Kind::Detached if item.is_replica => {
                let mut records = self.records.iter();
                let (name, _) =
                    records.find(|(_, record)| record.handle == item.name && record.has_replica_on(node))?;
                Some(Explanation::Replica(name))
            }
            Kind::Live | Kind::Detached => {
                let mut records = self.records.iter().filter(|(_, record)| record.handle == item.name);
                records.find_map(|(name, record)| {
                    if involves(record, node) {
                        return Some(Explanation::InTransit(name));
                    }

                    let is_current = item.kind == Kind::Live && self.volumes.get(name)?.node == node;
                    is_current.then_some(Explanation::Current(name))
                })
            }
        }
    }

    /// Returns whether an item holds data that no record accounts for.
    #[must_use]
    pub fn is_unexplained(&self, node: &str, item: &Item) -> bool {
        !item.is_empty && self.explain(node, item).is_none()
    }

    /// Returns `None` unless the item is a repository of this cluster.
    fn repository(&self, node: &str, item: &Item) -> Option<Repository> {
        if item.kind != Kind::Repository {
            return None;
        }

        let (cluster, path) = item.name.split_once('/')?;
        (cluster == self.id).then(|| Repository { location: Location::Peer(node.to_owned()), path: path.to_owned() })
    }

    /// Returns the IDs of the backups that a survey found for a target on its node.
    fn surveyed<'a>(&self, survey: &'a Survey, target: &Target) -> &'a [String] {
        let name = format!("{}/{}", self.id, target.path);
        survey
            .items
            .iter()
            .find(|item| item.kind == Kind::Repository && item.name == name)
            .map_or(&[], |item| &item.backups)
    }

    /// Returns the IDs of the recorded backups that a node lacks, of a volume and of those that belong with it.
    #[must_use]
    pub fn missing_backups(&self, name: &str, node: &str, survey: &Survey) -> Vec<&String> {
        if !self.records.contains_key(name) {
            return Vec::new();
        }

        let targets = self.group(name).into_iter().flat_map(|name| &self.records[&name].targets);
        let missing = targets.filter(|target| target.location.peer() == Some(node)).flat_map(|target| {
            let on_disk = self.surveyed(survey, target);
            target.backups.iter().map(|backup| &backup.id).filter(move |id| !on_disk.contains(id))
        });

        missing.collect()
    }

    /// Requests a listing of each repository that differs from its record, or that has turned up on another node, and
    /// notes the volumes that have a newer copy there.
    ///
    /// The survey decides nothing by itself, because it may have overlapped with a backup, and is not authenticated by
    /// the repository's key.
    #[must_use]
    pub fn observe(&self, node: &str, survey: &Survey) -> Changes {
        let mut changes = Changes::default();

        for (name, record) in &self.records {
            for target in &record.targets {
                let here = Repository { location: Location::Peer(node.to_owned()), path: target.path.clone() };
                let on_disk = self.surveyed(survey, target);
                let common = target.backups.iter().filter(|backup| on_disk.contains(&backup.id)).count();

                let differs = common < target.backups.len() || (target.backups.is_empty() && !on_disk.is_empty());
                let is_outdated = target.is(&here) && differs && !target.needs_listing;
                let has_moved = !self.knows(&target.location) && common > 0;
                if is_outdated || has_moved {
                    changes.edit(self, name).ensure_target(&here, self.now).request_listing();
                }
            }

            // Another node's entry stays, unless this copy is newer still.
            let elsewhere = record.newer_copy.clone().filter(|copy| copy.node != node);
            let copies = elsewhere.into_iter().chain(self.find_newer_copy(record, node, survey));
            let newest = copies.max_by_key(|copy| copy.generation);
            if newest != record.newer_copy {
                changes.edit(self, name).newer_copy = newest;
            }
        }

        changes
    }

    fn find_newer_copy(&self, record: &Record, node: &str, survey: &Survey) -> Option<NewerCopy> {
        let known = record.generation?;
        let copies = survey.items.iter().filter(|item| item.name == record.handle);

        copies.filter(|item| self.is_unexplained(node, item)).find_map(|item| {
            let node = node.to_owned();

            // A restore has brought back the objects of a volume that was deleted, but not its directory.
            if item.is_deleted && record.is_unconfirmed && !record.is_deleted {
                return Some(NewerCopy { node, generation: known + 1, deleted_path: Some(item.path.clone()) });
            }

            let generation = item.generation.filter(|found| item.kind == Kind::Live && *found > known)?;
            Some(NewerCopy { node, generation, deleted_path: None })
        })
    }

    /// Returns a member's copy of a volume that is later than its record knows.
    pub(crate) fn newer_copy(&self, name: &str) -> Option<&NewerCopy> {
        let record = &self.records[name];
        let copy = record.newer_copy.as_ref()?;

        (Some(copy.generation) > record.generation && self.node(&copy.node).is_some()).then_some(copy)
    }

    /// Adopts an unexplained item. A directory becomes the content of the volume `into`, or of the volume that it is
    /// named after. A repository joins the backups of its volume, which counts as deleted if it is unknown.
    ///
    /// # Errors
    /// Returns why that is not possible now.
    pub fn adopt(&self, node: &str, item: &Item, into: Option<&str>, force: bool) -> Result<Changes, Rejection> {
        if item.kind != Kind::Repository {
            let namesake = self.volumes.keys().find(|name| self.records[*name].handle == item.name);
            let name = into.or(namesake.map(String::as_str)).ok_or(Rejection::NoClaim)?;
            return start::adopt(self, name, node, &item.path, force);
        }
        if into.is_some() {
            return Err(Rejection::NotADirectory);
        }

        let repository = self.repository(node, item).ok_or(Rejection::OtherCluster)?;
        let mut changes = Changes::default();

        let record = match self.records.iter().find(|(_, record)| stem(&record.repository) == stem(&repository.path)) {
            Some((name, _)) => changes.edit(self, name),
            None => {
                let words: Vec<&str> = stem(&repository.path).split(['/', '_']).collect();
                let ["volumes", namespace, claim, uid] = words[..] else { return Err(Rejection::OtherCluster) };

                let name = format!("adopted-{uid}");
                let record = changes.edit(self, &name);
                record.namespace = namespace.to_owned();
                record.claim = claim.to_owned();
                record.handle = name;
                record.repository.clone_from(&repository.path);
                record
            }
        };

        record.ensure_target(&repository, self.now).request_listing();
        Ok(changes)
    }
}

/// Returns whether an operation, or the cleanup after one, concerns a node.
fn involves(record: &Record, node: &str) -> bool {
    let is_endpoint = record.operation.as_ref().is_some_and(|operation| operation.from == node || operation.to == node);
    is_endpoint || record.cleanups.iter().any(|cleanup| cleanup.node == node && !cleanup.is_replica)
}
