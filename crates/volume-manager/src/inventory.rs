//! Gathers the planner's facts from one view of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::kinds::Kind;
use api::kinds::node::{BACKUP_TARGET, NODE};
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{CLAIM_INDEX, POD, claim_name, is_terminal};
use api::kinds::secret::SECRET;
use api::kinds::storage_class::{LOCAL, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_LIMITED, LOCAL_SOURCE, STORAGE_CLASS};
use api::quantity::Quantity;
use api::{condition, meta};
use api_json::{Map, Value};
use api_views::{PersistentVolume, PersistentVolumeClaim, StorageClass, Typed};
use apiserver::object;
use auth::backup_hook;
use cluster_backup::scheduled::STATE_REPOSITORY;
use controllers::persistent_volume::{EPHEMERAL, is_ephemeral};
use membership_core::Role;
use membership_core::fitness::Fault;
use net_cluster::NodeId;
use node_base::handles::local_volumes::DEFAULT_BACKUPS;
use node_base::handles::{LocalNode, Members, PodPaths, Store, unix_now};
use pki::recovery_key;
use store::View;
use supervisor::Error;
pub(crate) use volume_core::objects::{HOSTNAME, controller_of, node_of};
use volume_core::ownership::Series;
use volume_core::policy::{is_failover_class, parameters};
use volume_core::settings::{self, Settings};
use volume_core::{Cluster, Keys, Node, Owner, Pod, Record, STATE, Volume};

use super::leader::drain;
use super::placement::Scheduling;
use super::records::{self, Departures, Writer};
use super::snapshots::{self, Content};

/// Seconds after its last request for which a member counts as leaving.
pub(crate) const LEAVING_TIMEOUT: u64 = 120;

/// How long a member's disk may hang before others take over its backups. An unreachable member gets as long.
const HUNG_PEER_TIMEOUT: Duration = Duration::from_mins(30);

/// Part of the Ready condition's message during a graceful shutdown, as upstream.
const SHUTTING_DOWN: &str = "node is shutting down";

/// Maximum bytes of a claim's name within a repository's name, which must fit a file name.
const CLAIM_BYTES_MAX: usize = 63;

/// Reads the state of all volumes from a voter's store.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct InventoryReader {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub paths: PodPaths,
}

#[derive(Debug, thiserror::Error)]
#[error("node {0} is not a member")]
pub(super) struct NotAMember(String);

/// The volumes, their records and the members at one revision.
pub(crate) struct Inventory<'a> {
    pub(super) reader: &'a InventoryReader,
    pub(super) view: View,
    /// The planner's input.
    pub(super) cluster: Cluster,
    /// The records as they are stored, which may lag behind those in `cluster`.
    pub(super) stored: BTreeMap<String, Record>,
    /// The local PersistentVolumes by name.
    pub(super) volumes: BTreeMap<String, PersistentVolume>,
    /// The VolumeSnapshotContents of local volumes.
    pub(super) contents: Vec<Content>,
    pub(super) scheduling: Scheduling,
}

impl<'a> Inventory<'a> {
    pub(super) fn load(reader: &'a InventoryReader, view: View) -> Result<Self, Error> {
        let volumes: BTreeMap<String, PersistentVolume> = list(&view, &object::prefix(&PERSISTENT_VOLUME, ""))
            .map(PersistentVolume::from)
            .filter(|volume| volume.spec().csi().driver() == LOCAL)
            .map(|volume| (volume.metadata().name().to_owned(), volume))
            .collect();

        let stored = records::all(&view)?;
        let mut records = stored.clone();
        records
            .entry(STATE.into())
            .or_insert_with(|| Record { repository: STATE_REPOSITORY.into(), ..Record::default() });
        for (name, volume) in &volumes {
            identify(records.entry(name.clone()).or_default(), volume);
        }

        let now = unix_now();
        let secret = view.get(&object::key(&SECRET, settings::NAMESPACE, settings::NAME));
        let cluster = Cluster {
            id: membership_core::member::cluster(&view).map(|cluster| cluster.id).unwrap_or_default(),
            now,
            uptime: records::read(&view, records::UPTIME)?,
            revision: view.revision().0,
            has_secret: secret.is_some(),
            has_default_backups: records::read(&view, DEFAULT_BACKUPS)?,
            settings: secret.map(|secret| Settings::of_secret(&object::decode(secret)).0).unwrap_or_default(),
            ownership: records::read(&view, records::OWNERSHIP)?,
            keys: keys(&view),
            total_loss_at: records::read(&view, records::TOTAL_LOSS)?,
            nodes: nodes(&reader.members, &view, now)?,
            records,
            ..Cluster::default()
        };

        let contents = snapshots::contents(&view);
        let mut inventory =
            Self { reader, view, cluster, stored, volumes, contents, scheduling: Scheduling::default() };
        inventory.add_volumes();
        inventory.add_node_conditions();
        inventory.cluster.refresh();
        Ok(inventory)
    }

