//! Computes routes and certificates from a voter's state, and updates them incrementally.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::namespace::NAMESPACE;
use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::node::NODE;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use apiserver::object;
use cluster_view::snapshot::{Snapshot, SnapshotCache, SnapshotSources};
use controllers::gateway::key;
use futures::StreamExt;
use futures::stream::SelectAll;
use imbl::ordmap::DiffItem;
use ingress_core::gateway::{GROUP, GatewayEvaluator, Key, PLURALS};
use ingress_core::ingress::MIDDLEWARE_GROUPS;
use network_policy::cluster;
use node_base::handles::{HOST_CLAIMS, LocalApi, Members, RequestedCertificates, Store};
use store::{Freshness, Scope, Storage, View};
use supervisor::Error;
use tokio::sync::watch;

use super::claims::{ClaimWriter, ENFORCED};
use super::reader::{PendingChanges, RouteReader};
use super::{RoutesSender, classes, workers};
use crate::controllers::Queues;

/// How often a voter checks whether it should store or release host claims, while there are any.
const CLAIMS_PERIOD: Duration = Duration::from_secs(1);

/// The most transactions that are read before routes are published again.
const TRANSACTIONS_MAX: usize = 4096;

#[derive(Clone)]
pub(crate) struct Publisher {
    pub(crate) store: Store,
    pub(crate) api: LocalApi,
    pub(crate) members: Members,
    pub(crate) snapshot_sources: SnapshotSources,
    /// The controllers' queues, because the controllers write the objects' statuses.
    pub(crate) queues: Queues,
    pub(crate) gateway_evaluator_sender: watch::Sender<GatewayEvaluator>,
    pub(crate) requested_certificates_sender: watch::Sender<Arc<RequestedCertificates>>,
}

impl Publisher {
    /// Publishes until the watches end.
    pub(super) async fn run(&self, routes: &RoutesSender) -> Result<(), Error> {
        let mut catalogs = self.api.borrow().as_ref().ok_or("the API server stopped")?.server.catalog();
        let mut defined = gateway_plurals(&catalogs.borrow_and_update());

        let mut view = self.store.view().await?;
        let mut watches = SelectAll::new();
        for prefix in watched_prefixes() {
            watches.push(self.store.raft.watch(Scope { prefix, index: None }, view.revision())?);
        }

        // A round visits every claim, and writes again those that it has not read back. So it takes all waiting events.
        let mut watches = watches.ready_chunks(TRANSACTIONS_MAX);

        let cache = SnapshotCache::default();
        let mut reader = RouteReader::default();
        let mut claims = ClaimWriter::default();
        let mut changed = PendingChanges::all(&view);
        loop {
            if !changed.is_empty() {
                let status_changed = self.read(&mut reader, &cache, &view, std::mem::take(&mut changed));
                let previous = self.gateway_evaluator_sender.borrow().clone();
                self.publish(&reader, routes);
                self.enqueue_statuses(&previous, &reader.evaluator, status_changed);
            }

            // Until the API server has loaded the Gateway API's kinds, the claims of their objects are unknown.
            let has_pending_claims =
                knows_all_kinds(&view, &defined) && claims.write(&self.store, &reader.registry).await;

            tokio::select! {
                () = tokio::time::sleep(CLAIMS_PERIOD), if has_pending_claims => {}
                batches = watches.next() => {
                    let mut newest = view.revision();
                    for batch in batches.ok_or("the watches ended")? {
                        for event in batch?.iter() {
                            reader.on_event(event, &mut changed);
                            newest = newest.max(event.revision);
                        }
                    }

                    if !changed.is_empty() {
                        // Watches are notified before views are updated.
                        view = self.store.raft.read(Freshness::AtLeast(newest)).await?;
                    }
                }
                result = catalogs.changed() => {
                    result?;
                    let served = gateway_plurals(&catalogs.borrow_and_update());
                    if served != defined {
                        // Objects that were skipped may now be of a known kind.
                        defined = served;
                        view = self.store.view().await?;
                        reader = RouteReader::default();
                        changed = PendingChanges::all(&view);
                    }
                }
            }
        }
    }

