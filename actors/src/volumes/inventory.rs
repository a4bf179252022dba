//! Gathers the planner's facts from one view of the store.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::Kind;
use api::kinds::node::NODE;
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{CLAIM_INDEX, POD, claim_name, is_terminal};
use api::kinds::read::{items, text};
use api::kinds::secret::SECRET;
use api::kinds::storage_class::{LOCAL, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_NODE, LOCAL_SOURCE, STORAGE_CLASS};
use api::meta;
use api::quantity::Quantity;
use api_json::Value;
use apiserver::object;
use net_cluster::NodeId;
use store::View;
use supervisor::Error;
use volume_plan::policy::Policy;
use volume_plan::settings::{self, Settings};
use volume_plan::{Facts, Node, Phase, Record, Volume};

use super::records::{self, CLUSTER, Stored};
use crate::context::{Context, unix_now};

/// The label that a volume's node affinity matches.
pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";

/// A Node label. If any node has it as `true`, only those store backups. `false` excludes a node.
const BACKUP_TARGET: &str = "local.mesh.dev/backup-target";

/// Maximum bytes of a claim's name within a repository's name, which must fit a file name.
const CLAIM_BYTES_MAX: usize = 63;

/// The volumes, their records and the members at one revision.
pub(super) struct Inventory<'a> {
    pub(super) context: &'a Context,
    pub(super) view: View,
    pub(super) now: i64,
    pub(super) settings: Settings,
    pub(super) nodes: Vec<Node>,
    /// The local PersistentVolumes by name.
    pub(super) volumes: BTreeMap<String, Value>,
    /// A record for each of them, for each deleted one that has backups, and for the cluster's state.
    pub(super) records: BTreeMap<String, Stored>,
    /// The VolumeSnapshotContents of local volumes.
    pub(super) contents: Vec<Value>,
}

impl<'a> Inventory<'a> {
    pub(super) fn load(context: &'a Context, view: View) -> Result<Self, Error> {
        let prefix = object::prefix(&PERSISTENT_VOLUME, "");
        let volumes = list(&view, &prefix).filter(|volume| text(volume, "/spec/csi/driver") == LOCAL);
        let volumes: BTreeMap<String, Value> = volumes.map(|volume| (meta::name(&volume).to_owned(), volume)).collect();
        let mut records = records::all(&view).collect::<Result<BTreeMap<String, Stored>, Error>>()?;
        records.entry(CLUSTER.into()).or_default().record.repository = "cluster".into();
        volumes
            .iter()
            .for_each(|(name, volume)| identify(&mut records.entry(name.clone()).or_default().record, volume));
        let secret = view.get(&object::key(&SECRET, settings::NAMESPACE, settings::NAME));
        let settings = secret.map(|record| Settings::of_secret(&object::decode(record)).0).unwrap_or_default();
        let contents = super::snapshots::contents(&view);
        Ok(Self { context, now: unix_now(), settings, nodes: nodes(context, &view), volumes, records, contents, view })
    }

    pub(super) fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Value> {
        self.view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
    }

    pub(super) fn member(&self, name: &str) -> Option<NodeId> {
        self.context.peers.load().iter().find(|peer| peer.name == name).map(|peer| peer.id)
    }

    pub(super) fn class(&self, volume: &Value) -> Option<Value> {
        self.get(&STORAGE_CLASS, "", text(volume, "/spec/storageClassName"))
    }

    /// Returns the claim that a volume is bound to.
    pub(super) fn claim(&self, volume: &Value) -> Option<Value> {
        let claim = self.get(
            &PERSISTENT_VOLUME_CLAIM,
            text(volume, "/spec/claimRef/namespace"),
            text(volume, "/spec/claimRef/name"),
        );
        claim.filter(|claim| meta::uid(claim) == text(volume, "/spec/claimRef/uid"))
    }

    /// Returns the name of a claim's volume, if it is a local one and is bound to that claim.
    pub(super) fn volume_of(&self, namespace: &str, claim: &str) -> Option<&str> {
        let claim = self.get(&PERSISTENT_VOLUME_CLAIM, namespace, claim)?;
        let (name, volume) = self.volumes.get_key_value(text(&claim, "/spec/volumeName"))?;
        (text(volume, "/spec/claimRef/uid") == meta::uid(&claim)).then_some(name)
    }