    fn add_volumes(&mut self) {
        let volumes = self.volumes.iter().map(|(name, object)| (name.clone(), self.volume(name, object)));
        let state = Volume { node: self.reader.node.name.clone(), is_initialized: true, ..Volume::default() };
        self.cluster.volumes = volumes.chain([(STATE.to_owned(), state)]).collect();

        self.cluster.pins = self.cluster.records.keys().map(|name| (name.clone(), self.pins(name))).collect();
    }

    /// Decodes only the Nodes that have volumes or replicas, which are few in a large cluster.
    fn add_node_conditions(&mut self) {
        let replicas = self.cluster.records.values().filter_map(|record| record.replica.as_ref());
        let mut names: BTreeSet<&str> = self.volumes.values().map(node_of).collect();
        names.extend(replicas.map(|replica| replica.node.as_str()));

        for node in self.cluster.nodes.iter_mut().filter(|node| names.contains(node.name.as_str())) {
            let Some(record) = self.view.get(&object::key(&NODE, "", &node.name)) else { continue };
            let object = api_views::Node::from(object::decode(record));
            let message = condition::of(object.as_value(), "Ready").and_then(|ready| ready["message"].as_str());

            node.is_cordoned = object.spec().unschedulable();
            node.is_shutting_down = message.is_some_and(|message| message.contains(SHUTTING_DOWN));
            node.is_not_ready = !condition::holds(object.as_value(), "Ready");
            node.is_ejected = object.spec().taints().iter().any(|taint| taint.key() == controllers::UNFIT);
        }
    }

