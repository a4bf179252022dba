//! Stops the source, completes the copies, and starts the workloads in Mesh.
//!
//! The plan is saved before the first workload stops, because a stopped source no longer shows what was running.

use import_plan::{Stage, Step};
use tokio::time::Instant;

use crate::console::confirm;
use crate::copy::{self, Copier};
use crate::journal::{Entry, Journal, Part, Phase};
use crate::prepare::Prepared;
use crate::session::{Goal, Session};
use crate::workloads::{Record, Workloads};
use crate::{Error, pods, rollback, steps};

struct Cutover<'a> {
    session: &'a Session,
    entry: Entry,
    record: Record,
    steps: Vec<Step>,
}

pub(crate) async fn begin(session: &Session, journal: &mut Journal<'_>, prepared: Prepared<'_>) -> Result<(), Error> {
    let Prepared { survey, copier } = prepared;
    let steps: Vec<Step> = survey.plan.stage(Stage::Start).chain(survey.plan.stage(Stage::Finish)).cloned().collect();
    let entry = Entry {
        id: session.run_id.clone(),
        target_uid: session.target.uid.clone(),
        target_url: session.target.server.url(),
        namespaces: session.settings.options.namespaces.clone(),
        phase: Phase::Stopping,
    };

    journal.write_part(Part::Steps, &steps).await?;
    journal.write_part(Part::Record, &survey.record).await?;
    journal.state.entries.push(entry.clone());
    journal.save().await?;

    let started = Instant::now();
    Cutover { session, entry, record: survey.record, steps }.run(journal, Some(copier)).await?;
    session.say(format!("The import is complete. The workloads were down for {} s.", started.elapsed().as_secs()));
    Ok(())
}

pub(crate) async fn resume(session: &Session, journal: &mut Journal<'_>, entry: Entry) -> Result<(), Error> {
    if matches!(entry.phase, Phase::RollingBack { .. }) {
        return Err(Error::UnfinishedRollback);
    }
    if session.settings.goal != Goal::Move || session.settings.options.namespaces != entry.namespaces {
        return Err(Error::Unfinished(entry.scope()));
    }
    entry.require_target(&session.target)?;

    session.say(format!("Resuming the import {}", entry.scope()));
    confirm(&session.console, "Keep the workloads stopped in the source, and start them in Mesh?".into()).await?;
    journal.take_over().await?;
    pods::delete(&session.source, &pods::list(&session.source).await?).await?;

    let record = journal.read_part(&entry.id, Part::Record).await?;
    let steps = journal.read_part(&entry.id, Part::Steps).await?;
    Cutover { session, entry, record, steps }.run(journal, None).await?;
    session.say("The import is complete.");
    Ok(())
}

impl Cutover<'_> {
    async fn run(&self, journal: &mut Journal<'_>, copier: Option<Copier<'_>>) -> Result<(), Error> {
        let first_step = if let Phase::Starting { next_step } = self.entry.phase {
            // If the source has run since the interruption, the copies are outdated.
            self.source().require_stopped(&self.record.volumes).await.map_err(diverged)?;
            next_step
        } else {
            if let Err(cause) = self.stop_and_copy(journal, copier).await {
                return Err(self.revert(journal, cause).await);
            }
            0
        };

        self.start(journal, first_step).await.map_err(source_stopped)?;

        let target = Workloads { cluster: &self.session.target, ..self.source() };
        target.wait_until_ready().await.map_err(|cause| Error::NotReady(cause.into()))?;
        self.source().require_stopped(&self.record.volumes).await.map_err(diverged)
    }

    fn source(&self) -> Workloads<'_> {
        Workloads { cluster: &self.session.source, holds: &self.record.holds, console: &*self.session.console }
    }

    async fn stop_and_copy(&self, journal: &Journal<'_>, copier: Option<Copier<'_>>) -> Result<(), Error> {
        let session = self.session;
        let volumes = &self.record.volumes;

        let copier = match copier {
            Some(copier) => copier,
            None => {
                pods::delete_all_and_wait(&session.target).await?;
                Copier::open(session, journal, copy::open_source(session, volumes).await?).await?
            }
        };

        session.say("Stopping the workloads in the source");
        self.source().stop(volumes, journal).await?;
        copier.finish().await?;

        journal.save().await?;
        pods::delete_all_and_wait(&session.target).await?;
        self.source().require_stopped(volumes).await
    }

    /// Ends the downtime after a failure. That is safe, because nothing has started in Mesh.
    async fn revert(&self, journal: &mut Journal<'_>, cause: Error) -> Error {
        match rollback::start_source(self.source(), journal, &self.entry, &self.record).await {
            Ok(()) => Error::Reverted(cause.into()),
            Err(Error::Superseded) => Error::Superseded,
            Err(error) => {
                self.session.say(format!("warning: cannot start the source again: {error}"));
                source_stopped(cause)
            }
        }
    }

    async fn start(&self, journal: &mut Journal<'_>, first_step: usize) -> Result<(), Error> {
        let session = self.session;
        journal.set_phase(&self.entry.id, Phase::Starting { next_step: first_step }).await?;
        session.say("Starting the workloads in Mesh");

        for (index, step) in self.steps.iter().enumerate().skip(first_step) {
            let object = step.resource.to_string();
            session.console.progress(&format!("Step {} of {}: {object}", index + 1, self.steps.len()));
            if !session.settings.options.skip.contains(&object) {
                steps::execute(&session.target, step).await?;
            }

            journal.set_phase(&self.entry.id, Phase::Starting { next_step: index + 1 }).await?;
        }

        journal.set_phase(&self.entry.id, Phase::Moved).await?;
        journal.save_and_prune().await
    }
}

fn source_stopped(cause: Error) -> Error {
    match cause {
        Error::Superseded => cause,
        cause => Error::SourceStopped(cause.into()),
    }
}

fn diverged(cause: Error) -> Error {
    match cause {
        Error::Restarted(_) => Error::Diverged(cause.into()),
        cause => cause,
    }
}
