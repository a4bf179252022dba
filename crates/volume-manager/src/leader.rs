//! The actor that carries out each volume's next step on the leader.

mod budgets;
mod dispatch;
pub(crate) mod drain;
mod monitor;
mod objects;
mod refreshes;
mod stranded;
mod tasks;
mod term;

use std::time::Duration;

use api::kinds::secret::SECRET;
use api_client::events::Recorder;
use apiserver::object;
use auth::User;
use futures::future::BoxFuture;
use node_base::handles::events::LeaderSink;
use node_base::handles::{LocalApi, WriteRejected};
use pki::recovery_key::{self, RecoveryKeys};
use store::Scope;
use supervisor::{Error, Mailbox, Next, Rules, Work};
use tokio::sync::{Mutex, watch};
use tracing::debug;
use volume_core::{Cluster, Phase, Record, Stage, settings};

pub use self::dispatch::Dispatcher;
use self::objects::Objects;
use self::term::{Progress, Term};
use super::inventory::{Inventory, InventoryReader};
pub use super::snapshots::scope as snapshots_scope;
use super::survey::SurveyClient;

const COMPONENT: &str = "local-volume-controller";

/// The delay between passes while pods are being stopped, while there are volumes, and while there are none.
const STOPPING_PERIOD: Duration = Duration::from_millis(200);
const ACTIVE_PERIOD: Duration = Duration::from_secs(5);
const IDLE_PERIOD: Duration = Duration::from_secs(60);

/// The delay while a lease is running out, and while there are replicas. A shutdown leaves little time for a move.
const EXPIRING_PERIOD: Duration = Duration::from_millis(500);
const REPLICATING_PERIOD: Duration = Duration::from_secs(2);

/// The delay before checking again whether the leader's API server has started.
const API_WAIT: Duration = Duration::from_secs(1);

/// Returns the supervision settings for [`Coordinator`].
pub fn rules() -> Rules<()> {
    Rules { name: "local-volumes", deadline: Duration::from_secs(600), resync: None }
}

/// Returns the watch scope of the settings.
pub fn settings_scope() -> Scope {
    Scope { prefix: object::key(&SECRET, settings::NAMESPACE, settings::NAME), index: None }
}

fn user() -> User {
    User::new("system:mesh:local-volumes", &["system:masters"])
}

/// What the [`Coordinator`] is built from.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub api: LocalApi,
    pub inventory: InventoryReader,
    pub surveys: SurveyClient,
    pub dispatcher: Dispatcher,
    pub recovery_keys: Mailbox<RecoveryKeys>,
    /// Notified when a task or a survey has ended, which must wake this actor.
    pub task_ended_sender: watch::Sender<()>,
}

/// The actor.
pub struct Coordinator {
    handles: Handles,
    leadership: Mutex<Option<Leadership>>,
}

/// The state that exists only while this node is the leader.
struct Leadership {
    term: Term,
    recorder: Recorder,
}

impl Coordinator {
    /// Creates the actor. The supervisor calls this at the start and after each panic.
    pub fn new(handles: Handles) -> Self {
        Self { handles, leadership: Mutex::default() }
    }

    fn begin_term(&self, number: u64) -> Leadership {
        let Handles { api, inventory, surveys, dispatcher, task_ended_sender, .. } = self.handles.clone();
        let sink = LeaderSink { store: inventory.store, api, user: user(), manager: COMPONENT };

        Leadership {
            term: Term::new(number, dispatcher, surveys, task_ended_sender),
            recorder: Recorder::counted(sink, &inventory.node.name),
        }
    }

    /// Runs one pass over the volumes if this node is the leader, and returns when the next one is due.
    async fn sync(&self) -> Result<Next, Error> {
        let store = &self.handles.inventory.store;
        let mut leadership = self.leadership.lock().await;
        leadership.take_if(|leadership| store.leading() != Some(leadership.term.number));

        // Every voter keeps the key. If it is unusable, backups fail with the reason.
        let serving = self.handles.api.get();
        if serving.is_some()
            && recovery_key::exists(&store.view().await?)
            && let Err(error) = recovery_key::load(&self.handles.recovery_keys, false).await
        {
            debug!(%error, "failed to load the recovery key");
        }

        let Some(number) = store.leading() else { return Ok(Next::Done) };
        let Some(serving) = serving else { return Ok(Next::After(API_WAIT)) };
        let Leadership { term, recorder } = leadership.get_or_insert_with(|| self.begin_term(number));

        let client = serving.server.client().as_user(user(), COMPONENT).fenced(number).without_replies();
        let objects = Objects { client, recorder: recorder.clone() };
        let mut inventory = Inventory::load(&self.handles.inventory, store.view().await?)?;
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

/// Returns the delay until the next pass, which is shorter while something time-critical is in progress.
fn period(cluster: &Cluster) -> Duration {
    // Changes to pods do not wake this actor.
    let waits_for_pods = cluster.volumes.iter().any(|(name, volume)| {
        cluster.records[name].operation.as_ref().is_some_and(|operation| match operation.phase {
            Phase::Stopping => volume.hold.is_some() && operation.failure.is_none(),
            Phase::Finishing => operation.failure.is_none(),
            Phase::Copying | Phase::Installing => false,
        })
    });

    let is_expiring = |record: &Record| record.outage.as_ref().is_some_and(|outage| outage.stage == Stage::Expiring);
    let mut replicated = cluster.records.values().filter(|record| record.replica.is_some());

    // The cluster's state always has a record.
    let has_volumes = cluster.records.len() > 1;

    if waits_for_pods {
        STOPPING_PERIOD
    } else if replicated.clone().any(is_expiring) {
        EXPIRING_PERIOD
    } else if replicated.next().is_some() {
        REPLICATING_PERIOD
    } else if has_volumes {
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