    pub(super) fn writer(&self) -> Writer<'_> {
        Writer { store: &self.reader.store, view: &self.view, term: None }
    }

    pub(super) fn get<T>(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Typed<T>> {
        self.view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record).into())
    }

    pub(super) fn node(&self, name: &str) -> Option<api_views::Node> {
        self.get(&NODE, "", name)
    }

    pub(super) fn class(&self, volume: &PersistentVolume) -> Option<StorageClass> {
        self.get(&STORAGE_CLASS, "", volume.spec().storage_class_name())
    }

    /// Returns the claim that a volume is bound to.
    pub(super) fn claim(&self, volume: &PersistentVolume) -> Option<PersistentVolumeClaim> {
        let reference = volume.spec().claim_ref();
        let claim: PersistentVolumeClaim =
            self.get(&PERSISTENT_VOLUME_CLAIM, reference.namespace(), reference.name())?;
        (claim.metadata().uid() == reference.uid()).then_some(claim)
    }

    /// Returns the name of a claim's volume, if it is a local one and is bound to that claim.
    pub(super) fn volume_of(&self, namespace: &str, claim: &str) -> Option<&str> {
        let claim: PersistentVolumeClaim = self.get(&PERSISTENT_VOLUME_CLAIM, namespace, claim)?;
        let (name, volume) = self.volumes.get_key_value(claim.spec().volume_name())?;
        (volume.spec().claim_ref().uid() == claim.metadata().uid()).then_some(name)
    }

    /// Returns the pods that use a volume or are waiting to.
    pub(super) fn pods(&self, name: &str) -> Vec<api_views::Pod> {
        let mut pods = self.all_pods(name);
        pods.retain(|pod| !is_terminal(pod.as_value()) && !drain::is_only_kept(pod));
        pods
    }

    /// Like [`Self::pods`], including the pods that have stopped.
    pub(super) fn all_pods(&self, name: &str) -> Vec<api_views::Pod> {
        let Some(claim) = self.volumes.get(name).and_then(|volume| self.claim(volume)) else { return Vec::new() };
        let prefix = object::prefix(&POD, "");
        let index = format!("{}/{}", claim.metadata().namespace(), claim.metadata().name());

        let pods = self.view.by_index_under(CLAIM_INDEX, &index, &prefix, None).map(|record| object::decode(record));
        pods.map(api_views::Pod::from).collect()
    }

    fn volume(&self, name: &str, object: &PersistentVolume) -> Volume {
        let node = node_of(object);
        let class = self.class(object);
        let claim = self.claim(object);
        let capacity = storage_bytes(object.spec().capacity());
        let is_released = matches!(object.status().phase(), "Released" | "Failed");
        let is_deleted_with_claim = object.spec().persistent_volume_reclaim_policy() == "Delete";

        let annotation = |key| meta::annotation(object.as_value(), key);
        let namespace = object.spec().claim_ref().namespace();
        let source = annotation(LOCAL_SOURCE).map(|snapshot| self.origin(namespace, snapshot, capacity));

        Volume {
            node: node.to_owned(),
            lost_for: self.lost_for(node),
            capacity,
            is_limited: annotation(LOCAL_LIMITED) == Some("true"),
            is_initialized: annotation(LOCAL_INITIALIZED).is_some(),
            is_ephemeral: claim.as_ref().map_or(is_deleted_with_claim && annotation(EPHEMERAL).is_some(), is_ephemeral),
            is_discarded: is_released && is_deleted_with_claim,
            is_measurement_due: false,
            is_refresh_due: false,
            is_stranded: false,
            hold: annotation(LOCAL_HOLD).map(str::to_owned),
            source: source.map(|origin| origin.map_err(|error| error.to_string())),
            class: class.as_ref().map(|class| parameters(class.as_value())),
            has_failover_class: class.as_ref().is_some_and(|class| is_failover_class(class.as_value())),
            owner: claim.as_ref().and_then(custom_owner),
            claim: claim.as_ref().map(|claim| parameters(claim.as_value())),
            pods: self.pods(name).iter().map(|pod| self.pod(pod)).collect(),
        }
    }

    pub(super) fn pod(&self, pod: &api_views::Pod) -> Pod {
        let persistent = pod.spec().volumes().iter().filter(|volume| volume.ephemeral().is_null());
        let claims = persistent.filter_map(|volume| claim_name(pod.as_value(), volume.as_value()));
        let volumes = claims.filter_map(|claim| self.volume_of(pod.metadata().namespace(), &claim));

        Pod {
            name: pod.metadata().name().to_owned(),
            node: pod.spec().node_name_opt().filter(|node| !node.is_empty()).map(str::to_owned),
            volumes: volumes.map(str::to_owned).collect(),
            has_controller: controller_of(pod.metadata()).is_some(),
            is_passing: is_passing(pod),
            is_ready: condition::holds(pod.as_value(), "Ready"),
            is_terminating: !pod.metadata().deletion_timestamp().is_empty(),
            has_hook: backup_hook::text(pod.as_value(), backup_hook::PRE).is_some(),
        }
    }

    /// Returns for how many seconds a node and its pods have been unreachable, or `None` if either is reachable.
    fn lost_for(&self, node: &str) -> Option<i64> {
        // Former members may be about to rejoin a restored cluster, so their time counts from this node's start. That
        // is monotonic time, because a wrong clock must not trigger a restore.
        let Ok(id) = member_id(&self.reader.members, node) else {
            return Some(self.reader.node.started_at.elapsed().as_secs().cast_signed());
        };

        // If the data plane responds, only the control process is down, and the pods are still writing.
        let has_data_plane = self.reader.paths.borrow().as_ref().is_some_and(|paths| paths.get(&id) == Some(&true));
        if has_data_plane {
            return None;
        }
        self.cluster.node(node)?.down_for
    }
}

pub(crate) fn member_id(members: &Members, name: &str) -> Result<NodeId, NotAMember> {
    let id = members.peers.load().iter().find(|peer| peer.name == name).map(|peer| peer.id);
    id.ok_or_else(|| NotAMember(name.to_owned()))
}

/// Returns the custom resource that controls a claim. Its group has a dot, unlike those of the built-in workloads.
fn custom_owner(claim: &PersistentVolumeClaim) -> Option<Owner> {
    let owner = controller_of(claim.metadata()).filter(|owner| owner.api_version().contains('.'))?;
    Some(Owner { uid: owner.uid().to_owned(), name: format!("{}/{}", owner.kind(), owner.name()) })
}

