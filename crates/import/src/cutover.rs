//! Stops the source, completes the copies, and starts the workloads in Mesh.
//!
//! The plan is saved before the first workload stops, because a stopped source no longer shows what was running.

use std::collections::BTreeSet;

use import_core::{Stage, Step};
use tokio::time::Instant;

use crate::console::confirm;
use crate::copy::{self, Copier};
use crate::journal::{Entry, Journal, Part, Phase};
use crate::prepare::Prepared;
use crate::session::{Goal, Session};
use crate::workloads::{Record, Workloads};
use crate::{Error, pods, report, rollback, start};

struct Cutover<'a> {
    session: &'a Session,
    entry: Entry,
    record: Record,
    steps: Vec<Step>,
}

/// Records a new cutover in the journal, and runs it.
pub(crate) async fn begin(session: &Session, journal: &mut Journal<'_>, prepared: Prepared<'_>) -> Result<(), Error> {
    let Prepared { survey, copier } = prepared;
    let steps: Vec<Step> = survey.plan.stage(Stage::Start).chain(survey.plan.stage(Stage::Finish)).cloned().collect();
    let entry = Entry {
        id: session.run_id.clone(),
        target_uid: session.target.uid.clone(),
        target_url: session.target.server.url(),
        namespaces: session.settings.options.namespaces.clone(),
        phase: Phase::Stopping,
        done_ahead: BTreeSet::new(),
        skipped: BTreeSet::new(),
    };

    journal.write_part(Part::Steps, &steps).await?;
    journal.write_part(Part::Record, &survey.record).await?;
    journal.state.entries.push(entry.clone());
    journal.save().await?;

    let started = Instant::now();
    let outcome = Cutover { session, entry, record: survey.record, steps }.run(journal, Some(copier)).await?;
    session.say(format!("{outcome} The workloads were down for {} s.", started.elapsed().as_secs()));
    Ok(())
}

/// Continues an interrupted cutover from the journal, if the command has the same namespaces and target.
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
    session.say(Cutover { session, entry, record, steps }.run(journal, None).await?);
    Ok(())
}

/// Waits for the workloads of earlier imports, so that repeating the command does not turn a failure into a success.
pub(crate) async fn confirm_earlier(session: &Session, journal: &Journal<'_>) -> Result<(), Error> {
    for entry in &journal.state.entries {
        if entry.target_uid == session.target.uid && entry.namespaces == session.settings.options.namespaces {
            let record = journal.read_part(&entry.id, Part::Record).await?;
            print_remaining_work(session, entry, &record);
            wait_until_ready(session, entry, &record).await?;
        }
    }

    Ok(())
}

fn print_remaining_work(session: &Session, entry: &Entry, record: &Record) {
    report::print_edits(&*session.console, &record.edits);

    let skipped = entry.skipped.iter().map(|object| format!("{object}: skipped after the stop"));
    report::print_section(&*session.console, "Left for you to check", skipped.chain(record.exceptions.clone()));
}

async fn wait_until_ready(session: &Session, entry: &Entry, record: &Record) -> Result<(), Error> {
    let settings = &session.settings;
    let waived = &(&settings.accept | &settings.options.skip) | &entry.skipped;

    let target = record.workloads(&session.target, &*session.console);
    target.wait_until_ready(&waived).await.map_err(|cause| Error::NotReady(cause.into()))
}

impl Cutover<'_> {
    /// Returns the sentence that reports the outcome.
    async fn run(mut self, journal: &mut Journal<'_>, copier: Option<Copier<'_>>) -> Result<&'static str, Error> {
        if self.entry.phase.has_started() {
            // If the source has run since the interruption, the copies are outdated.
            self.source().require_stopped(&self.record.volumes).await.map_err(diverged)?;
        } else {
            if let Err(cause) = self.stop_and_copy(journal, copier).await {
                return Err(self.revert(journal, cause).await);
            }
            self.entry.phase = Phase::Starting { next_step: 0 };
        }

        self.start(journal).await.map_err(source_stopped)?;

        // A source that runs again matters more than a workload that is not ready.
        let readiness = wait_until_ready(self.session, &self.entry, &self.record).await;
        self.source().require_stopped(&self.record.volumes).await.map_err(diverged)?;
        readiness?;

        print_remaining_work(self.session, &self.entry, &self.record);
        if self.record.exceptions.is_empty() && self.entry.skipped.is_empty() {
            return Ok("The import is complete.");
        }

        Ok("The import is complete, except for the items above.")
    }

    fn source(&self) -> Workloads<'_> {
        self.record.workloads(&self.session.source, &*self.session.console)
    }

    /// Stops the source's workloads and makes the last copy of their volumes. `copier` is `None` in a resumed run.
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

    async fn start(&mut self, journal: &mut Journal<'_>) -> Result<(), Error> {
        journal.update(&self.entry).await?;
        self.session.say("Starting the workloads in Mesh");
        start::run(self.session, journal, &mut self.entry, &self.steps).await?;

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
