//! The RBAC and node authorizer indexes, and the task that keeps them in sync with the store.

use std::sync::Arc;
use std::time::Duration;

use api::meta;
use auth::decision::{AlwaysAllowed, Masters, MetricsAuthorizer};
use auth::node::{NodeAuthorizer, NodeIndex, static_rules};
use auth::rbac::{RbacIndex, Rule};
use auth::{Attributes, Authorizer, AuthzResult, Chain};
use futures::{FutureExt, StreamExt, stream};
use parking_lot::RwLock;
use store::{Event, Freshness, Scope, View};
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::warn;

use super::ServerState;
use crate::object;
use crate::status::ApiError;

/// Key prefix of all RBAC objects.
const PREFIX: &str = "rbac.authorization.k8s.io/";

/// Key prefix of pods, which determine what a node may access.
const PODS: &str = "core/pods/";

/// Key prefix of PersistentVolumes, which reference their claims.
const VOLUMES: &str = "core/persistentvolumes/";

/// Key prefix of VolumeAttachments.
const ATTACHMENTS: &str = "storage.k8s.io/volumeattachments/";

/// Key prefix of ResourceSlices.
const SLICES: &str = "resource.k8s.io/resourceslices/";

/// Key prefix of PodCertificateRequests.
const CERTIFICATE_REQUESTS: &str = "certificates.k8s.io/podcertificaterequests/";

/// Delay before the indexes are rebuilt after a store watch ends.
const REBUILD_DELAY: Duration = Duration::from_millis(200);

/// The authorizers and their indexes, which may lag slightly behind the store.
#[derive(Debug)]
pub struct Authorizers {
    index: RwLock<RbacIndex>,
    nodes: RwLock<NodeIndex>,
    node_rules: Vec<Rule>,
    built: watch::Sender<bool>,
    /// Counts requests to sync the indexes with the local store. `completed_syncs` is the last request that was
    /// fulfilled.
    requested_syncs: watch::Sender<u64>,
    completed_syncs: watch::Sender<u64>,
}

impl Default for Authorizers {
    fn default() -> Self {
        Self {
            index: RwLock::default(),
            nodes: RwLock::default(),
            node_rules: static_rules(),
            built: watch::Sender::new(false),
            requested_syncs: watch::Sender::new(0),
            completed_syncs: watch::Sender::new(0),
        }
    }
}

impl Authorizers {
    /// Waits until the indexes have been built for the first time.
    pub async fn built(&self) {
        let mut built = self.built.subscribe();
        _ = built.wait_for(|built| *built).await;
    }

    /// Returns whether the indexes have been built.
    #[must_use]
    pub fn is_built(&self) -> bool {
        *self.built.borrow()
    }

    /// Runs the authorizer chain.
    #[must_use]
    pub fn authorize(&self, request: &Attributes<'_>) -> AuthzResult {
        self.with(|_, chain| chain.authorize(request))
    }

    /// Calls `run` with the RBAC index and the authorizer chain.
    pub fn with<T>(&self, run: impl FnOnce(&RbacIndex, &dyn Authorizer) -> T) -> T {
        let index = self.index.read();
        let nodes = self.nodes.read();
        let node = NodeAuthorizer { index: &nodes, rules: &self.node_rules };
        run(&index, &Chain(&[&Masters, &AlwaysAllowed, &node, &MetricsAuthorizer(&*index), &*index]))
    }

    /// Calls `run` with the index of the objects that each node uses.
    pub fn with_nodes<T>(&self, run: impl FnOnce(&NodeIndex) -> T) -> T {
        run(&self.nodes.read())
    }

    /// Waits until the indexes reflect everything that was in the store when this was called.
    pub(crate) async fn caught_up(&self) {
        let mut sync_id = 0;
        self.requested_syncs.send_modify(|counter| {
            *counter += 1;
            sync_id = *counter;
        });
        _ = self.completed_syncs.subscribe().wait_for(|reached| *reached >= sync_id).await;
    }

