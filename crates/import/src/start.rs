//! Runs the steps that follow the stop. A step that fails is tried again later, and meanwhile the others continue.

use std::time::Duration;

use import_core::Step;
use tokio::time::Instant;

use crate::cluster::pause;
use crate::journal::{Entry, Journal};
use crate::report::by_cause;
use crate::session::Session;
use crate::steps::backlog::Backlog;
use crate::{Error, dry_runs, steps};

/// How long pods wait for a webhook that fails open. Its server's image is already pulled.
const PREFERENCE_LIMIT: Duration = Duration::from_secs(45);

/// Makes passes over the steps until all are done.
pub(crate) async fn run(
    session: &Session,
    journal: &mut Journal<'_>,
    entry: &mut Entry,
    steps: &[Step],
) -> Result<(), Error> {
    // The limits count from the end of the first pass, which takes long in a large cluster.
    let mut backlog = pass(session, journal, entry, steps, false).await?;
    let started = Instant::now();

    while let Some((object, cause)) = backlog.failures.first() {
        if !backlog.can_progress || started.elapsed() > steps::AWAIT_LIMIT {
            return Err(stuck(backlog));
        }

        session.console.progress(&format!("Waiting: {object}: {cause}"));
        pause(started).await;
        backlog = pass(session, journal, entry, steps, started.elapsed() > PREFERENCE_LIMIT).await?;
    }

    Ok(())
}

/// Tries each unfinished step once, and records its completion in the journal. Returns the steps that remain.
async fn pass<'a>(
    session: &Session,
    journal: &mut Journal<'_>,
    entry: &mut Entry,
    steps: &'a [Step],
    is_overdue: bool,
) -> Result<Backlog<'a>, Error> {
    // A rollback may have taken over during the pause.
    journal.save().await?;

    let mut backlog = Backlog::new(is_overdue);
    for (index, step) in steps.iter().enumerate() {
        if entry.is_done(index) {
            continue;
        }

        let object = step.resource.to_string();
        if session.settings.options.skip.contains(&object) {
            entry.skipped.insert(object);
        } else if backlog.admit(step) && attempt(session, step, &mut backlog).await? {
            session.console.progress(&format!("Step {} of {}: {object}", index + 1, steps.len()));
        } else {
            continue;
        }

        entry.mark_done(index);
        journal.update(entry).await?;
    }

    Ok(backlog)
}

/// Returns whether a step is done. Fails only if Mesh itself is unavailable, which would fail every step.
async fn attempt<'a>(session: &Session, step: &'a Step, backlog: &mut Backlog<'a>) -> Result<bool, Error> {
    // A step that Mesh rejects is left for the next pass. Only a failure of Mesh itself is retried here.
    let mut result = steps::attempt(&session.target.without_retries(), step).await;
    if result.as_ref().is_err_and(|error| !dry_runs::is_about_request(error)) {
        result = steps::attempt(&session.target, step).await;
    }

    match result {
        Ok(None) => {
            if let Some(webhook) = backlog.missing_preference(step) {
                session.say(format!("warning: {} starts without {webhook}, which is optional", step.resource));
            }
            return Ok(true);
        }
        Ok(Some(obstacle)) => backlog.fail(step, obstacle, true),
        Err(error) if dry_runs::is_about_request(&error) => {
            let is_temporary = error.code().is_some_and(|code| code.is_server_error());
            backlog.fail(step, error.rejection().unwrap_or_default(), is_temporary);
        }
        Err(error) => return Err(error),
    }

    Ok(false)
}

fn stuck(backlog: Backlog<'_>) -> Error {
    let mut lines = by_cause(backlog.failures);
    lines.extend(by_cause(backlog.held.into_iter().map(|id| (id, "waiting for the above".to_owned()))));
    Error::Stuck(lines)
}
