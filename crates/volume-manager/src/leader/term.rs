//! One pass of the leader: stores the results of tasks, and carries out each volume's next step.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::namespace::NAMESPACE;
use api::meta;
use api_views::Namespace;
use node_base::handles::WriteRejected;
use supervisor::Error;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{Instrument, debug, warn};
use volume_core::{Assignment, Changes, Lane, Record, STATE, Step, Task};

use super::dispatch::Dispatcher;
use super::drain::Drains;
use super::monitor::{Measurements, Surveyor};
use super::objects::Objects;
use super::refreshes::Refreshes;
use super::stranded::Waits;
use super::tasks::{self, Background, Running};
use crate::inventory::Inventory;
use crate::records::{self, Writer};
use crate::span;
use crate::survey::SurveyClient;

/// The first backup of the state waits this many seconds after a start, which is a busy time.
const START_DELAY: u64 = 300;

/// Seconds between writes of the uptime. A change of leader loses up to this much, which only delays expiry.
const UPTIME_PERIOD: i64 = 600;

/// The state of one leadership term.
pub(super) struct Term {
    pub(super) number: u64,
    dispatcher: Dispatcher,
    task_ended: watch::Sender<()>,
    started: Instant,
    /// The cluster's uptime when the term started.
    initial_uptime: Option<i64>,
    has_stored_uptime: bool,
    running: Vec<Running>,
    measurements: Measurements,
    refreshes: Refreshes,
    waits: Waits,
    surveyor: Surveyor,
    drains: Drains,
}

/// Whether a step has outdated the inventory for other volumes too.
#[derive(PartialEq, Eq)]
pub(super) enum Progress {
    Continue,
    Reload,
}

impl Term {
    pub(super) fn new(
        number: u64,
        dispatcher: Dispatcher,
        surveys: SurveyClient,
        task_ended: watch::Sender<()>,
    ) -> Self {
        Self {
            number,
            dispatcher,
            task_ended: task_ended.clone(),
            started: Instant::now(),
            initial_uptime: None,
            has_stored_uptime: false,
            running: Vec::new(),
            measurements: Measurements::default(),
            refreshes: Refreshes::default(),
            waits: Waits::default(),
            surveyor: Surveyor::new(surveys, task_ended),
            drains: Drains::default(),
        }
    }

    /// Stores the results that have arrived, and advances each volume by one step. It ends early with `Reload` once a
    /// write has outdated the inventory.
    pub(super) async fn pass(&mut self, inventory: &mut Inventory<'_>, objects: &Objects) -> Result<Progress, Error> {
        if self.advance_uptime(inventory).await? == Progress::Reload {
            return Ok(Progress::Reload);
        }
        self.measurements.mark_due(&inventory.reader.members, &mut inventory.cluster);
        self.refreshes.mark_due(&self.running, &mut inventory.cluster);
        self.waits.mark_stranded(&mut inventory.cluster);

        let inventory = &*inventory;
        let cluster = &inventory.cluster;
        if self.collect(inventory, objects).await? == Progress::Reload
            || self.survey(inventory).await == Progress::Reload
        {
            return Ok(Progress::Reload);
        }
        self.running.retain(|task| cluster.still_wants(&task.assignment));

        // A webhook that rejects the finalizer must not stop the work on every volume.
        if let Err(error) = self.drains.sync(inventory, &objects.client).await {
            warn!(%error, "failed to update the finalizer of a drained pod; the drain may not wait for its volume");
        }

        // Backups take turns on a node, so the volume that has waited longest goes first.
        let mut names: Vec<&String> =
            cluster.records.keys().filter(|name| *name != STATE || is_state_due(inventory)).collect();
        names.sort_by_key(|name| cluster.records[*name].targets.iter().map(|target| target.attempted_at).max());

        for name in names {
            match self.advance(inventory, objects, name).await {
                Ok(Progress::Continue) => {}
                Ok(Progress::Reload) => return Ok(Progress::Reload),
                Err(error) if error.is::<WriteRejected>() => debug!(volume = name, %error, "the record has changed"),
                Err(error) => warn!(volume = name, %error, "failed to update a volume"),
            }
        }

        Ok(Progress::Continue)
    }

