//! Decides whether a node may leave. It may once its own disk shows that it holds no data.

pub use volume_types::survey::Evacuation;

use crate::backups::handover;
use crate::cluster::{Cluster, STATE};
use crate::record::Target;
use crate::survey::{Explanation, Item, Kind, Survey};

impl Cluster {
    /// Returns what is left on a node.
    #[must_use]
    pub fn evacuation(&self, node: &str, survey: &Survey) -> Evacuation {
        let mut evacuation = Evacuation { revision: self.revision, ..Evacuation::default() };
        self.add_volumes(node, survey, &mut evacuation);

        for item in survey.items.iter().filter(|item| !item.is_empty && !item.is_deleted) {
            match self.explain(node, item) {
                Some(Explanation::Backups(name, target)) => self.add_repository(name, target, &mut evacuation),
                Some(Explanation::Replica(name)) => self.add_replica(name, &mut evacuation),
                Some(Explanation::InTransit(name)) if self.records[name].operation.is_none() => {
                    evacuation.volumes.push(format!("{}: waiting for the cleanup after a move", self.describe(name)));
                }
                Some(Explanation::InTransit(name) | Explanation::Current(name)) => {
                    if self.is_disposable(name) {
                        evacuation.discarded.push(item.name.clone());
                    }
                }
                None => evacuation.errors.push(unexplained(node, item)),
            }
        }

        evacuation
    }

    /// Lists the volumes that keep `node` from leaving: those in an operation that concerns it, and those that must
    /// move.
    fn add_volumes(&self, node: &str, survey: &Survey, evacuation: &mut Evacuation) {
        // The record of the cluster's own state describes no volume.
        for (name, record) in self.records.iter().filter(|(name, _)| *name != STATE) {
            let subject = self.describe(name);
            let is_copy = |item: &Item| {
                matches!(item.kind, Kind::Live | Kind::Detached) && !item.is_replica && item.name == record.handle
            };
            let is_on_disk = survey.items.iter().any(is_copy);

            if let Some(operation) = &record.operation {
                if operation.from == node || operation.to == node || is_on_disk {
                    evacuation.volumes.push(format!("{subject}: {operation}"));
                }
                continue;
            }

            let Some(volume) = self.volumes.get(name).filter(|volume| volume.node == node) else { continue };

            // A volume that was used and whose directory is gone has nothing to move.
            let is_data_missing = volume.is_initialized && !is_on_disk;
            if !is_data_missing && !self.is_disposable(name) {
                evacuation.volumes.push(format!("{subject}: on this node"));
                evacuation.to_move.push(name.clone());
            }
        }
    }

    fn is_disposable(&self, name: &str) -> bool {
        self.volumes.get(name).is_some_and(|volume| volume.is_ephemeral || volume.is_discarded)
    }

    fn add_replica(&self, name: &str, evacuation: &mut Evacuation) {
        let subject = self.describe(name);
        match self.volumes.get(name).filter(|volume| !self.is_up(&volume.node)) {
            Some(volume) => evacuation.errors.push(format!(
                "{subject}: its node {} is down, so the replica on this node may be the only copy; start that node, or \
                 run `mesh volume failover`",
                volume.node
            )),
            None => evacuation.backups.push(format!("{subject}: dropping its replica")),
        }
    }

    fn add_repository(&self, name: &str, target: &Target, evacuation: &mut Evacuation) {
        let subject = self.describe(name);
        match self.handover_obstacle(name, target) {
            Some(why) => evacuation.errors.push(format!("{subject}: this node stores its backups, and {why}")),
            None => evacuation.backups.push(format!("{subject}: handing over its backups")),
        }
    }

    /// Returns why a repository cannot be handed over to another node, or `None` if waiting is enough.
    fn handover_obstacle(&self, name: &str, target: &Target) -> Option<String> {
        if !self.has_key(target) {
            return Some("their recovery key is lost; supply it with `mesh backup key --import FILE`".into());
        }
        if handover::heir(self, name, target).is_none() {
            return Some("no other node can; add a node, or label one local.mesh.dev/backup-target=true".into());
        }

        // Any failure so far is from before this handover.
        if !self.is_leaving(&target.location) {
            return None;
        }
        if target.is_retired && !target.needs_listing && target.backups.is_empty() {
            return Some("they cannot be read".into());
        }

        let unlisted = target.listing_failure.as_ref().map(|why| format!("they cannot be listed: {why}"));
        unlisted.or_else(|| target.upkeep_failure.clone())
    }
}

fn unexplained(node: &str, item: &Item) -> String {
    let path = &item.path;
    let what = match item.kind {
        // Adopting such a copy would replace the volume's current content.
        Kind::SetAside => return format!("{path} is a copy that was set aside; move it out of the data directory"),
        Kind::Repository => "backups",
        Kind::Detached if item.is_replica => "a replica",
        Kind::Live | Kind::Detached => "data",
    };

    format!(
        "{path} holds {what} that the cluster does not know; move it out of the data directory, or run \
         `mesh volume adopt {node}:{path}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, Record, Volume};

    /// The volume `v` is on node `a`, and has its replica on `b`.
    fn cluster() -> Cluster {
        let mut record = Record { handle: "v".into(), ..Record::default() };
        record.replica.get_or_insert_default().node = "b".into();

        Cluster {
            nodes: ["a", "b", "c"].map(|name| Node { name: name.into(), ..Node::default() }).into(),
            volumes: [("v".into(), Volume { node: "a".into(), is_initialized: true, ..Volume::default() })].into(),
            records: [("v".into(), record)].into(),
            ..Cluster::default()
        }
    }

    fn survey(fields: &str) -> Survey {
        let item = format!(r#"{{"path": "p", "name": "v", "isEmpty": false, "backups": [], {fields}}}"#);
        Survey { items: vec![serde_json::from_str(&item).unwrap()] }
    }

    #[test]
    fn deleted_volume_is_adoptable_but_does_not_block() {
        let survey = survey(r#""kind": "setAside", "isDeleted": true"#);

        assert!(cluster().is_unexplained("c", &survey.items[0]));
        assert!(cluster().evacuation("c", &survey).remaining().is_empty());
    }

    #[test]
    fn replica_blocks_until_it_is_dropped() {
        let survey = survey(r#""kind": "detached", "isReplica": true"#);
        let mut cluster = cluster();

        let waiting = cluster.evacuation("b", &survey);
        assert_eq!(waiting.remaining(), [&waiting.backups[0]]);
        assert!(cluster.evacuation("c", &survey).errors[0].contains("does not know"));
        assert!(cluster.evacuation("a", &survey).to_move.is_empty(), "a replica is not the volume");

        cluster.nodes[0].down_for = Some(1);
        assert!(cluster.evacuation("b", &survey).errors[0].contains("node a is down"));
    }
}
