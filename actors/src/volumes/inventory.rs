//! Gathers the planner's facts from one view of the store.

use std::collections::BTreeMap;

use api::kinds::Kind;
use api::kinds::node::{BACKUP_TARGET, NODE};
use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::{CLAIM_INDEX, POD, claim_name, is_terminal};
use api::kinds::read::{items, text};
use api::kinds::secret::SECRET;
use api::kinds::storage_class::{
    LOCAL, LOCAL_HOLD, LOCAL_INITIALIZED, LOCAL_LIMITED, LOCAL_NODE, LOCAL_SOURCE, STORAGE_CLASS,
};
use api::meta;
use api::quantity::Quantity;
use api_json::Value;
use apiserver::object;
use auth::backup_hook;
use net_cluster::NodeId;
use store::View;
use supervisor::Error;
use volume_plan::ownership::Series;
use volume_plan::policy::parameters;
use volume_plan::settings::{self, Settings};
use volume_plan::{Cluster, Keys, Node, Pod, Record, STATE, Volume};

use super::records::{self, Departures, Writer};
use super::recovery::STATE_REPOSITORY;
use crate::context::{Context, unix_now};
use crate::pki::recovery_key;

/// Seconds after its last request for which a member counts as leaving.
pub(super) const LEAVING_TIMEOUT: u64 = 120;

/// The label that a volume's node affinity matches.
pub(super) const HOSTNAME: &str = "kubernetes.io/hostname";

/// Maximum bytes of a claim's name within a repository's name, which must fit a file name.
const CLAIM_BYTES_MAX: usize = 63;

/// The volumes, their records and the members at one revision.
pub(super) struct Inventory<'a> {
    pub(super) context: &'a Context,
    pub(super) view: View,
    /// The planner's input.
    pub(super) cluster: Cluster,
    /// The records as they are stored, which may lag behind those in `cluster`.
    pub(super) stored: BTreeMap<String, Record>,
    /// The local PersistentVolumes by name.
    pub(super) volumes: BTreeMap<String, Value>,
    /// The VolumeSnapshotContents of local volumes.
    pub(super) contents: Vec<Value>,
}

impl<'a> Inventory<'a> {
    pub(super) fn load(context: &'a Context, view: View) -> Result<Self, Error> {
        let volumes: BTreeMap<String, Value> = list(&view, &object::prefix(&PERSISTENT_VOLUME, ""))
            .filter(|volume| text(volume, "/spec/csi/driver") == LOCAL)
            .map(|volume| (meta::name(&volume).to_owned(), volume))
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
            id: membership::member::cluster(&view).map(|cluster| cluster.id).unwrap_or_default(),
            now,
            uptime: records::read(&view, records::UPTIME)?,
            revision: view.revision().0,
            has_secret: secret.is_some(),
            settings: secret.map(|secret| Settings::of_secret(&object::decode(secret)).0).unwrap_or_default(),
            ownership: records::read(&view, records::OWNERSHIP)?,
            keys: keys(&view),
            total_loss_at: records::read(&view, records::TOTAL_LOSS)?,
            nodes: nodes(context, &view, now)?,
            records,
            ..Cluster::default()
        };

