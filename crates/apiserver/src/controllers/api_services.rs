//! Polls aggregated API servers for their discovery documents, and sets the `Available` condition of each APIService.

use std::{sync::Arc, time::Duration};

use api::kinds::api_service::{API_SERVICE, AVAILABLE};
use futures::{StreamExt, future::join_all};
use serde_json::json;
use store::{Freshness, Scope, View};
use tokio::time::sleep;

use super::conditions::tell;
use crate::{
    object, resource_metrics,
    state::{ServerState, catalog::Offer},
};

/// Probe interval while all extension servers are available.
const PERIOD: Duration = Duration::from_secs(30);

/// Probe interval while any extension server is unavailable.
const IMPATIENT: Duration = Duration::from_secs(2);

/// Keeps the registry, discovery and the `Available` conditions in sync with the store and the extension servers.
pub(crate) async fn follow(shared: Arc<ServerState>) {
    let scope = Scope { prefix: object::prefix(&API_SERVICE, ""), index: None };
    loop {
        let Ok(view) = shared.storage.read(Freshness::Any).await else {
            sleep(IMPATIENT).await;
            continue;
        };
        shared.aggregation.refresh(&view);
        let news = shared.storage.watch(scope.clone(), view.revision());
        let wait = tokio::select! {
            wait = look(&shared, &view) => wait,
            () = shared.closing.cancelled() => return,
        };
        let changed = async {
            match news {
                Ok(mut news) => _ = news.next().await,
                Err(_) => sleep(IMPATIENT).await,
            }
        };
        let due = async {
            match wait {
                Some(wait) => sleep(wait).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = changed => {}
            () = due => {}
            () = shared.closing.cancelled() => return,
        }
    }
}

/// Probes all extension servers. Returns the delay until the next probe.
async fn look(shared: &Arc<ServerState>, view: &View) -> Option<Duration> {
    let all = shared.aggregation.0.load_full();
    let told = join_all(all.iter().map(|remote| remote.look(shared))).await;
    let mut offers: Vec<Offer> = Vec::new();
    offers.extend(all.iter().zip(&told).map(|(remote, told)| Offer {
        group: remote.group.clone(),
        version: remote.version.clone(),
        resources: told.as_ref().ok().map(|(resources, _)| resources.clone()),
        document: told.as_ref().ok().and_then(|(_, document)| document.clone()),
    }));
    let own = resource_metrics::offer();
    if !offers.iter().any(|offer| (&offer.group, &offer.version) == (&own.group, &own.version)) {
        offers.push(own);
    }
    shared.catalogs.tell(offers);
    for (remote, told) in all.iter().zip(&told) {
        note(shared, view, &remote.name, told.as_ref().err()).await;
    }
    let wait = if told.iter().all(Result::is_ok) { PERIOD } else { IMPATIENT };
    (!all.is_empty()).then_some(wait)
}

/// Updates the `Available` condition of an APIService if it changed.
async fn note(shared: &Arc<ServerState>, view: &View, name: &str, why: Option<&String>) {
    let Some(record) = view.get(&object::key(&API_SERVICE, "", name)) else { return };
    let mut one = object::decode(record);
    let (status, reason, message) = match why {
        None => ("True", "Passed", "all checks passed"),
        Some(why) if why.contains("not found") => ("False", "ServiceNotFound", why.as_str()),
        Some(why) if why.contains("no endpoints") => ("False", "MissingEndpoints", why.as_str()),
        Some(why) => ("False", "FailedDiscoveryCheck", why.as_str()),
    };
    let told = json!({ "type": AVAILABLE, "status": status, "reason": reason, "message": message });
    tell(shared, &API_SERVICE, &mut one, told).await;
}
