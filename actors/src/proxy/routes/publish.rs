//! Computes routes and certificates from a voter's state, and updates them incrementally.

use std::sync::Arc;
use std::time::Duration;

use api::catalog::Catalog;
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::INGRESS_CLASS;
use api::kinds::namespace::NAMESPACE;
use api::kinds::network_policy::NETWORK_POLICY;
use api::kinds::node::NODE;
use api::kinds::secret::SECRET;
use api::kinds::service::SERVICE;
use apiserver::object;
use controllers::gateway::key;
use futures::StreamExt;
use futures::stream::select_all;
use imbl::ordmap::DiffItem;
use ingress_routes::gateway::{GROUP, PLURALS};
use ingress_routes::ingress::MIDDLEWARE_GROUPS;
use network_policy::cluster;
use store::{Freshness, Scope, Storage, View};
use supervisor::Error;

use super::claims::{CLAIMS, ClaimWriter, ENFORCED};
use super::reader::{PendingChanges, RouteReader};
use super::{classes, custom_dns, ingresses, workers};
use crate::context::Context;
use crate::controllers::Queues;
use crate::controllers::snapshot::{Snapshot, SnapshotCache};

/// How often a voter checks whether it should store or release host claims, while there are any.
const CLAIMS_PERIOD: Duration = Duration::from_secs(1);

/// Publishes until the watches end.
pub(super) async fn run(context: &Context, queues: &Queues) -> Result<(), Error> {
    let mut catalogs = context.api.borrow().as_ref().ok_or("the API server stopped")?.server.catalog();
    let mut defined = of_gateways(&catalogs.borrow_and_update());
    let mut view = context.view().await?;
    let kinds =
        [&INGRESS, &INGRESS_CLASS, &SECRET, &SERVICE, &NAMESPACE, &NETWORK_POLICY].map(|kind| object::prefix(kind, ""));
    // Watch whole API groups, to cover kinds that are defined later.
    let groups = [GROUP, cluster::GROUP].map(|group| format!("{group}/").into());
    let own = [CLAIMS, ENFORCED, membership::keys::MEMBERS].map(Into::into);
    let middlewares = ["middlewares", "serverstransports", "tlsoptions"]
        .into_iter()
        .flat_map(|plural| MIDDLEWARE_GROUPS.map(|group| api::key::resource(group, plural).into()))
        .collect::<Vec<_>>();
    let single = [object::prefix(&NODE, ""), ingresses::settings_key(), custom_dns::key()];
    let prefixes = kinds.into_iter().chain(groups).chain(own).chain(middlewares).chain(single);
    let prefixes = prefixes.chain(classes::route_prefixes().map(Into::into));
    let watch = |prefix| context.raft.watch(Scope { prefix, index: None }, view.revision());
    let mut changes = select_all(prefixes.map(watch).collect::<Result<Vec<_>, _>>()?);
    let (mut reader, cache) = (RouteReader::default(), SnapshotCache::default());
    let (mut changed, mut writer) = (PendingChanges::all(&view), ClaimWriter::default());
    loop {
        if !changed.is_empty() {
            publish(context, queues, &mut reader, &cache, &view, std::mem::take(&mut changed));
        }
        // Until the API server has loaded the Gateway API's kinds, the claims of their objects are unknown.
        let is_pending = knows_all_kinds(&view, &defined) && writer.write(context, &reader.registry).await;
        tokio::select! {
            () = tokio::time::sleep(CLAIMS_PERIOD), if is_pending => {}
            batch = changes.next() => {
                let Some(batch) = batch else { return Err("the watches ended".into()) };
                let batch = batch?;
                batch.iter().for_each(|event| reader.on_event(event, &mut changed));
                if let Some(last) = batch.last().filter(|_| !changed.is_empty()) {
                    // Watches are notified before views are updated.
                    view = context.raft.read(Freshness::AtLeast(last.revision)).await?;
                }
            }
            ended = catalogs.changed() => {
                ended?;
                let now = of_gateways(&catalogs.borrow_and_update());
                if now != defined {
                    // Objects that were skipped may now be of a known kind.
                    defined = now;
                    view = context.view().await?;
                    (reader, changed) = (RouteReader::default(), PendingChanges::all(&view));
                }
            }
        }
    }
}

/// Returns the served Gateway API kinds.
fn of_gateways(catalog: &Catalog) -> Vec<&'static str> {
    catalog.stored().filter(|kind| kind.group == GROUP).map(|kind| kind.plural).collect()
}

fn knows_all_kinds(view: &View, defined: &[&str]) -> bool {
    let is_unused = |plural: &str| view.range(&format!("{GROUP}/{plural}/"), None).next().is_none();
    PLURALS.iter().all(|plural| defined.contains(plural) || is_unused(plural))
}

fn publish(
    context: &Context,
    queues: &Queues,
    reader: &mut RouteReader,
    cache: &SnapshotCache,
    view: &View,
    changed: PendingChanges,
) {
    if changed.workers {
        let excluded = context.members(view).into_iter().filter(|member| !workers::may_serve(view, member));
        reader.exclude(excluded.map(|member| member.name.clone()).collect());
    }
    let mut status_changed = reader.read(view, &Snapshot::new(view.clone(), context, cache, None), changed);
    let known = context.gateway_evaluator.borrow().findings.clone();
    let other_contests = known.contested_hosts != reader.evaluator.findings.contested_hosts
        || known.misdirected_hosts != reader.evaluator.findings.misdirected_hosts;
    // Subscribers wait only for the excluded nodes to change.
    let other_nodes = context.gateway_evaluator.send_if_modified(|known| {
        let is_changed = known.findings.excluded_nodes != reader.evaluator.findings.excluded_nodes;
        status_changed.extend(known.findings.ingresses.diff(&reader.evaluator.findings.ingresses).map(|change| {
            let (DiffItem::Add(name, _) | DiffItem::Update { new: (name, _), .. } | DiffItem::Remove(name, _)) = change;
            ingress_routes::gateway::Key { plural: INGRESS.plural, name: name.clone() }
        }));
        known.clone_from(&reader.evaluator);
        is_changed
    });
    context.requested_certificates.send_if_modified(|known| {
        let is_changed = *known != reader.requested;
        known.clone_from(&reader.requested);
        is_changed
    });
    context.routes.send_if_modified(|known| {
        let is_changed = known.as_ref().is_none_or(|known| !known.ptr_eq(&reader.published));
        *known = Some(Arc::new(reader.published.clone()));
        is_changed
    });
    // Enqueue status updates, which the leader writes.
    for one in status_changed {
        match one.plural == INGRESS.plural {
            true => queues.refresh("ingress", controllers::Key::new(one.name.namespace, one.name.name)),
            false => queues.refresh("gateway", key(one.plural, &one.name)),
        }
    }
    if other_nodes || other_contests {
        ["ingress", "gateway"].into_iter().for_each(|name| queues.refresh(name, controllers::Key::new("", "")));
    }
}