    /// Applies a store event to the index that tracks its kind.
    fn apply(&self, event: &Event) {
        let object = object::decode(event.subject());
        let namespace = meta::namespace(&object);
        let name = meta::name(&object);
        let key = &event.subject().key;
        let exists = event.new.is_some();

        match (key.starts_with(PODS), key.starts_with(VOLUMES)) {
            (true, _) if exists => self.nodes.write().put(&object),
            (true, _) => self.nodes.write().remove(namespace, name),
            (_, true) if exists => self.nodes.write().put_volume(&object),
            (_, true) => self.nodes.write().remove_volume(name),
            _ if key.starts_with(ATTACHMENTS) && exists => self.nodes.write().put_attachment(&object),
            _ if key.starts_with(ATTACHMENTS) => self.nodes.write().remove_attachment(name),
            _ if key.starts_with(SLICES) && exists => self.nodes.write().put_slice(&object),
            _ if key.starts_with(SLICES) => self.nodes.write().remove_slice(name),
            _ if key.starts_with(CERTIFICATE_REQUESTS) && exists => self.nodes.write().put_certificate_request(&object),
            _ if key.starts_with(CERTIFICATE_REQUESTS) => {
                self.nodes.write().remove_certificate_request(namespace, name)
            }
            _ if exists => _ = self.index.write().put(&object),
            _ => self.index.write().remove(meta::kind(&object), namespace, name),
        }
    }
}

/// Keeps the indexes in sync with the store until the server stops.
pub(crate) async fn run_sync(shared: Arc<ServerState>) {
    let mut warned = false;
    loop {
        let started = Instant::now();
        tokio::select! {
            // A shutdown also ends the watches, which is no reason for a warning.
            biased;
            () = shared.closing.cancelled() => return,
            outcome = sync_until_error(&shared) => if let Err(error) = outcome {
                // Warn only once per series of consecutive failures.
                warned &= started.elapsed() < REBUILD_DELAY;
                if !std::mem::replace(&mut warned, true) {
                    warn!(%error, "rebuilding the RBAC index");
                }
            },
        }
        tokio::time::sleep(REBUILD_DELAY).await;
    }
}

/// Rebuilds the indexes, and then applies store events to them. Returns `Ok` if the watches end without an error.
async fn sync_until_error(shared: &ServerState) -> Result<(), ApiError> {
    let rules = &shared.authorizers;
    let mut sync_requests = rules.requested_syncs.subscribe();
    let view = shared.storage.read(Freshness::Any).await?;
    // The watches start at the revision of the view, so no change falls between the two.
    let watch = |prefix: &str| shared.storage.watch(Scope { prefix: prefix.into(), index: None }, view.revision());
    let watches = [PREFIX, PODS, VOLUMES, ATTACHMENTS, SLICES, CERTIFICATE_REQUESTS].into_iter().map(watch);
    let mut events = stream::select_all(watches.collect::<Result<Vec<_>, _>>()?);

    let (index, nodes) = tokio::task::spawn_blocking(move || indexes(&view)).await.map_err(ApiError::internal)?;
    *rules.index.write() = index;
    *rules.nodes.write() = nodes;
    rules.built.send_replace(true);

    loop {
        // The store delivers events before it exposes the state that contains them. Draining the queued events
        // therefore brings the indexes up to date.
        let sync_id = *sync_requests.borrow_and_update();
        while let Some(batch) = events.next().now_or_never() {
            let Some(batch) = batch else { return Ok(()) };
            batch?.iter().for_each(|event| rules.apply(event));
        }

        rules.completed_syncs.send_if_modified(|reached| std::mem::replace(reached, sync_id) != sync_id);
        tokio::select! {
            batch = events.next() => match batch {
                Some(batch) => batch?.iter().for_each(|event| rules.apply(event)),
                None => return Ok(()),
            },
            _ = sync_requests.changed() => {}
        }
    }
}

/// Builds both indexes. Takes seconds in a large cluster.
fn indexes(view: &View) -> (RbacIndex, NodeIndex) {
    let mut index = RbacIndex::new();
    let mut nodes = NodeIndex::new();
    view.range(PREFIX, None).for_each(|record| _ = index.put(&object::decode(record)));
    view.range(PODS, None).for_each(|record| nodes.put(&object::decode(record)));
    view.range(VOLUMES, None).for_each(|record| nodes.put_volume(&object::decode(record)));
    view.range(ATTACHMENTS, None).for_each(|record| nodes.put_attachment(&object::decode(record)));
    view.range(SLICES, None).for_each(|record| nodes.put_slice(&object::decode(record)));
    view.range(CERTIFICATE_REQUESTS, None).for_each(|record| nodes.put_certificate_request(&object::decode(record)));
    (index, nodes)
}