/// Returns whether a pod is a Job's or has no controller, so that it is not the application of its volumes.
pub(crate) fn is_passing(pod: &api_views::Pod) -> bool {
    controller_of(pod.metadata()).is_none_or(|owner| owner.kind() == "Job")
}

pub(crate) fn list<'a>(view: &'a View, prefix: &'a str) -> impl Iterator<Item = Value> + 'a {
    view.range(prefix, None).map(|record| object::decode(record))
}

/// Returns the `storage` of a capacity or a request, or zero if it has none.
pub(crate) fn storage_bytes(resources: &Map) -> u64 {
    let quantity = resources.get("storage").and_then(|quantity| Quantity::from_json(quantity).ok());
    quantity.and_then(|quantity| u64::try_from(quantity.value()).ok()).unwrap_or(0)
}

/// Copies the names from a volume. The repository keeps its first name.
fn identify(record: &mut Record, volume: &PersistentVolume) {
    record.handle = volume.spec().csi().volume_handle().to_owned();

    let claim = volume.spec().claim_ref();
    if !claim.uid().is_empty() {
        record.namespace = claim.namespace().to_owned();
        record.claim = claim.name().to_owned();
    }

    if record.targets.is_empty() {
        let stem =
            format!("volumes/{}_{:.CLAIM_BYTES_MAX$}_{}", record.namespace, record.claim, volume.metadata().uid());
        record.repository = Series::of(&record.repository).path(&stem);
    }
}

fn keys(view: &View) -> Keys {
    let generation = recovery_key::generation(view);
    let lost = (0..generation).filter(|earlier| recovery_key::is_lost(view, *earlier)).collect();

    Keys { generation, is_redundant: recovery_key::survives_machine_loss(view), lost }
}

fn nodes(members: &Members, view: &View, now: i64) -> Result<Vec<Node>, Error> {
    let departures: Departures = records::read(view, records::LEAVING)?;
    let current = members.in_view(view);
    // Once any node opts in, the nodes without the label store no backups.
    let is_exclusive = current.iter().any(|member| backup_target_label(view, &member.name) == Some(true));

    let mut nodes = Vec::new();
    for member in current {
        let down_for = if member.id == members.local_id { None } else { members.liveness.unreachable_for(member.id) };
        let hung_since = members.liveness.fitness.cluster.borrow().failing_since(member.id, Fault::Disk);
        let has_disk = hung_since.is_none_or(|since| since.elapsed() < HUNG_PEER_TIMEOUT);

        nodes.push(Node {
            name: member.name.clone(),
            id: member.id.0,
            site: member.site().to_owned(),
            is_voter: member.role == Role::Voter,
            down_for: down_for.map(|time| time.as_secs().cast_signed()),
            is_late: down_for.is_some() && !members.liveness.has_reached(member.id),
            stores_backups: !member.leaving
                && has_disk
                && backup_target_label(view, &member.name).unwrap_or(!is_exclusive),
            is_leaving: departures.get(&member.id.0).is_some_and(|at| at.abs_diff(now) < LEAVING_TIMEOUT),
            ..Node::default()
        });
    }
    Ok(nodes)
}

/// Returns whether a Node's label allows it to store backups, or `None` if it has no such label.
fn backup_target_label(view: &View, node: &str) -> Option<bool> {
    // Most clusters do not use the label, and a record lists its labels without being decoded.
    let record = view.get(&object::key(&NODE, "", node))?;
    record.labels.iter().find(|(key, _)| &**key == BACKUP_TARGET).map(|(_, value)| &**value == "true")
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn only_a_controlling_custom_resource_is_an_owner() {
        for (api_version, is_controller, expected) in [
            ("example.com/v1", true, Some("Kind/db")),
            ("example.com/v1", false, None),
            ("apps/v1", true, None),
            ("v1", true, None),
        ] {
            let owner = json!({ "apiVersion": api_version, "kind": "Kind", "name": "db", "controller": is_controller });
            let claim = PersistentVolumeClaim::from(json!({ "metadata": { "ownerReferences": [owner] } }));

            assert_eq!(custom_owner(&claim).map(|owner| owner.name).as_deref(), expected, "{api_version}");
        }
    }
}
