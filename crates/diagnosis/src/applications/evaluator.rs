//! Keeps the verdicts current. It evaluates them only after an input has changed or a grace period has ended.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use api::kinds::{self, Kind};
use apiserver::object;
use cluster_view::snapshot::{Snapshot, SnapshotCache};
use controllers::verdict::{self, Evaluation, Observations};
use futures::future::BoxFuture;
use membership_core::Role;
use store::View;
use supervisor::{Error, Next, Rules, Work};
use tokio::time::Instant;

use super::observations::Observer;
use super::{Applications, as_problems};

/// How often a voter compares the inputs with those of the last evaluation.
const PERIOD: Duration = Duration::from_secs(5);

/// An evaluation is followed by a pause this many times as long, so that a busy cluster spends 2% of a core on them.
const PAUSE_FACTOR: u32 = 50;

/// The longest pause. A starved process measures long evaluations.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// The kinds that can change the verdict of a working application, besides the Gateway API.
static KINDS: [&Kind; 9] = [
    &kinds::pod::POD,
    &kinds::service::SERVICE,
    &kinds::ingress::INGRESS,
    &kinds::deployment::DEPLOYMENT,
    &kinds::replica_set::REPLICA_SET,
    &kinds::stateful_set::STATEFUL_SET,
    &kinds::daemon_set::DAEMON_SET,
    &kinds::job::JOB,
    &kinds::cron_job::CRON_JOB,
];

/// How long an evaluation is valid while something fails or waits. Its cause can depend on objects of other kinds.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the supervision settings for [`Applications`].
pub fn rules() -> Rules<()> {
    Rules { name: "applications", deadline: Duration::from_secs(120), resync: Some((PERIOD, vec![()])) }
}

impl Work for Applications {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(async move {
            let mut evaluator = self.state.evaluator.lock().await;

            if self.role() == Role::Voter {
                evaluator.refresh(self).await?;
            } else if evaluator.basis.take().is_some() {
                // An old view would keep deleted objects in memory.
                publish(self, &Arc::default());
            }
            Ok(Next::Done)
        })
    }
}

#[derive(Default)]
pub(super) struct Evaluator {
    observer: Observer,
    evaluation: Arc<Evaluation>,
    basis: Option<Basis>,
}

/// The inputs of the last evaluation.
struct Basis {
    view: View,
    observations: Observations,
    paused_until: Instant,
    expires: Option<Instant>,
}

impl Evaluator {
    /// Returns the current verdicts. Reuses the last ones during the pause after an evaluation, and after it for as
    /// long as their inputs are unchanged and they have not expired.
    pub(super) async fn refresh(&mut self, handles: &Applications) -> Result<Arc<Evaluation>, Error> {
        if self.basis.as_ref().is_some_and(|basis| Instant::now() < basis.paused_until) {
            return Ok(self.evaluation.clone());
        }

        let observations = self.observer.observe(handles).await;
        let view = handles.store.view().await?;
        if let Some(basis) = &mut self.basis
            && basis.expires.is_none_or(|expires| Instant::now() < expires)
            && basis.observations == observations
            && !has_relevant_change(&view, &basis.view)
        {
            basis.view = view;
            return Ok(self.evaluation.clone());
        }

        let handles = handles.clone();
        let previous = self.evaluation.clone();
        let evaluating = tokio::task::spawn_blocking(move || evaluate(&handles, view, observations, &previous));
        let (evaluation, basis) = evaluating.await?;

        self.evaluation = evaluation.clone();
        self.basis = Some(basis);
        Ok(evaluation)
    }
}

/// Computes the verdicts, and publishes them on a voter. Also returns their inputs and how long they are valid. Blocks.
fn evaluate(
    handles: &Applications,
    view: View,
    observations: Observations,
    previous: &Evaluation,
) -> (Arc<Evaluation>, Basis) {
    let started = Instant::now();
    let cache = SnapshotCache::default();
    let snapshot = Snapshot::new(view.clone(), &handles.snapshot_sources, &cache, None);
    let evaluation = Arc::new(verdict::evaluate(&snapshot, &observations, previous, clock::now()));

    if handles.role() == Role::Voter {
        publish(handles, &evaluation);
    }

    let valid_for = match evaluation.valid_for {
        Some(remaining) => Some(remaining.unsigned_abs().min(RECHECK_INTERVAL)),
        None => evaluation.verdicts.iter().any(|verdict| verdict.cause.is_some()).then_some(RECHECK_INTERVAL),
    };
    let expires = valid_for.map(|valid_for| started + valid_for);
    let paused_until = Instant::now() + (started.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX);

    (evaluation, Basis { view, observations, paused_until, expires })
}

fn publish(handles: &Applications, evaluation: &Arc<Evaluation>) {
    *handles.problems.verdicts.lock() = Arc::new(evaluation.verdicts.clone());

    let failing = Arc::new(as_problems(&evaluation.verdicts));
    handles.problems.applications.send_if_modified(|current| std::mem::replace(current, failing.clone()) != failing);
}

/// Returns whether an object that can affect a verdict differs between the views. Takes time in proportion to the
/// number of changes.
fn has_relevant_change(view: &View, before: &View) -> bool {
    static PREFIXES: LazyLock<Vec<store::Key>> = LazyLock::new(|| {
        KINDS.iter().map(|kind| object::prefix(kind, "")).chain([ingress_core::gateway::GROUP.into()]).collect()
    });

    let mut changed = view.changes(before).filter_map(|(old, new)| new.or(old));
    changed.any(|record| PREFIXES.iter().any(|prefix| record.key.starts_with(&**prefix)))
}
