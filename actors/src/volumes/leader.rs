//! The actor that carries out each volume's next step on the leader.

mod dispatch;
mod monitor;
mod objects;
mod tasks;
mod term;

use std::sync::Arc;
use std::time::Duration;

use api::kinds::secret::SECRET;
use api_client::events::Recorder;
use apiserver::object;
use auth::User;
use futures::future::BoxFuture;
use store::Scope;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Mutex;
use tracing::debug;
use volume_plan::{Cluster, Phase, settings};

use self::objects::Objects;
use self::term::{Progress, Term};
use super::inventory::Inventory;
pub(crate) use super::snapshots::scope as snapshots_scope;
use crate::context::events::LeaderSink;
use crate::context::{Context, WriteRejected};
use crate::pki::recovery_key;

const COMPONENT: &str = "local-volume-controller";

/// The delay between passes while pods are being stopped, while there are volumes, and while there are none.
const STOPPING_PERIOD: Duration = Duration::from_millis(200);
const ACTIVE_PERIOD: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(60);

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

/// The actor.
pub(crate) struct Coordinator {
    context: Arc<Context>,
    leadership: Mutex<Option<(Term, Recorder)>>,
}

impl Coordinator {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        // This starts the timer.
        context.volumes.running_for();
        Self { context, leadership: Mutex::default() }
    }

    async fn sync(&self) -> Result<Next, Error> {
        let context = &self.context;
        let mut leadership = self.leadership.lock().await;
        leadership.take_if(|(term, _)| context.leading() != Some(term.number));

        // Every voter keeps the key. If it is unusable, backups fail with the reason.
        let serving = context.api.borrow().clone();
        if serving.is_some()
            && recovery_key::exists(&context.view().await?)
            && let Err(error) = recovery_key::load(context, false).await
        {
            debug!(%error, "failed to load the recovery key");
        }

        let Some(number) = context.leading() else { return Ok(Next::Done) };
        let Some(serving) = serving else { return Ok(Next::After(Duration::from_secs(1))) };
        let (term, recorder) = leadership.get_or_insert_with(|| {
            let sink = LeaderSink { context: context.clone(), user: user(), manager: COMPONENT };
            (Term::new(context.clone(), number), Recorder::counted(sink, &context.name))
        });

        let client = serving.server.client().as_user(user(), COMPONENT).fenced(number).without_replies();
        let objects = Objects { client, recorder: recorder.clone() };
        let mut inventory = Inventory::load(context, context.view().await?)?;
        if let Err(error) = super::snapshots::sync(&inventory, &serving.server, &objects.client).await {
            debug!(%error, "failed to update a VolumeSnapshot");
        }

        match term.pass(&mut inventory, &objects).await {
            Ok(Progress::Continue) => Ok(Next::After(period(&inventory.cluster))),
            Ok(Progress::Reload) => Ok(Next::After(Duration::ZERO)),
            // The write that came first wakes this actor.
            Err(error) if error.is::<WriteRejected>() => Ok(Next::After(ACTIVE_PERIOD)),
            Err(error) => Err(error),
        }
    }
}

fn period(cluster: &Cluster) -> Duration {
    // Changes to pods do not wake this actor.
    let waits_for_pods = cluster.volumes.iter().any(|(name, volume)| {
        cluster.records[name].operation.as_ref().is_some_and(|operation| match operation.phase {
            Phase::Stopping => volume.hold.is_some() && operation.failure.is_none(),
            Phase::Finishing => operation.failure.is_none(),
            Phase::Copying | Phase::Installing => false,
        })
    });

    if waits_for_pods {
        STOPPING_PERIOD
    } else if cluster.records.len() > 1 {
        ACTIVE_PERIOD
    } else {
        IDLE_PERIOD
    }
}

impl Work for Coordinator {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.sync())
    }
}