    /// Sets the inventory's uptime to the current value, and stores it if that is due.
    async fn advance_uptime(&mut self, inventory: &mut Inventory<'_>) -> Result<Progress, Error> {
        let stored = inventory.cluster.uptime;
        let initial = *self.initial_uptime.get_or_insert_with(|| inventory.cluster.latest_uptime());
        let uptime = initial + self.started.elapsed().as_secs().cast_signed();
        inventory.cluster.uptime = uptime;

        let has_repositories = inventory.cluster.records.values().any(|record| !record.targets.is_empty());

        // The term's first write takes a revision, so its backups sort after any that the last leader did not record.
        let is_due = !self.has_stored_uptime || uptime >= stored + UPTIME_PERIOD;
        if !has_repositories || !is_due {
            return Ok(Progress::Continue);
        }

        self.writer(inventory).set(records::UPTIME, &uptime).await?;
        self.has_stored_uptime = true;
        Ok(Progress::Reload)
    }

    /// Stores the results of the tasks that have ended. One whose record was just changed waits for the next pass.
    async fn collect(&mut self, inventory: &Inventory<'_>, objects: &Objects) -> Result<Progress, Error> {
        let mut progress = Progress::Continue;
        let mut changed = BTreeSet::new();

        for index in (0..self.running.len()).rev() {
            let Some(report) = self.running[index].report() else { continue };
            let changes = inventory.cluster.apply(&self.running[index].assignment, &report);
            if changes.records.keys().any(|name| changed.contains(name)) {
                continue;
            }
            changed.extend(changes.records.keys().cloned());
            self.save(inventory, objects, changes).await?;

            let ended = self.running.swap_remove(index);
            if ended.assignment.task == Task::Measure {
                self.measurements.on_end(ended.assignment.parts[0].name(), ended.started.elapsed(), &report);
            }
            if ended.assignment.task.lane() == Lane::Replica {
                self.refreshes.on_end(&ended.assignment, ended.started, &report);
            }
            progress = Progress::Reload;
        }

        Ok(progress)
    }

    /// Requests listings for the repositories that finished surveys contradict, or starts the surveys that are due.
    async fn survey(&mut self, inventory: &Inventory<'_>) -> Progress {
        let mut progress = Progress::Continue;

        for (node, survey) in self.surveyor.poll(&inventory.cluster) {
            let changed = match survey.map(|survey| inventory.cluster.observe(&node, &survey)) {
                Ok(changes) if changes.records.is_empty() => continue,
                Ok(changes) => self.writer(inventory).save(&changes.records).await,
                Err(error) => Err(error),
            };

            match changed {
                Ok(()) => progress = Progress::Reload,
                Err(error) => {
                    debug!(node, %error, "failed to survey a node");
                    self.surveyor.retry(&node);
                }
            }
        }

        progress
    }

    /// Stores a volume's refreshed record if it has changed, and otherwise carries out its next step in each lane.
    async fn advance(&mut self, inventory: &Inventory<'_>, objects: &Objects, name: &str) -> Result<Progress, Error> {
        let record = &inventory.cluster.records[name];
        if inventory.stored.get(name) != Some(record) {
            self.replace(inventory, name, record.clone()).await?;
            return Ok(Progress::Continue);
        }

        // After a write to the record or the PersistentVolume, the next pass publishes the state.
        for lane in Lane::ALL {
            let step = inventory.cluster.next(name, lane, inventory);
            if let Some(progress) = self.execute(inventory, objects, name, step).await? {
                return Ok(progress);
            }
        }

        objects.publish(inventory, name).await?;
        let has_started = objects.start_drain(inventory, &mut self.drains, name).await?;
        Ok(if has_started { Progress::Reload } else { Progress::Continue })
    }

