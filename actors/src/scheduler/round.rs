//! One run of the scheduling loop: lists all objects, then follows changes until a watch fails.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::pod::is_terminal;
use api::meta;
use api_json::Value;
use apiserver::object;
use node_base::handles::Store;
use node_base::handles::counters::Counts;
use node_base::handles::scheduler_metrics::SchedulerMetrics;
use scheduler::{Budget, ClusterSnapshot, Node, Placement, Pod, place};
use store::Record;
use supervisor::Error;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, warn};

use super::client::{NAME, SchedulerClient};
use super::devices::GrantFailure;
use super::follow::{Change, ChangeStream, KINDS, list};
use super::hints::Hint;
use super::pending::{Attempt, QueuedPod, SchedulingQueue};
use super::reserved::Reservations;

/// Concurrent bindings. They share commits but leave capacity for other writers.
const MAX_BINDS: usize = 64;

/// Concurrent status writes. Beyond this limit they are skipped until the pod's next attempt.
const MAX_STATUS_WRITES: usize = 256;

/// Pods scheduled between yields to the runtime.
const SCHEDULE_BATCH: usize = 32;

/// Records loaded between yields during the initial list.
const LIST_BATCH: usize = 256;

/// The state of the scheduling loop.
pub(super) struct Round {
    pub(super) client: SchedulerClient,
    counts: Arc<Counts>,
    pub(super) snapshot: ClusterSnapshot,
    pub(super) pending: SchedulingQueue,
    pub(super) reserved: Reservations,
    pub(super) binds: JoinSet<WriteResult>,
    status_writes: JoinSet<()>,
    /// The changes for which no pods have been requeued yet.
    pub(super) hints: BTreeSet<Hint>,
    started: Instant,
}

/// The result of a background write.
pub(super) enum WriteResult {
    Bound(BindResult),
    /// The volume decisions for these claims were written.
    Chosen(Vec<String>, Result<(), Error>),
    /// A pod's ResourceClaims were reserved.
    Granted(String, Result<(), GrantFailure>),
    /// The victims of this preemptor were evicted.
    Evicted(Arc<Pod>, Result<(), Error>),
    /// A pod's `nominatedNodeName` was written.
    Nominated(String, Result<(), Error>),
}

