//! One run of the scheduling loop: lists all objects, then follows changes until a watch fails.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::is_terminal;
use api::meta;
use api_json::Value;
use apiserver::object;
use scheduler::{Budget, Choice, ClusterSnapshot, Node, Placement, Pod, Preemption, Unschedulable, place, preempt};
use store::Record;
use supervisor::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::client::{NAME, SchedulerClient};
use super::follow::{Change, ChangeStream, KINDS, list};
use super::pending::{Attempt, QueuedPod, SchedulingQueue};
use super::reserved::Reservations;
use crate::context::scheduler_metrics::SchedulerMetrics;

/// Concurrent bindings. They share commits but leave capacity for other writers.
const MAX_BINDS: usize = 64;

/// Concurrent status writes. Beyond this limit they are skipped until the pod's next attempt.
const MAX_STATUS_WRITES: usize = 256;

/// Pods scheduled between yields to the runtime.
const SCHEDULE_BATCH: usize = 32;

/// Records loaded between yields during the initial list.
const LIST_BATCH: usize = 256;

/// Filters that may pass after a pod is bound or its labels change.
const BY_PODS: &[&str] = &["InterPodAffinity", "PodTopologySpread"];

/// Additional filters that may pass after a pod is removed.
const BY_RESOURCES: &[&str] = &["NodePorts", "NodeResourcesFit", "VolumeRestrictions", "NodeVolumeLimits"];

/// Filters that may pass after a change to a PersistentVolumeClaim, volume, StorageClass or CSI driver.
const BY_STORAGE: &[&str] = &["VolumeBinding", "VolumeZone", "NodeVolumeLimits"];

/// Filters that may pass after a change to a ResourceClaim, DeviceClass or ResourceSlice.
const BY_DEVICES: &[&str] = &["DynamicResources"];

/// The state of the scheduling loop.
pub(super) struct Round {
    pub(super) client: SchedulerClient,
    pub(super) snapshot: ClusterSnapshot,
    pending: SchedulingQueue,
    pub(super) reserved: Reservations,
    pub(super) binds: JoinSet<WriteResult>,
    status_writes: JoinSet<()>,
    pub(super) hints: RequeueHints,
    started: Instant,
}

/// Which unschedulable pods the changes of one iteration may help.
#[derive(Clone, Copy, Default)]
pub(super) struct RequeueHints {
    /// Pods rejected because of other pods' placement.
    pods: bool,
    /// Pods rejected because of resources that other pods use.
    resources: bool,
    /// Pods rejected because of their volumes.
    pub(super) storage: bool,
    /// Pods rejected because of devices.
    pub(super) devices: bool,
    all: bool,
}

impl RequeueHints {
    /// Returns the filters whose rejections may no longer apply. `None` means no filter, and an empty list means all.
    fn filters(self) -> Option<Vec<&'static str>> {
        let mut filters = Vec::new();
        if self.pods {
            filters.extend(BY_PODS);
        }
        if self.resources {
            filters.extend(BY_RESOURCES);
        }
        if self.storage {
            filters.extend(BY_STORAGE);
        }
        if self.devices {
            filters.extend(BY_DEVICES);
        }
        if self.all { Some(Vec::new()) } else { Some(filters).filter(|filters| !filters.is_empty()) }
    }
}

/// The result of a background write.
pub(super) enum WriteResult {
    BindResult(BindResult),
    /// The volume decisions for these claims were written.
    Chosen(Vec<String>, Result<(), Error>),
    /// A pod's ResourceClaims were reserved. An error lists the claims whose assumed allocation was not written.
    Granted(String, Result<(), (Vec<String>, Error)>),
    /// A victim was preempted for this pod.
    Evicted(String, Result<(), Error>),
}

/// The result of a binding.
pub(super) struct BindResult {
    key: String,
    object: Arc<Value>,
    node: String,
    attempt: Option<Attempt>,
    result: Result<(), Error>,
}

