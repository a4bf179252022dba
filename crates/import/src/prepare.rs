//! Does everything that is possible while the source still serves.
//!
//! None of it is recorded. After an interruption the next run plans again, and finds the copied data by comparing.

use std::collections::BTreeSet;

use import_core::{Plan, Resource, Risk, Stage};

use crate::console::confirm;
use crate::copy::{self, Copier};
use crate::journal::Journal;
use crate::mount_tests::MountTester;
use crate::preflight::Survey;
use crate::session::{Goal, Session};
use crate::{Error, cutover, dry_runs, images, pods, report, risks, steps};

/// An import whose cutover the user has confirmed.
pub(crate) struct Prepared<'a> {
    pub(crate) survey: Survey,
    pub(crate) copier: Copier<'a>,
}

/// Returns `None` if the run's goal is reached without a cutover.
pub(crate) async fn run<'a>(session: &'a Session, journal: &mut Journal<'_>) -> Result<Option<Prepared<'a>>, Error> {
    let survey = Survey::take(session).await?;
    report::print_plan(session, &survey);
    survey.check(session, journal).await?;
    if survey.plan.steps.is_empty() {
        cutover::confirm_earlier(session, journal).await?;
        session.say("There is nothing left to import.");
        return Ok(None);
    }

    risks::review(&survey.plan.assessment.risks, &session.settings, &*session.console)?;

    session.console.progress("Measuring the volumes");
    let abandoned_pods = pods::list(&session.source).await?;
    let volumes = copy::open_source(session, &survey.plan.volumes).await?;
    report::print_volumes(session, &volumes);
    survey.check_space(session, &volumes).await?;
    if session.settings.goal == Goal::Plan {
        session.say("Mounts, images and admission are tested before the copy, also with --copy-only.");
        session.say("The import can start. Nothing was changed.");
        return Ok(None);
    }

    confirm(&session.console, "Create the objects in Mesh and copy the volumes? The source keeps running.".into())
        .await?;
    journal.take_over().await?;
    pods::delete(&session.source, &abandoned_pods).await?;
    pods::delete_all_and_wait(&session.target).await?;

    create_objects(session, &survey.plan).await?;
    let mut accepted = rehearse(session, &survey).await?;

    let copier = Copier::open(session, journal, volumes).await?;
    copier.copy_ahead().await?;
    if session.settings.goal == Goal::Copy {
        session.say("The source keeps running. To finish the import, run the command without --copy-only.");
        return Ok(None);
    }

    confirm(&session.console, "Stop the workloads in the source, and start them in Mesh?".into()).await?;
    journal.save().await?;
    copier.catch_up().await?;

    let mut survey = refresh(session, &survey.plan).await?;
    accepted.extend(survey.plan.assessment.risks.iter().cloned());
    survey.record.exceptions.extend(risks::accepted(&accepted, &session.settings.accept));
    Ok(Some(Prepared { survey, copier }))
}

async fn create_objects(session: &Session, plan: &Plan) -> Result<(), Error> {
    let total = plan.stage(Stage::Prepare).count();
    for (index, step) in plan.stage(Stage::Prepare).enumerate() {
        session.console.progress(&format!("Creating objects: step {} of {total}", index + 1));
        steps::execute(&session.target, step).await?;
    }

    Ok(())
}

/// Finds the objects, images and mounts that would fail during the downtime. Returns the risks among them.
async fn rehearse(session: &Session, survey: &Survey) -> Result<BTreeSet<Risk>, Error> {
    let rejections = dry_runs::check(&session.target, survey).await?;
    for rejection in rejections.warnings.difference(&rejections.certain) {
        session.say(format!("warning: {rejection}"));
    }

    let mut failures = rejections.certain;
    failures.extend(images::pull(session, survey).await?);

    if !failures.is_empty() {
        return Err(Error::WouldFail(failures.into_iter().collect()));
    }

    let Session { target, run_id, settings, console, .. } = session;
    let tester = MountTester { cluster: target, run_id, settings, console: &**console };
    let mut risks = rejections.possible;
    risks.extend(tester.run(&survey.plan.assessment).await?);

    risks::review(&risks, settings, &**console)?;
    Ok(risks)
}

/// Plans again, because the source's objects may have changed during hours of copying.
async fn refresh(session: &Session, confirmed: &Plan) -> Result<Survey, Error> {
    let survey = Survey::take(session).await?;
    if let Some(change) = survey.blockers().next().or_else(|| unconfirmed_change(confirmed, &survey.plan)) {
        return Err(Error::PlanChanged(change));
    }
    risks::require_accepted(&survey.plan.assessment.risks, &session.settings.accept)?;

    create_objects(session, &survey.plan).await?;
    Ok(survey)
}

/// Describes a change that the user's confirmation or the copied data does not cover.
fn unconfirmed_change(confirmed: &Plan, current: &Plan) -> Option<String> {
    if confirmed.volumes != current.volumes {
        return Some("the volumes differ".to_owned());
    }

    for (key, test) in &current.assessment.mount_tests {
        if confirmed.assessment.mount_tests.get(key).is_none_or(|tested| !test.nodes.is_subset(&tested.nodes)) {
            return Some(format!("{} is not tested on all its nodes", test.name));
        }
    }

    // CronJobs create Jobs all the time.
    let is_new = |workload: &&Resource| workload.id.kind != "Job" && !confirmed.stops.contains(workload);
    current.stops.iter().find(is_new).map(|workload| format!("{workload} is new"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::core;

    #[test]
    fn a_new_workload_needs_a_new_confirmation_unless_it_is_a_job() {
        for (kind, expected) in [("Deployment", Some("Deployment/shop/web is new")), ("Job", None)] {
            let current = Plan { stops: vec![core(kind, "shop", "web")], ..Plan::default() };
            assert_eq!(unconfirmed_change(&Plan::default(), &current).as_deref(), expected);
            assert_eq!(unconfirmed_change(&current, &current), None);
        }
    }
}
