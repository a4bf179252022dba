//! One run of the scheduling loop: lists all objects, then follows changes until a watch fails.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::meta;
use apiserver::object;
use scheduler::{Budget, Choice, ClusterSnapshot, Node, Placement, Pod, Preemption, Unschedulable, place, preempt};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::client::{NAME, SchedulerClient};
use super::follow::{Change, KINDS, News, everything};
use super::pending::{Pending, Waiting};
use super::reserved::Reserved;
use supervisor::Error;

/// Concurrent bindings. They share commits but leave capacity for other writers.
const BINDS_AT_ONCE: usize = 64;

/// Concurrent status writes. Beyond this limit they are skipped until the pod's next attempt.
const TOLD_AT_ONCE: usize = 256;

/// Pods scheduled between yields to the runtime.
const PLACED_AT_ONCE: usize = 32;

/// Records loaded between yields during the initial list.
const RECORDS_AT_ONCE: usize = 256;

/// Filters that may pass after a pod is bound or its labels change.
const BY_PODS: &[&str] = &["InterPodAffinity", "PodTopologySpread"];

/// Additional filters that may pass after a pod is removed.
const BY_ROOM: &[&str] = &["NodePorts", "NodeResourcesFit", "VolumeRestrictions", "NodeVolumeLimits"];

/// Filters that may pass after a change to a PersistentVolumeClaim, volume, StorageClass or CSI driver.
const BY_STORAGE: &[&str] = &["VolumeBinding", "VolumeZone", "NodeVolumeLimits"];

/// Filters that may pass after a change to a ResourceClaim, DeviceClass or ResourceSlice.
const BY_DEVICES: &[&str] = &["DynamicResources"];

/// The state of the scheduling loop.
pub(super) struct Round {
    pub(super) client: SchedulerClient,
    pub(super) snapshot: ClusterSnapshot,
    pending: Pending,
    pub(super) reserved: Reserved,
    pub(super) binds: JoinSet<Ended>,
    told: JoinSet<()>,
    pub(super) helped: Helped,
    started: Instant,
}

/// Which unschedulable pods the changes of one iteration may help.
#[derive(Clone, Copy, Default)]
pub(super) struct Helped {
    /// Pods rejected because of other pods' placement.
    pods: bool,
    /// Pods rejected because of resources that other pods use.
    room: bool,
    /// Pods rejected because of their volumes.
    pub(super) storage: bool,
    /// Pods rejected because of devices.
    pub(super) devices: bool,
    everybody: bool,
}

impl Helped {
    /// Returns the filters whose rejections may no longer apply. `None` means no filter, and an empty list means all.
    fn filters(self) -> Option<Vec<&'static str>> {
        let mut filters = Vec::new();
        if self.pods {
            filters.extend(BY_PODS);
        }
        if self.room {
            filters.extend(BY_ROOM);
        }
        if self.storage {
            filters.extend(BY_STORAGE);
        }
        if self.devices {
            filters.extend(BY_DEVICES);
        }
        if self.everybody { Some(Vec::new()) } else { Some(filters).filter(|filters| !filters.is_empty()) }
    }
}

/// The result of a background write.
pub(super) enum Ended {
    Bound(Bound),
    /// The volume decisions for these claims were written.
    Chosen(Vec<String>, Result<(), Error>),
    /// A pod's ResourceClaims were reserved. An error lists the claims whose assumed allocation was not written.
    Granted(String, Result<(), (Vec<String>, Error)>),
    /// A victim was preempted for this pod.
    Evicted(String, Result<(), Error>),
}

/// The result of a binding.
pub(super) struct Bound {
    key: String,
    object: Arc<Value>,
    node: String,
    result: Result<(), Error>,
}

impl Round {
    /// Schedules pods until an error occurs.
    pub(super) async fn run(client: SchedulerClient) -> Result<Infallible, Error> {
        client.ready().await?;
        let view = client.context.view().await?;
        let mut news = News::after(&view, &client.context)?;
        let mut round = Self {
            client,
            snapshot: ClusterSnapshot::default(),
            pending: Pending::default(),
            reserved: Reserved::default(),
            binds: JoinSet::new(),
            told: JoinSet::new(),
            helped: Helped::default(),
            started: Instant::now(),
        };
        for kind in KINDS {
            for (at, change) in everything(&view, kind).enumerate() {
                round.hear(change);
                if at % RECORDS_AT_ONCE == RECORDS_AT_ONCE - 1 {
                    tokio::task::yield_now().await;
                }
            }
        }
        drop(view);
        loop {
            round.turn(&mut news).await?;
        }
    }