    /// Rereads the changed objects. Returns those whose status may have changed.
    fn read(
        &self,
        reader: &mut RouteReader,
        cache: &SnapshotCache,
        view: &View,
        changed: PendingChanges,
    ) -> BTreeSet<Key> {
        if changed.workers {
            let excluded = self.members.in_view(view).into_iter().filter(|member| !workers::may_serve(view, member));
            reader.exclude(excluded.map(|member| member.name.clone()).collect());
        }

        reader.read(view, &Snapshot::new(view.clone(), &self.snapshot_sources, cache, None), changed)
    }

    /// Shows the reader's results to the other actors.
    fn publish(&self, reader: &RouteReader, routes: &RoutesSender) {
        // Subscribers wait only for the excluded nodes to change.
        self.gateway_evaluator_sender.send_if_modified(|evaluator| {
            let is_changed = evaluator.findings.excluded_nodes != reader.evaluator.findings.excluded_nodes;
            evaluator.clone_from(&reader.evaluator);
            is_changed
        });

        self.requested_certificates_sender.send_if_modified(|requested| {
            let is_changed = *requested != reader.requested;
            requested.clone_from(&reader.requested);
            is_changed
        });

        routes.send_if_modified(|published| {
            let is_changed = published.as_ref().is_none_or(|published| !published.ptr_eq(&reader.published));
            *published = Some(Arc::new(reader.published.clone()));
            is_changed
        });
    }

    /// Enqueues status updates for `objects`, and for those whose findings have changed. The leader writes them.
    fn enqueue_statuses(&self, old: &GatewayEvaluator, new: &GatewayEvaluator, mut objects: BTreeSet<Key>) {
        if old.has_routes() != new.has_routes() || old.findings.excluded_nodes != new.findings.excluded_nodes {
            self.queues.refresh(controllers::ingress_service::CONTROLLER.name, controllers::Key::default());
        }

        let old = &old.findings;
        let new = &new.findings;
        for change in old.ingresses.diff(&new.ingresses) {
            let (DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } | DiffItem::Remove(name, _)) = change;
            objects.insert(Key { plural: INGRESS.plural(), name: name.clone() });
        }

        for Key { plural, name } in objects {
            if plural == INGRESS.plural() {
                self.queues.refresh("ingress", controllers::Key::new(name.namespace, name.name));
            } else {
                self.queues.refresh("gateway", key(plural, &name));
            }
        }

        let affects_all = old.excluded_nodes != new.excluded_nodes
            || old.contested_hosts != new.contested_hosts
            || old.misdirected_hosts != new.misdirected_hosts;
        if affects_all {
            self.queues.refresh("ingress", controllers::Key::new("", ""));
            self.queues.refresh("gateway", controllers::Key::new("", ""));
        }
    }
}

/// Returns the parts of the store that the routes depend on.
fn watched_prefixes() -> Vec<store::Key> {
    let kinds = [&CONFIG_MAP, &INGRESS, &INGRESS_CLASS, &SECRET, &SERVICE, &NAMESPACE, &NETWORK_POLICY, &NODE];
    let mut prefixes = Vec::from(kinds.map(|kind| object::prefix(kind, "")));
    prefixes.extend([HOST_CLAIMS, ENFORCED, membership_core::keys::MEMBERS].map(Into::into));

    // Watch whole API groups, to cover kinds that are defined later.
    prefixes.extend([GROUP, cluster::GROUP].map(|group| format!("{group}/").into()));

    for plural in ["middlewares", "serverstransports", "tlsoptions"] {
        prefixes.extend(MIDDLEWARE_GROUPS.map(|group| api::key::resource(group, plural).into()));
    }
    prefixes.extend(classes::route_prefixes().map(Into::into));
    prefixes
}

/// Returns the served Gateway API kinds.
fn gateway_plurals(catalog: &Catalog) -> Vec<String> {
    catalog.stored().filter(|kind| kind.group() == GROUP).map(|kind| kind.plural().to_owned()).collect()
}

/// Returns whether every Gateway API kind that has stored objects is among the `defined` ones.
fn knows_all_kinds(view: &View, defined: &[String]) -> bool {
    let is_unused = |plural: &str| view.range(&format!("{GROUP}/{plural}/"), None).next().is_none();
    PLURALS.iter().all(|plural| defined.iter().any(|known| known == plural) || is_unused(plural))
}
