//! The actor that carries out each volume's next step on the leader.

mod dispatch;
mod objects;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::namespace::NAMESPACE;
use api::kinds::secret::SECRET;
use api::meta;
use api_client::events::Recorder;
use apiserver::object;
use auth::User;
use futures::future::BoxFuture;
use store::Scope;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::{Mutex, oneshot};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};
use volume_plan::{Facts, Phase, Record, Report, Step, Task, settings};

use self::objects::Objects;
use super::inventory::Inventory;
use super::records::{self, CLUSTER};
pub(crate) use super::snapshots::scope as snapshots_scope;
use crate::context::events::LeaderSink;
use crate::context::{Context, unix_now};
use crate::pki::recovery_key;

const COMPONENT: &str = "local-volume-controller";

/// The delay between passes while pods are being stopped, while there are volumes, and while there are none.
const STOPPING_PERIOD: Duration = Duration::from_millis(200);
const ACTIVE_PERIOD: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// The least time between measurements of a volume.
const MEASURE_PERIOD: Duration = Duration::from_secs(60);

/// Measuring a volume takes at most this fraction of the time.
const MEASURE_DIVISOR: u32 = 200;

/// Maximum concurrent copies of whole volumes per node.
const COPIES_MAX: usize = 2;

/// The first backup of the state waits this many seconds after a start, which is a busy time.
const START_DELAY: i64 = 300;

pub(crate) fn rules() -> Rules<()> {
    Rules { name: "local-volumes", deadline: Duration::from_secs(600), resync: None }
}

/// Returns the watch scope of the settings.
pub(crate) fn settings_scope() -> Scope {
    Scope { prefix: object::key(&SECRET, settings::NAMESPACE, settings::NAME), index: None }
}

fn user() -> User {
    User::new("system:mesh:local-volumes", &["system:masters"])
}

/// A task that a node is running.
struct Running {
    node: String,
    task: Task,
    started: (i64, Instant),
    result: oneshot::Receiver<Report>,
    /// The result, until it is stored.
    report: Option<Report>,
    _abort: AbortOnDropHandle<()>,
}

/// What a measurement depends on: the node, the size, whether there is a directory, and the last operation.
type MeasuredState = (String, u64, bool, Option<u64>);

/// The state of one leadership term.
struct Term {
    number: u64,
    running: BTreeMap<String, Running>,
    measured: BTreeMap<String, (MeasuredState, Instant)>,
    recorder: Recorder,
}

/// The actor.
pub(crate) struct Coordinator {
    context: Arc<Context>,
    term: Mutex<Option<Term>>,
}

impl Coordinator {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, term: Mutex::default() }
    }

    async fn sync(&self) -> Result<Next, Error> {
        let (context, mut term) = (&self.context, self.term.lock().await);
        term.take_if(|term| context.leading() != Some(term.number));
        let serving = context.api.borrow().clone();
        if serving.is_some() && recovery_key::exists(&context.view().await?) {
            // Every voter keeps the key. If it is unusable, backups fail with the reason.
            let _ = recovery_key::load(context, false)
                .await
                .inspect_err(|error| debug!(%error, "failed to load the recovery key"));
        }
        let Some(number) = context.leading() else { return Ok(Next::Done) };
        let Some(serving) = serving else { return Ok(Next::After(Duration::from_secs(1))) };
        let term = term.get_or_insert_with(|| {
            let recorder = Recorder::counted(
                LeaderSink { context: context.clone(), user: user(), manager: COMPONENT },
                &context.name,
            );
            Term { number, running: BTreeMap::new(), measured: BTreeMap::new(), recorder }
        });
        let client = serving.server.client().as_user(user(), COMPONENT).fenced(number).without_replies();
        let objects = Objects { client, recorder: term.recorder.clone() };
        term.collect(context, &objects).await?;
        let inventory = Inventory::load(context, context.view().await?)?;
        if let Err(error) = super::snapshots::sync(&inventory, &serving.server, &objects.client).await {
            debug!(%error, "failed to update a VolumeSnapshot");
        }
        term.running.retain(|name, _| inventory.records.contains_key(name));
        term.measured.retain(|name, _| inventory.volumes.contains_key(name));
        let mut names: Vec<&String> =
            inventory.records.keys().filter(|name| *name != CLUSTER || is_state_due(&inventory)).collect();
        // A node runs one backup at a time, so the volume that has waited longest goes first.
        names
            .sort_by_key(|name| inventory.records[*name].record.targets.iter().map(|target| target.attempted_at).max());
        for name in names {
            match term.advance(context, &inventory, &objects, name).await {
                // The next volume's placement must take this one's into account.
                Ok(true) => return Ok(Next::After(Duration::ZERO)),
                Ok(false) => {}
                Err(error) if error.is::<crate::context::WriteRejected>() => {
                    debug!(volume = name, %error, "the record has changed")
                }
                Err(error) => warn!(volume = name, %error, "failed to update a volume"),
            }
        }
        let is_stopping = |record: &Record| {
            record
                .operation
                .as_ref()
                .is_some_and(|one| matches!(one.phase, Phase::Stopping | Phase::Finishing) && one.failure.is_none())
        };
        Ok(Next::After(match inventory.records.values().any(|stored| is_stopping(&stored.record)) {
            true => STOPPING_PERIOD,
            false if inventory.records.len() > 1 => ACTIVE_PERIOD,
            false => IDLE_PERIOD,
        }))
    }
}