    /// Returns the pods that use a volume or are waiting to.
    pub(super) fn pods(&self, name: &str) -> Vec<Value> {
        let Some(claim) = self.volumes.get(name).and_then(|volume| self.claim(volume)) else { return Vec::new() };
        let (prefix, index) = (object::prefix(&POD, ""), format!("{}/{}", meta::namespace(&claim), meta::name(&claim)));
        let pods = self.view.by_index_under(CLAIM_INDEX, &index, &prefix, None).map(|record| object::decode(record));
        pods.filter(|pod| !is_terminal(pod)).collect()
    }

    /// Returns a volume and all those that must be on the same node, because pods use them together.
    pub(super) fn group(&self, name: &str) -> BTreeSet<String> {
        let (mut group, mut waiting) = (BTreeSet::from([name.to_owned()]), vec![name.to_owned()]);
        while let Some(name) = waiting.pop() {
            for pod in self.pods(&name) {
                let volumes = items(&pod, "/spec/volumes").iter().filter(|volume| volume.get("ephemeral").is_none());
                let names =
                    volumes.filter_map(|volume| self.volume_of(meta::namespace(&pod), &claim_name(&pod, volume)?));
                waiting.extend(names.filter(|name| group.insert((*name).to_owned())).map(str::to_owned));
            }
        }
        group
    }

    pub(super) fn facts<'f>(&'f self, name: &'f str) -> Facts<'f> {
        let (record, object) = (&self.records[name].record, self.volumes.get(name));
        let (class, claim) =
            (object.and_then(|volume| self.class(volume)), object.and_then(|volume| self.claim(volume)));
        let mut facts = Facts {
            now: self.now,
            revision: self.view.revision().0,
            settings: &self.settings,
            nodes: &self.nodes,
            policy: Policy::read(class.as_ref(), claim.as_ref()),
            volume: object.map(|object| self.volume(name, object)),
            pins: self.pins(name),
            is_being_read: self
                .operations()
                .any(|one| one.origin.as_ref().is_some_and(|origin| origin.repository == record.repository)),
            is_measurement_due: false,
            changed_at: i64::MIN,
            total_loss_at: records::total_loss_at(&self.view),
            choose_node: Box::new(move || self.choose_node(name, None)),
        };
        // A generic ephemeral volume is scratch space. A released volume keeps the backups that its claim requested.
        if claim.as_ref().is_some_and(is_ephemeral) {
            facts.policy = Policy::default();
        } else if claim.is_none() && object.is_some() && record.targets.iter().any(|target| !target.is_retired) {
            let active = || record.targets.iter().filter(|target| !target.is_retired).map(|target| &target.location);
            facts.policy.peers = active().filter(|location| matches!(location, volume_plan::Location::Peer(_))).count();
            facts.policy.s3 = active().count() > facts.policy.peers;
        }
        if name == CLUSTER {
            let volumes =
                self.records.iter().filter(|(name, stored)| *name != CLUSTER && stored.record.last_backup().is_some());
            facts.changed_at = volumes
                .map(|(_, stored)| stored.record.changed_at())
                .filter(|at| *at <= self.now)
                .max()
                .unwrap_or(i64::MIN);
            facts.volume = Some(Volume { node: self.context.name.clone(), is_initialized: true, ..Volume::default() });
            (facts.policy, facts.total_loss_at) = (self.settings.cluster.clone(), 0);
        }
        facts
    }

    fn operations(&self) -> impl Iterator<Item = &volume_plan::Operation> {
        self.records.values().filter_map(|stored| stored.record.operation.as_ref())
    }