impl Drop for Round {
    fn drop(&mut self) {
        self.metrics().set_pending([0; 3]);
    }
}

impl Round {
    /// Schedules pods until an error occurs.
    pub(super) async fn run(client: SchedulerClient) -> Result<Infallible, Error> {
        client.ready().await?;
        let view = client.context.view().await?;
        let mut updates = ChangeStream::after(&view, &client.context)?;
        let mut round = Self {
            client,
            snapshot: ClusterSnapshot::default(),
            pending: SchedulingQueue::default(),
            reserved: Reservations::default(),
            binds: JoinSet::new(),
            status_writes: JoinSet::new(),
            hints: RequeueHints::default(),
            started: Instant::now(),
        };
        for kind in KINDS {
            for (at, change) in list(&view, kind).enumerate() {
                round.on_change(change);
                if at % LIST_BATCH == LIST_BATCH - 1 {
                    tokio::task::yield_now().await;
                }
            }
        }
        drop(view);
        loop {
            round.step(&mut updates).await?;
        }
    }

    /// Waits for one event, then schedules the pods that are ready.
    async fn step(&mut self, updates: &mut ChangeStream) -> Result<(), Error> {
        let due = [self.pending.next_due(), self.reserved.next_due()].into_iter().flatten().min();
        let due = due.map(|due| self.started + due);
        let may_place = self.pending.is_ready() && self.binds.len() < MAX_BINDS;
        tokio::select! {
            biased;
            changes = updates.next() => changes?.into_iter().for_each(|change| self.on_change(change)),
            Some(ended) = self.binds.join_next() => self.on_write_result(ended?),
            Some(_) = self.status_writes.join_next() => {}
            () = tokio::task::yield_now(), if may_place => {}
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
        }
        self.expire();
        self.wake();
        self.schedule_batch();
        self.metrics().set_pending(self.pending.lengths());
        Ok(())
    }

    fn metrics(&self) -> &SchedulerMetrics {
        &self.client.context.counts.scheduler
    }