/// The result of a binding.
pub(super) struct BindResult {
    key: String,
    object: api_views::Pod,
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
    pub(super) async fn run(store: &Store, client: SchedulerClient, counts: Arc<Counts>) -> Result<Infallible, Error> {
        client.ready().await?;
        let view = store.view().await?;

        // The watches start at the view's revision, so no change falls between the list and them.
        let mut updates = ChangeStream::after(&view, store)?;

        let mut round = Self {
            client,
            counts,
            snapshot: ClusterSnapshot::default(),
            pending: SchedulingQueue::default(),
            reserved: Reservations::default(),
            binds: JoinSet::new(),
            status_writes: JoinSet::new(),
            hints: BTreeSet::new(),
            started: Instant::now(),
        };

        for kind in KINDS {
            for (index, change) in list(&view, kind).into_iter().enumerate() {
                round.on_change(change);
                if index % LIST_BATCH == LIST_BATCH - 1 {
                    tokio::task::yield_now().await;
                }
            }
        }

        // A view keeps its version of the state in memory, and this function runs for the whole term.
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

        // Changes come first, so that pods are placed on the newest snapshot.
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

    pub(super) fn metrics(&self) -> &SchedulerMetrics {
        &self.counts.scheduler
    }

    pub(super) fn observe_attempt(&self, attempt: Option<Attempt>, result: &'static str) {
        if let Some(attempt) = attempt {
            self.metrics().observe_attempt(NAME, result, self.now().saturating_sub(attempt.began));
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    fn on_change(&mut self, change: Change) {
        let object = change.record.as_deref().map(object::decode);
        match change.kind.kind() {
            "Pod" => self.on_pod_change(&change.key, change.previous.as_deref(), object),
            "Namespace" => self.on_namespace_change(&change.key, object.as_ref()),
            "Node" => self.on_node_change(&change.key, object.as_ref()),
            "PersistentVolumeClaim" => self.on_claim_change(&change.key, object),
            "PersistentVolume" => self.on_volume_change(&change.key, object),
            "PodDisruptionBudget" => self.on_budget_change(change.key, object.as_ref()),
            kind @ ("CSINode" | "CSIDriver" | "CSIStorageCapacity") => {
                self.on_driver_change(kind, &change.key, object.as_ref())
            }
            kind @ ("ResourceSlice" | "DeviceClass" | "DeviceTaintRule" | "ResourceClaim") => {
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
        self.hints.insert(Hint::PodPlacement);
    }

    fn on_budget_change(&mut self, key: String, object: Option<&Value>) {
        match object {
            Some(object) => _ = self.snapshot.budgets.insert(key, Budget::read(object)),
            None => _ = self.snapshot.budgets.remove(&key),
        }
    }

    fn on_node_change(&mut self, name: &str, object: Option<&Value>) {
        let Some(object) = object else {
            // It may have been the last node of a topology domain, or a pod's nominated node.
            self.hints.insert(Hint::Node);
            return self.snapshot.remove_node(name);
        };

        match Node::read(object) {
            Ok(node) => {
                if self.snapshot.set_node(node) {
                    self.hints.insert(Hint::Node);
                }
            }
            Err(error) => warn!(%error, node = name, "failed to parse a Node; scheduling no pods on it"),
        }
    }

    /// Counts a bound pod on its node, queues a pending one, and forgets one that needs no node from this scheduler.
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
            self.on_bound_pod(key, pod);
        } else if pod.deleting || pod.gated {
            self.forget_pod(key);
        } else {
            self.on_pending_pod(key, Arc::new(pod), object);
        }
    }

    fn on_bound_pod(&mut self, key: &str, pod: Pod) {
        self.release(key);
        self.pending.remove(key);
        self.end_nomination(key, &pod.node);

        let hint = if self.snapshot.is_freed_by(&pod) { Hint::ResourcesFreed } else { Hint::PodPlacement };
        self.hints.insert(hint);
        self.snapshot.set_pod(pod);
    }

    fn on_pending_pod(&mut self, key: &str, pod: Arc<Pod>, object: Value) {
        // Other pods are filtered against a nominee's labels and requests.
        let differs = |queued: &QueuedPod| queued.pod.labels != pod.labels || queued.pod.requests != pod.requests;
        if self.snapshot.nominated(key).is_some() && self.pending.get(key).is_some_and(differs) {
            self.hints.insert(Hint::ResourcesFreed);
        }

        self.pending.set(key, QueuedPod { pod: pod.clone(), object: object.into() });
        self.observe_nomination(&pod);
    }

    /// Handles a pod that does not need a node, or no longer does.
    fn forget_pod(&mut self, key: &str) {
        self.pending.remove(key);
        self.release(key);
        self.end_nomination(key, "");
        if self.snapshot.holds(key) {
            self.snapshot.remove_pod(key);
            self.hints.insert(Hint::ResourcesFreed);
        }
    }

    fn wake(&mut self) {
        let hints = std::mem::take(&mut self.hints);
        if !hints.is_empty() {
            self.pending.wake(self.now(), &hints);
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
                Err(why) => self.on_unschedulable(&key, &waiting, *why),
            }

            // The attempt may have ended a nomination.
            self.wake();
        }
    }

    /// Counts a placed pod on its node. Starts its binding, or first reserves the node and writes its volume and device
    /// decisions.
    fn bind(&mut self, key: String, waiting: QueuedPod, placement: Placement) {
        let Placement { node, score, feasible, choices, grants } = placement;
        debug!(pod = key, node, score, feasible, "selected a node for a pod");

        self.end_nomination(&key, &node);

        // The binding takes a Raft commit. Count the pod now, so that the next pods do not take the same resources.
        self.snapshot.assume(waiting.pod.clone(), &node);
        if choices.is_empty() && grants.is_empty() {
            return self.bind_to(key, waiting.object, node);
        }

        let object = waiting.object.clone();
        let devices = grants.iter().map(|grant| grant.claim.clone()).collect();
        self.reserved.add(&key, waiting, node.clone(), choices.clone(), devices, self.now());

        self.grant(&key, object, grants);
        if !choices.is_empty() {
            self.bind_volumes(node, &choices);
        }
    }

    pub(super) fn bind_to(&mut self, key: String, object: api_views::Pod, node: String) {
        // The pod can leave the queue before the binding returns.
        let attempt = self.pending.attempt(&key);

        let client = self.client.clone();
        self.binds.spawn(async move {
            let result = client.bind(&object, &node).await;
            WriteResult::Bound(BindResult { key, object, node, attempt, result })
        });
    }

    fn on_write_result(&mut self, ended: WriteResult) {
        match ended {
            WriteResult::Bound(result) => self.on_bind_result(result),
            WriteResult::Chosen(claims, result) => self.on_volumes_chosen(&claims, &result),
            WriteResult::Granted(pod, result) => self.on_granted(&pod, result),
            WriteResult::Evicted(preemptor, result) => self.on_evicted(&preemptor, result),
            WriteResult::Nominated(key, result) => self.on_nomination_written(&key, result),
        }
    }

    /// Unreserves the node of a pod that waited for volumes or devices, and requeues the pod.
    pub(super) fn unreserve(&mut self, key: &str, plugin: &str, why: &str) {
        let Some(reservation) = self.release(key) else { return };
        self.observe_attempt(self.pending.attempt(key), "error");
        self.snapshot.forget(key);
        self.pending.failed(key, self.now());
        self.hints.insert(Hint::ResourcesFreed);
        self.free(&reservation.waiting.pod.uid, &reservation.devices);

        let binding = if reservation.choices.is_empty() { "" } else { "binding volumes: " };
        let message = format!("running PreBind plugin {plugin:?}: {binding}{why}");
        let client = self.client.clone();
        let object = reservation.waiting.object;
        self.spawn_status_write(async move { client.report_failed(&object, "SchedulerError", &message).await });
    }

    fn on_bind_result(&mut self, bound: BindResult) {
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
                // The name may belong to a new pod by now.
                if !self.pending.contains(&key, object.metadata().uid()) {
                    return;
                }

                self.snapshot.forget(&key);
                self.pending.failed(&key, self.now());
                self.hints.insert(Hint::ResourcesFreed);
            }
        }
    }

    /// Starts a write whose result is not needed, or drops it if [`MAX_STATUS_WRITES`] are already running.
    pub(super) fn spawn_status_write(&mut self, write: impl Future<Output = ()> + Send + 'static) {
        if self.status_writes.len() < MAX_STATUS_WRITES {
            self.status_writes.spawn(write);
        }
    }
}