/// Returns whether the cluster's state is being backed up. Without settings or requests, that starts once the cluster
/// is one interval old, so that short-lived clusters never pay for it.
fn is_state_due(inventory: &Inventory<'_>) -> bool {
    let created =
        inventory.get(&NAMESPACE, "", "kube-system").and_then(|one| meta::parse_time(meta::creation_timestamp(&one)));
    let is_old =
        created.is_some_and(|created| inventory.now >= created.as_second() + inventory.settings.cluster.interval);
    inventory.records[CLUSTER].revision.is_some()
        || inventory.get(&SECRET, settings::NAMESPACE, settings::NAME).is_some()
        || inventory.records.values().any(|stored| stored.record.last_backup().is_some())
        || is_old && inventory.now >= inventory.context.started_at.as_second() + START_DELAY
}

impl Term {
    /// Stores the results of the tasks that have ended.
    async fn collect(&mut self, context: &Context, objects: &Objects) -> Result<(), Error> {
        for name in self.running.keys().cloned().collect::<Vec<_>>() {
            let Some(running) = self.running.get_mut(&name) else { continue };
            running.report = running.report.take().or_else(|| match running.result.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => None,
                result => Some(
                    result.unwrap_or_else(|_| Report { error: Some("internal error".into()), ..Report::default() }),
                ),
            });
            let Some(report) = &mut running.report else { continue };
            let view = context.view().await?;
            report.usage.iter_mut().for_each(|usage| usage.after_loss = records::total_loss_at(&view));
            let stored = records::get(&view, &name)?;
            let mut record = stored.record.clone();
            let events = record.apply(&running.node, &running.task, report, (running.started.0, unix_now()));
            if record != stored.record && stored.revision.is_some() {
                records::write(context, (&name, stored.revision), Some(&record), Some(self.number)).await?;
            }
            events.into_iter().for_each(|event| objects.record(&view, &name, event));
            if let Some((_, due)) = self.measured.get_mut(&name).filter(|_| running.task == Task::Measure) {
                *due = Instant::now() + MEASURE_PERIOD.max(running.started.1.elapsed() * MEASURE_DIVISOR);
            }
            self.running.remove(&name);
        }
        Ok(())
    }

    /// Carries out a volume's next step. Returns whether that started an operation.
    async fn advance(
        &mut self,
        context: &Arc<Context>,
        inventory: &Inventory<'_>,
        objects: &Objects,
        name: &str,
    ) -> Result<bool, Error> {
        let (stored, mut facts) = (&inventory.records[name], inventory.facts(name));
        let (record, key, term) = (&stored.record, (name, stored.revision), Some(self.number));
        if *record != records::get(&inventory.view, name)?.record {
            return records::write(context, key, Some(record), term).await.map(|()| false);
        }
        let state = measured_state(record, &facts).filter(|_| name != CLUSTER);
        let is_fresh = |state: &MeasuredState| {
            self.measured.get(name).is_some_and(|(old, due)| old == state && Instant::now() < *due)
        };
        facts.is_measurement_due = state.as_ref().is_some_and(|state| !is_fresh(state));
        let step = volume_plan::next(record, &facts);
        self.interrupt(name, &step, record, &facts);
        match step {
            Step::Wait => {}
            Step::Forget => records::write(context, key, None, term).await?,
            Step::Save(new, event) => {
                records::write(context, key, Some(&new), term).await?;
                event.into_iter().for_each(|event| objects.record(&inventory.view, name, event));
                return Ok(record.operation.is_none() && new.operation.is_some());
            }
            Step::Hold(hold) => return objects.hold(inventory, name, hold).await.map(|()| false),
            Step::Place(node) => return objects.place(inventory, name, &node).await.map(|()| false),
            Step::StopPods(except) => {
                let (blocked, mut new) =
                    (objects.stop_pods(inventory, &facts, name, except.as_deref()).await, record.clone());
                new.operation.iter_mut().for_each(|operation| operation.failure.clone_from(&blocked));
                if new != *record {
                    records::write(context, key, Some(&new), term).await?;
                }
            }
            Step::Run(node, task) if self.has_capacity(name, &node, &task) => {
                self.measured.extend(
                    state.filter(|_| task == Task::Measure).map(|state| (name.to_owned(), (state, Instant::now()))),
                );
                let (work, (done, result), context) = (
                    dispatch::prepare(context, inventory, &facts, name, (&node, &task)),
                    oneshot::channel(),
                    context.clone(),
                );
                let abort = AbortOnDropHandle::new(tokio::spawn(async move {
                    let _ = done.send(work.await);
                    context.volumes.task_ended.send_replace(());
                }));
                let started = (inventory.now, Instant::now());
                self.running
                    .insert(name.to_owned(), Running { node, task, started, result, report: None, _abort: abort });
            }
            Step::Run(..) => {}
        }
        objects.publish(inventory, &facts, name).await?;
        objects.start_drain(inventory, name).await
    }

    /// Stops a volume's task if it is no longer wanted, or if a move or restore needs the volume.
    fn interrupt(&mut self, name: &str, step: &Step, record: &Record, facts: &Facts<'_>) {
        let Some(running) = self.running.get(name) else { return };
        let is_next = matches!(step, Step::Run(node, task) if *node == running.node && *task == running.task);
        let is_needed = record.operation.is_some() || matches!(step, Step::Run(_, task) if task.is_urgent());
        let is_stuck = !running.node.is_empty() && facts.nodes.iter().all(|node| node.name != running.node);
        // A cleanup is short, and its result names the copies that were set aside.
        let is_cleanup = matches!(running.task, Task::Clean(..));
        // A copy survives a moment in which one of its nodes seems unreachable.
        let is_waiting = *step == Step::Wait && record.operation.is_some() && running.task.is_urgent();
        if is_stuck || !is_next && !is_cleanup && !is_waiting && (is_needed || running.task.is_urgent()) {
            self.running.remove(name);
        }
    }

    fn has_capacity(&self, name: &str, node: &str, task: &Task) -> bool {
        let class = |task: &Task| match task {
            Task::Backup { .. } | Task::Verify { .. } => Some((0, 1)),
            Task::Measure => Some((1, 1)),
            Task::Send { is_last: false, .. } | Task::Restore(..) => Some((2, COPIES_MAX)),
            _ => None,
        };
        // The state is small, and must not wait for a large volume.
        let alike = self.running.iter().filter(|(other, one)| {
            (*other == CLUSTER) == (name == CLUSTER) && one.node == node && class(&one.task) == class(task)
        });
        !self.running.contains_key(name) && class(task).is_none_or(|(_, limit)| alike.count() < limit)
    }
}

fn measured_state(record: &Record, facts: &Facts<'_>) -> Option<MeasuredState> {
    let volume = facts.volume.as_ref()?;
    Some((
        volume.node.clone(),
        volume.capacity,
        volume.is_initialized,
        record.outcome.as_ref().map(|outcome| outcome.number),
    ))
}

impl Work for Coordinator {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