    /// Carries out a step. Returns `None` if the volume's further steps can be planned from the same inventory.
    async fn execute(
        &mut self,
        inventory: &Inventory<'_>,
        objects: &Objects,
        name: &str,
        step: Step,
    ) -> Result<Option<Progress>, Error> {
        match step {
            Step::Save(changes) => {
                // The next volume's placement must take a new operation or replica into account.
                let affects_others = changes.records.len() > 1
                    || changes.records.values().any(|new| new.operation.is_some() || new.replica.is_some());
                self.save(inventory, objects, changes).await?;
                if affects_others {
                    return Ok(Some(Progress::Reload));
                }
            }
            Step::Forget => self.writer(inventory).delete(name).await?,
            Step::Hold(hold) => objects.hold(inventory, name, hold).await?,
            Step::Place(node, hold) => objects.place(inventory, name, &node, hold).await?,
            Step::StopPods(_) if self.drains.awaits_client(&inventory.cluster, name) => return Ok(None),
            Step::StopPods(except) => {
                let obstacle = objects.stop_pods(inventory, name, except.as_deref()).await;
                let mut new = inventory.cluster.records[name].clone();
                if let Some(operation) = new.operation.as_mut().filter(|operation| operation.failure != obstacle) {
                    operation.failure = obstacle;
                    self.replace(inventory, name, new).await?;
                }
                return Ok(None);
            }
            Step::Run(assignment) => {
                if tasks::has_capacity(&self.running, &assignment) {
                    self.start(inventory, *assignment);
                }
                return Ok(None);
            }
            Step::Wait => return Ok(None),
        }

        Ok(Some(Progress::Continue))
    }

    fn start(&mut self, inventory: &Inventory<'_>, assignment: Assignment) {
        if assignment.task == Task::Measure {
            self.measurements.on_start(&inventory.reader.members, &inventory.cluster, assignment.parts[0].name());
        }

        let dispatcher = self.dispatcher.clone();
        let settings = inventory.cluster.settings.clone();
        let sent = assignment.clone();
        let dispatch = async move { dispatcher.run(&sent, &settings).await };

        let span = span::of_task(&assignment.task, &assignment.parts[0].subject.volume);
        let work = Background::spawn(self.task_ended.clone(), dispatch.instrument(span));
        self.running.push(Running::new(assignment, work));
    }

    async fn save(&self, inventory: &Inventory<'_>, objects: &Objects, changes: Changes) -> Result<(), Error> {
        self.writer(inventory).save(&changes.records).await?;

        for event in changes.events {
            objects.record(&inventory.view, event);
        }
        Ok(())
    }

    async fn replace(&self, inventory: &Inventory<'_>, name: &str, record: Record) -> Result<(), Error> {
        self.writer(inventory).save(&BTreeMap::from([(name.to_owned(), record)])).await
    }

    fn writer<'a>(&self, inventory: &'a Inventory<'_>) -> Writer<'a> {
        Writer { term: Some(self.number), ..inventory.writer() }
    }
}

/// Returns whether the cluster's state is being backed up. Without settings or requests, that starts once the cluster
/// is one interval old, so that short-lived clusters never pay for it.
fn is_state_due(inventory: &Inventory<'_>) -> bool {
    let cluster = &inventory.cluster;
    let has_backups = cluster.records.values().any(|record| record.last_backup().is_some());
    if inventory.stored.contains_key(STATE) || cluster.has_secret || has_backups {
        return true;
    }

    let namespace: Option<Namespace> = inventory.get(&NAMESPACE, "", "kube-system");
    let created = namespace.and_then(|namespace| meta::parse_time(namespace.metadata().creation_timestamp()));
    // A cluster that was created with its clock ahead must not wait for that date.
    let is_old =
        created.is_some_and(|created| (cluster.now - created.as_second()).abs() >= cluster.settings.cluster.interval);
    is_old && inventory.reader.node.started_at.elapsed().as_secs() >= START_DELAY
}