    fn observe_attempt(&self, attempt: Option<Attempt>, result: &'static str) {
        if let Some(attempt) = attempt {
            self.metrics().observe_attempt(NAME, result, self.now().saturating_sub(attempt.began));
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn on_change(&mut self, change: Change) {
        let object = change.record.as_deref().map(object::decode);
        match change.kind.kind {
            "Pod" => self.on_pod_change(&change.key, change.previous.as_deref(), object),
            "Namespace" => self.on_namespace_change(&change.key, object.as_ref()),
            "Node" => self.on_node_change(&change.key, object.as_ref()),
            "PersistentVolumeClaim" => self.on_claim_change(&change.key, object),
            "PersistentVolume" => self.on_volume_change(&change.key, object),
            "PodDisruptionBudget" => self.on_budget_change(change.key, object.as_ref()),
            kind @ ("CSINode" | "CSIDriver" | "CSIStorageCapacity") => {
                self.on_driver_change(kind, &change.key, object.as_ref())
            }
            kind @ ("ResourceSlice" | "DeviceClass" | "ResourceClaim") => {
                self.on_device_change(kind, &change.key, object)
            }
            _ => self.on_class_change(&change.key, object.as_ref()),
        }
    }

    fn on_namespace_change(&mut self, name: &str, object: Option<&Value>) {
        let Some(object) = object else { return self.snapshot.remove_namespace(name) };
        let labels = meta::labels(object).map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        self.snapshot.set_namespace(name, labels);
        // Pod affinity can select namespaces by their labels.
        self.hints.pods = true;
    }

    fn on_budget_change(&mut self, key: String, object: Option<&Value>) {
        match object {
            Some(object) => _ = self.snapshot.budgets.insert(key, Budget::read(object)),
            None => _ = self.snapshot.budgets.remove(&key),
        }
    }

    fn on_node_change(&mut self, name: &str, object: Option<&Value>) {
        let Some(object) = object else {
            // It may have been the last node of a topology domain.
            self.hints.pods = true;
            return self.snapshot.remove_node(name);
        };
        match Node::read(object) {
            Ok(node) => {
                if self.snapshot.set_node(node) {
                    self.hints.all = true;
                }
            }
            Err(error) => warn!(%error, node = name, "failed to parse a Node; scheduling no pods on it"),
        }
    }

    fn on_pod_change(&mut self, key: &str, previous: Option<&Record>, object: Option<Value>) {
        let Some(object) = object else { return self.forget_pod(key) };
        let spec = api_views::Pod::of(&object).spec();
        let is_bound = !spec.node_name().is_empty();
        if is_terminal(&object) || (!is_bound && spec.scheduler_name() != NAME) {
            return self.forget_pod(key);
        }
        if is_bound && previous.and_then(object::cached).is_some_and(|old| Pod::is_unchanged(&old, &object)) {
            return;
        }
        let Ok(pod) = Pod::read(&object).inspect_err(|error| warn!(%error, pod = key)) else {
            return self.forget_pod(key);
        };
        if is_bound {
            self.release(key);
            self.pending.remove(key);
            self.snapshot.withdraw(key);
            self.snapshot.set_pod(pod);
            self.hints.pods = true;
            return;
        }
        if !pod.deleting && !pod.gated {
            let pod = Arc::new(pod);
            // Apply the nomination only if it changed. A newer local decision will arrive in a later change.
            if self.pending.get(key).is_none_or(|known| known.pod.nominated != pod.nominated) {
                self.snapshot.nominate(&pod, &pod.nominated);
            }
            self.pending.set(key, QueuedPod { pod, object: object.into() });
        } else {
            self.forget_pod(key);
        }
    }

    /// Handles a pod that does not need a node, or no longer does.
    fn forget_pod(&mut self, key: &str) {
        self.pending.remove(key);
        self.release(key);
        self.snapshot.withdraw(key);
        if self.snapshot.holds(key) {
            self.snapshot.remove_pod(key);
            self.on_resources_freed();
        }
    }

    /// Records that a pod's resources were freed.
    fn on_resources_freed(&mut self) {
        (self.hints.pods, self.hints.resources) = (true, true);
    }

    fn wake(&mut self) {
        if let Some(filters) = std::mem::take(&mut self.hints).filters() {
            self.pending.wake(self.now(), &filters);
        }
    }

    fn schedule_batch(&mut self) {
        for _ in 0..SCHEDULE_BATCH {
            if self.binds.len() >= MAX_BINDS {
                return;
            }
            let Some((key, waiting)) = self.pending.take(self.now()) else { return };
            let began = Instant::now();
            let placed = place(&waiting.pod, &self.snapshot);
            self.metrics().algorithm_duration.observe(began.elapsed().as_secs_f64());
            match placed {
                Ok(placement) => self.bind(key, waiting, placement),
                Err(why) => self.park(&key, &waiting, *why),
            }
        }
    }

    fn bind(&mut self, key: String, waiting: QueuedPod, placement: Placement) {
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
        // The pod can leave the queue before the binding returns.
        let (client, attempt) = (self.client.clone(), self.pending.attempt(&key));
        self.binds.spawn(async move {
            let result = client.bind(&object, &node).await;
            WriteResult::BindResult(BindResult { key, object, node, attempt, result })
        });
    }

    /// Starts writing the volume decisions for a pod's claims. The pod is bound once the claims are.
    fn choose(&mut self, node: String, choices: &[Choice]) {
        let todo = self.assume_volumes(choices, &node);
        let claims = choices.iter().map(|choice| choice.claim().to_owned()).collect();
        let client = self.client.clone();
        self.binds.spawn(async move {
            for (claim, volume) in &todo {
                if let Err(error) = client.bind_claim(claim, volume.as_ref(), &node).await {
                    return WriteResult::Chosen(claims, Err(error));
                }
            }
            WriteResult::Chosen(claims, Ok(()))
        });
    }

    fn on_write_result(&mut self, ended: WriteResult) {
        match ended {
            WriteResult::BindResult(bound) => self.bound(bound),
            WriteResult::Chosen(claims, result) => self.chosen(&claims, &result),
            WriteResult::Granted(pod, result) => self.granted(&pod, result),
            WriteResult::Evicted(pod, Err(error)) => {
                debug!(%error, pod, "failed to preempt a pod");
                self.snapshot.withdraw(&pod);
            }
            WriteResult::Evicted(_, Ok(())) => {}
        }
    }

    /// Unreserves the node of a pod that waited for volumes or devices, and requeues the pod.
    pub(super) fn unreserve(&mut self, key: &str, plugin: &str, why: &str) {
        let Some(reservation) = self.release(key) else { return };
        self.observe_attempt(self.pending.attempt(key), "error");
        self.snapshot.forget(key);
        self.pending.failed(key, self.now());
        self.on_resources_freed();
        self.free(&reservation.waiting.pod.uid, &reservation.devices);
        let binding = if reservation.choices.is_empty() { "" } else { "binding volumes: " };
        let message = format!("running PreBind plugin {plugin:?}: {binding}{why}");
        let (client, object) = (self.client.clone(), reservation.waiting.object);
        self.spawn_status_write(async move { client.report_failed(&object, "SchedulerError", &message).await });
    }

    fn bound(&mut self, bound: BindResult) {
        let BindResult { key, object, node, attempt, result } = bound;
        self.observe_attempt(attempt, if result.is_ok() { "scheduled" } else { "error" });
        match result {
            Ok(()) => {
                if let Some(attempt) = attempt {
                    self.metrics().observe_pod(attempt.number, self.now().saturating_sub(attempt.first_began));
                }
                self.client.report_bound(&object, &node);
            }
            Err(error) => {
                debug!(%error, pod = key, node, "failed to bind a pod");
                self.snapshot.forget(&key);
                self.pending.failed(&key, self.now());
                self.on_resources_freed();
            }
        }
    }

    fn park(&mut self, key: &str, waiting: &QueuedPod, mut why: Unschedulable) {
        let preemption = preempt(&waiting.pod, &mut self.snapshot, &mut why);
        let nominated = preemption.map(|preemption| self.start_preemption(&waiting.pod, preemption));
        let message = why.to_string();
        debug!(pod = key, message, "pod is unschedulable");
        self.free(&waiting.pod.uid, why.to_free.as_slice());
        self.observe_attempt(self.pending.attempt(key), "unschedulable");
        self.pending.park(key, self.now(), why.rejected_by);
        let (client, object) = (self.client.clone(), waiting.object.clone());
        self.spawn_status_write(async move {
            client.report_unschedulable(&object, "Unschedulable", &message, nominated.as_deref()).await
        });
    }

    /// Starts evicting the victims, and returns the nominated node.
    fn start_preemption(&mut self, pod: &Arc<Pod>, preemption: Preemption) -> String {
        let Preemption { node, victims, displaced: outdone, .. } = preemption;
        debug!(pod = pod.key(), node, victims = victims.len(), "preempting pods");
        self.metrics().preemption_victims.observe(victims.len() as f64);
        self.snapshot.nominate(pod, &node);
        for other in outdone {
            self.snapshot.withdraw(&other.key());
            let client = self.client.clone();
            self.spawn_status_write(async move { client.clear_nomination(&other).await });
        }
        for victim in victims {
            let (client, pod, node) = (self.client.clone(), pod.clone(), node.clone());
            self.binds.spawn(async move {
                let result = client.evict(&victim, &pod.uid, &node).await;
                WriteResult::Evicted(pod.key(), result)
            });
        }
        node
    }

    pub(super) fn spawn_status_write(&mut self, write: impl Future<Output = ()> + Send + 'static) {
        if self.status_writes.len() < MAX_STATUS_WRITES {
            self.status_writes.spawn(write);
        }
    }
}