    /// Waits for one event, then schedules the pods that are ready.
    async fn turn(&mut self, news: &mut News) -> Result<(), Error> {
        let due = [self.pending.next_due(), self.reserved.next_due()].into_iter().flatten().min();
        let due = due.map(|due| self.started + due);
        let may_place = self.pending.is_ready() && self.binds.len() < BINDS_AT_ONCE;
        tokio::select! {
            biased;
            changes = news.next() => changes?.into_iter().for_each(|change| self.hear(change)),
            Some(ended) = self.binds.join_next() => self.ended(ended?),
            Some(_) = self.told.join_next() => {}
            () = tokio::task::yield_now(), if may_place => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        self.expire();
        self.wake();
        self.place_some();
        Ok(())
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn hear(&mut self, change: Change) {
        let object = change.record.as_deref().map(object::decode);
        match change.kind.kind {
            "Pod" => self.hear_pod(&change.key, object),
            "Namespace" => self.hear_namespace(&change.key, object.as_ref()),
            "Node" => self.hear_node(&change.key, object.as_ref()),
            "PersistentVolumeClaim" => self.hear_claim(&change.key, object),
            "PersistentVolume" => self.hear_volume(&change.key, object),
            "PodDisruptionBudget" => self.hear_budget(change.key, object.as_ref()),
            kind @ ("CSINode" | "CSIDriver" | "CSIStorageCapacity") => {
                self.hear_driver(kind, &change.key, object.as_ref())
            }
            kind @ ("ResourceSlice" | "DeviceClass" | "ResourceClaim") => self.hear_device(kind, &change.key, object),
            _ => self.hear_class(&change.key, object.as_ref()),
        }
    }

    fn hear_namespace(&mut self, name: &str, object: Option<&Value>) {
        let Some(object) = object else { return self.snapshot.remove_namespace(name) };
        let labels = meta::labels(object).map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        self.snapshot.set_namespace(name, labels);
    }

    fn hear_budget(&mut self, key: String, object: Option<&Value>) {
        match object {
            Some(object) => _ = self.snapshot.budgets.insert(key, Budget::read(object)),
            None => _ = self.snapshot.budgets.remove(&key),
        }
    }

    fn hear_node(&mut self, name: &str, object: Option<&Value>) {
        let Some(object) = object else { return self.snapshot.remove_node(name) };
        match Node::read(object) {
            Ok(node) => {
                if self.snapshot.set_node(node) {
                    self.helped.everybody = true;
                }
            }
            Err(error) => warn!(%error, node = name, "failed to parse a Node; scheduling no pods on it"),
        }
    }

    fn hear_pod(&mut self, key: &str, object: Option<Value>) {
        let pod = object.as_ref().map(Pod::read).transpose().inspect_err(|error| warn!(%error, pod = key));
        let (Ok(Some(pod)), Some(object)) = (pod, object) else { return self.gone(key) };
        if pod.finished {
            return self.gone(key);
        }
        if !pod.node.is_empty() {
            self.release(key);
            self.pending.remove(key);
            self.snapshot.withdraw(key);
            self.snapshot.set_pod(pod);
            self.helped.pods = true;
            return;
        }
        let mine = pod.scheduler == NAME && !pod.deleting && !pod.gated;
        if mine {
            let pod = Arc::new(pod);
            // Apply the nomination only if it changed. A newer local decision will arrive in a later change.
            if self.pending.get(key).is_none_or(|known| known.pod.nominated != pod.nominated) {
                self.snapshot.nominate(&pod, &pod.nominated);
            }
            self.pending.set(key, Waiting { pod, object: object.into() });
        } else {
            self.gone(key);
        }
    }

    /// Handles a pod that does not need a node, or no longer does.
    fn gone(&mut self, key: &str) {
        self.pending.remove(key);
        self.release(key);
        self.snapshot.withdraw(key);
        if self.snapshot.holds(key) {
            self.snapshot.remove_pod(key);
            self.made_room();
        }
    }

    /// Records that a pod's resources were freed.
    fn made_room(&mut self) {
        (self.helped.pods, self.helped.room) = (true, true);
    }

    fn wake(&mut self) {
        if let Some(filters) = std::mem::take(&mut self.helped).filters() {
            self.pending.wake(self.now(), &filters);
        }
    }

    fn place_some(&mut self) {
        for _ in 0..PLACED_AT_ONCE {
            if self.binds.len() >= BINDS_AT_ONCE {
                return;
            }
            let Some((key, waiting)) = self.pending.take(self.now()) else { return };
            match place(&waiting.pod, &self.snapshot) {
                Ok(placement) => self.bind(key, waiting, placement),
                Err(why) => self.park(&key, &waiting, *why),
            }
        }
    }

    fn bind(&mut self, key: String, waiting: Waiting, placement: Placement) {
        let Placement { node, score, feasible, choices, grants } = placement;
        debug!(pod = key, node, score, feasible, "selected a node for a pod");
        self.snapshot.withdraw(&key);
        self.snapshot.assume(waiting.pod.clone(), &node);
        if choices.is_empty() && grants.is_empty() {
            return self.bind_to(key, waiting.object, node);
        }
        let (object, devices) = (waiting.object.clone(), grants.iter().map(|grant| grant.claim.clone()).collect());
        self.reserved.add(&key, waiting, node.clone(), (choices.clone(), devices), self.now());
        self.grant(&key, &object, grants);
        if !choices.is_empty() {
            self.choose(node, &choices);
        }
    }

    pub(super) fn bind_to(&mut self, key: String, object: Arc<Value>, node: String) {
        let client = self.client.clone();
        self.binds.spawn(async move {
            let result = client.bind(&object, &node).await;
            Ended::Bound(Bound { key, object, node, result })
        });
    }

    /// Starts writing the volume decisions for a pod's claims. The pod is bound once the claims are.
    fn choose(&mut self, node: String, choices: &[Choice]) {
        let todo = self.promise(choices, &node);
        let claims = choices.iter().map(|choice| choice.claim().to_owned()).collect();
        let client = self.client.clone();
        self.binds.spawn(async move {
            for (claim, volume) in &todo {
                if let Err(error) = client.choose(claim, volume.as_ref(), &node).await {
                    return Ended::Chosen(claims, Err(error));
                }
            }
            Ended::Chosen(claims, Ok(()))
        });
    }

    fn ended(&mut self, ended: Ended) {
        match ended {
            Ended::Bound(bound) => self.bound(bound),
            Ended::Chosen(claims, result) => self.chosen(&claims, &result),
            Ended::Granted(pod, result) => self.granted(&pod, result),
            Ended::Evicted(pod, Err(error)) => {
                debug!(%error, pod, "failed to preempt a pod");
                self.snapshot.withdraw(&pod);
            }
            Ended::Evicted(_, Ok(())) => {}
        }
    }

    /// Unreserves the node of a pod that waited for volumes or devices, and requeues the pod.
    pub(super) fn give_up(&mut self, key: &str, plugin: &str, why: &str) {
        let Some(gone) = self.release(key) else { return };
        self.snapshot.forget(key);
        self.pending.failed(key, self.now());
        self.made_room();
        self.free(&gone.waiting.pod.uid, &gone.devices);
        let binding = if gone.choices.is_empty() { "" } else { "binding volumes: " };
        let message = format!("running PreBind plugin {plugin:?}: {binding}{why}");
        let (client, object) = (self.client.clone(), gone.waiting.object);
        self.tell(async move { client.tell_failed(&object, "SchedulerError", &message).await });
    }

    fn bound(&mut self, bound: Bound) {
        let Bound { key, object, node, result } = bound;
        match result {
            Ok(()) => self.client.tell_bound(&object, &node),
            Err(error) => {
                debug!(%error, pod = key, node, "failed to bind a pod");
                self.snapshot.forget(&key);
                self.pending.failed(&key, self.now());
                self.made_room();
            }
        }
    }

    fn park(&mut self, key: &str, waiting: &Waiting, mut why: Unschedulable) {
        let preemption = preempt(&waiting.pod, &mut self.snapshot, &mut why);
        let nominated = preemption.map(|preemption| self.make_room_for(&waiting.pod, preemption));
        let message = why.to_string();
        debug!(pod = key, message, "pod is unschedulable");
        self.free(&waiting.pod.uid, why.to_free.as_slice());
        self.pending.park(key, self.now(), why.refused_by);
        let (client, object) = (self.client.clone(), waiting.object.clone());
        self.tell(async move { client.tell_waiting(&object, "Unschedulable", &message, nominated.as_deref()).await });
    }

    /// Starts evicting the victims, and returns the nominated node.
    fn make_room_for(&mut self, pod: &Arc<Pod>, preemption: Preemption) -> String {
        let Preemption { node, victims, outdone, .. } = preemption;
        debug!(pod = pod.key(), node, victims = victims.len(), "preempting pods");
        self.snapshot.nominate(pod, &node);
        for other in outdone {
            self.snapshot.withdraw(&other.key());
            let client = self.client.clone();
            self.tell(async move { client.outdone(&other).await });
        }
        for victim in victims {
            let (client, pod, node) = (self.client.clone(), pod.clone(), node.clone());
            self.binds.spawn(async move {
                let result = client.evict(&victim, &pod.uid, &node).await;
                Ended::Evicted(pod.key(), result)
            });
        }
        node
    }

    pub(super) fn tell(&mut self, telling: impl Future<Output = ()> + Send + 'static) {
        if self.told.len() < TOLD_AT_ONCE {
            self.told.spawn(telling);
        }
    }
}