        let contents = super::snapshots::contents(&view);
        let mut inventory = Self { context, view, cluster, stored, volumes, contents };
        inventory.add_volumes();
        inventory.cluster.refresh();
        Ok(inventory)
    }

    fn add_volumes(&mut self) {
        let volumes = self.volumes.iter().map(|(name, object)| (name.clone(), self.volume(name, object)));
        let state = Volume { node: self.context.name.clone(), is_initialized: true, ..Volume::default() };
        self.cluster.volumes = volumes.chain([(STATE.to_owned(), state)]).collect();

        self.cluster.pins = self.cluster.records.keys().map(|name| (name.clone(), self.pins(name))).collect();
    }

    pub(super) fn writer(&self) -> Writer<'_> {
        Writer { context: self.context, view: &self.view, term: None }
    }

    pub(super) fn get(&self, kind: &Kind, namespace: &str, name: &str) -> Option<Value> {
        self.view.get(&object::key(kind, namespace, name)).map(|record| object::decode(record))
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
        let prefix = object::prefix(&POD, "");
        let index = format!("{}/{}", meta::namespace(&claim), meta::name(&claim));

        let pods = self.view.by_index_under(CLAIM_INDEX, &index, &prefix, None).map(|record| object::decode(record));
        pods.filter(|pod| !is_terminal(pod)).collect()
    }

    fn volume(&self, name: &str, object: &Value) -> Volume {
        let node = node_of(object);
        let claim = self.claim(object);
        let capacity = bytes(object.pointer("/spec/capacity/storage"));
        let namespace = text(object, "/spec/claimRef/namespace");
        let is_released = matches!(text(object, "/status/phase"), "Released" | "Failed");

        Volume {
            node: node.to_owned(),
            lost_for: self.lost_for(node),
            capacity,
            is_limited: meta::annotation(object, LOCAL_LIMITED) == Some("true"),
            is_initialized: meta::annotation(object, LOCAL_INITIALIZED).is_some(),
            is_ephemeral: claim.as_ref().and_then(meta::controller_of).is_some_and(|owner| owner["kind"] == "Pod"),
            is_discarded: is_released && text(object, "/spec/persistentVolumeReclaimPolicy") == "Delete",
            is_measurement_due: false,
            hold: meta::annotation(object, LOCAL_HOLD).map(str::to_owned),
            source: meta::annotation(object, LOCAL_SOURCE).map(|snapshot| self.origin(namespace, snapshot, capacity)),
            class: self.class(object).as_ref().map(parameters),
            claim: claim.as_ref().map(parameters),
            pods: self.pods(name).iter().map(|pod| self.pod(pod)).collect(),
        }
    }

    fn pod(&self, pod: &Value) -> Pod {
        let persistent = items(pod, "/spec/volumes").iter().filter(|volume| volume.get("ephemeral").is_none());
        let volumes = persistent.filter_map(|volume| self.volume_of(meta::namespace(pod), &claim_name(pod, volume)?));

        Pod {
            name: meta::name(pod).to_owned(),
            node: Some(text(pod, "/spec/nodeName")).filter(|node| !node.is_empty()).map(str::to_owned),
            volumes: volumes.map(str::to_owned).collect(),
            has_controller: meta::controller_of(pod).is_some(),
            has_hook: backup_hook::text(pod, backup_hook::PRE).is_some(),
        }
    }

    fn lost_for(&self, node: &str) -> Option<i64> {
        // Former members may be about to rejoin a restored cluster, so their time counts from this node's start.
        let Some(id) = member_id(self.context, node) else {
            return Some(self.context.volumes.running_for().as_secs().cast_signed());
        };

        // If the data plane responds, only the control process is down, and the pods are still writing.
        let has_pods = self.context.paths.borrow().as_ref().is_some_and(|paths| paths.get(&id) == Some(&true));
        self.cluster.node(node)?.down_for.filter(|_| !has_pods)
    }
}

pub(super) fn member_id(context: &Context, name: &str) -> Option<NodeId> {
    context.peers.load().iter().find(|peer| peer.name == name).map(|peer| peer.id)
}

pub(super) fn list<'a>(view: &'a View, prefix: &'a str) -> impl Iterator<Item = Value> + 'a {
    view.range(prefix, None).map(|record| object::decode(record))
}

pub(super) fn bytes(quantity: Option<&Value>) -> u64 {
    quantity.and_then(|quantity| u64::try_from(Quantity::from_json(quantity).ok()?.value()).ok()).unwrap_or(0)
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
        let stem = format!("volumes/{}_{:.CLAIM_BYTES_MAX$}_{}", record.namespace, record.claim, meta::uid(volume));
        record.repository = Series::of(&record.repository).path(&stem);
    }
}

fn keys(view: &View) -> Keys {
    let generation = recovery_key::generation(view);
    let lost = (0..generation).filter(|earlier| recovery_key::is_lost(view, *earlier)).collect();

    Keys { generation, is_redundant: recovery_key::survives_machine_loss(view), lost }
}

fn nodes(context: &Context, view: &View, now: i64) -> Result<Vec<Node>, Error> {
    let departures: Departures = records::read(view, records::LEAVING)?;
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
        is_leaving: departures.get(&member.id.0).is_some_and(|at| at.abs_diff(now) < LEAVING_TIMEOUT),
    };

    Ok(members.iter().map(node).collect())
}