    fn volume(&self, name: &str, object: &Value) -> Volume {
        let (node, capacity) = (node_of(object).to_owned(), bytes(object.pointer("/spec/capacity/storage")));
        let mut volume = Volume {
            lost_for: self.lost_for(&node),
            node,
            capacity,
            is_initialized: meta::annotation(object, LOCAL_INITIALIZED).is_some(),
            hold: meta::annotation(object, LOCAL_HOLD).map(str::to_owned),
            source: meta::annotation(object, LOCAL_SOURCE)
                .map(|snapshot| self.origin(text(object, "/spec/claimRef/namespace"), snapshot, capacity)),
            ..Volume::default()
        };
        if self.records[name].record.operation.is_some() {
            let is_copying = |other: &String| {
                self.records[other].record.operation.as_ref().is_some_and(|one| one.phase == Phase::Copying)
            };
            volume.waits_for_others = self.group(name).iter().any(|other| other != name && is_copying(other));
            volume.pod_nodes = self
                .pods(name)
                .iter()
                .map(|pod| text(pod, "/spec/nodeName").to_owned())
                .filter(|node| !node.is_empty())
                .collect();
        }
        volume
    }

    fn lost_for(&self, node: &str) -> Option<i64> {
        // Former members may be about to rejoin a restored cluster, so their time counts from this node's start.
        let Some(id) = self.member(node) else { return Some(self.now - self.context.started_at.as_second()) };
        // If the data plane responds, only the control process is down, and the pods are still writing.
        let has_pods = self.context.paths.borrow().as_ref().is_some_and(|paths| paths.get(&id) == Some(&true));
        self.nodes.iter().find(|one| one.name == node)?.down_for.filter(|_| !has_pods)
    }
}

pub(super) fn list<'a>(view: &'a View, prefix: &'a str) -> impl Iterator<Item = Value> + 'a {
    view.range(prefix, None).map(|record| object::decode(record))
}

pub(super) fn bytes(quantity: Option<&Value>) -> u64 {
    quantity.and_then(|quantity| u64::try_from(Quantity::from_json(quantity).ok()?.value()).ok()).unwrap_or(0)
}

/// Returns whether a claim belongs to one pod, and is deleted with it.
pub(super) fn is_ephemeral(claim: &Value) -> bool {
    meta::controller_of(claim).is_some_and(|owner| owner["kind"] == "Pod")
}

/// Returns the node that has a volume's current copy.
pub(super) fn node_of(volume: &Value) -> &str {
    let terms = items(volume, "/spec/nodeAffinity/required/nodeSelectorTerms").iter();
    let mut names = terms.flat_map(|term| items(term, "/matchExpressions")).filter(|one| one["key"] == HOSTNAME);
    meta::annotation(volume, LOCAL_NODE).or_else(|| names.next()?["values"][0].as_str()).unwrap_or_default()
}

/// Copies the names from a volume. The repository keeps its first name.
fn identify(record: &mut Record, volume: &Value) {
    record.handle = text(volume, "/spec/csi/volumeHandle").to_owned();
    if !text(volume, "/spec/claimRef/uid").is_empty() {
        record.namespace = text(volume, "/spec/claimRef/namespace").to_owned();
        record.claim = text(volume, "/spec/claimRef/name").to_owned();
    }
    if record.targets.is_empty() {
        record.repository =
            format!("volumes/{}_{:.CLAIM_BYTES_MAX$}_{}", record.namespace, record.claim, meta::uid(volume));
    }
}

fn nodes(context: &Context, view: &View) -> Vec<Node> {
    let label = |name: &str| {
        // Most clusters do not use the label, and a record lists its labels without being decoded.
        let record = view.get(&object::key(&NODE, "", name))?;
        record.labels.iter().find(|(key, _)| &**key == BACKUP_TARGET).map(|(_, value)| &**value == "true")
    };
    let members = context.members(view);
    let is_exclusive = members.iter().any(|member| label(&member.name) == Some(true));
    let node = |member: &std::sync::Arc<membership::Member>| Node {
        name: member.name.clone(),
        site: member.site().to_owned(),
        down_for: context
            .liveness
            .unreachable_for(member.id)
            .filter(|_| member.id != context.id())
            .map(|time| time.as_secs() as i64),
        stores_backups: !member.leaving && label(&member.name).unwrap_or(!is_exclusive),
    };
    members.iter().map(node).collect()
}
