//! Polls aggregated API servers for their discovery documents, and sets the `Available` condition of each APIService.
//!
//! Each API server probes independently and writes only changes, so servers disagree only briefly.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::api_service::{API_SERVICE, AVAILABLE};
use api_json::json;
use futures::StreamExt;
use futures::future::join_all;
use store::{Freshness, Scope, View};
use tokio::time::sleep;

use super::conditions::set_condition;
use crate::state::ServerState;
use crate::state::catalog::GroupDiscovery;
use crate::{object, resource_metrics};

/// Probe interval while all extension servers are available.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Probe interval while any extension server is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Keeps the registry, discovery and the `Available` conditions in sync with the store and the extension servers.
pub(crate) async fn run_sync(shared: Arc<ServerState>) {
    let scope = Scope { prefix: object::prefix(&API_SERVICE, ""), index: None };
    loop {
        let Ok(view) = shared.storage.read(Freshness::Any).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        shared.aggregation.refresh(&view);

        // The watch starts at the revision that was read, so a change during the probes is not missed.
        let changes = shared.storage.watch(scope.clone(), view.revision());
        let wait = tokio::select! {
            wait = probe_all(&shared, &view) => wait,
            () = shared.closing.cancelled() => return,
        };

        let changed = async {
            match changes {
                Ok(mut changes) => _ = changes.next().await,
                Err(_) => sleep(RETRY_INTERVAL).await,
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

/// Probes all extension servers, and updates discovery and their conditions. Returns the delay until the next probe, or
/// `None` if there is no server to probe.
async fn probe_all(shared: &Arc<ServerState>, view: &View) -> Option<Duration> {
    let remotes = shared.aggregation.0.load_full();
    let results = join_all(remotes.iter().map(|remote| remote.discover(shared))).await;

    let mut discovered: Vec<GroupDiscovery> = Vec::new();
    discovered.extend(remotes.iter().zip(&results).map(|(remote, result)| GroupDiscovery {
        group: remote.group.clone(),
        version: remote.version.clone(),
        resources: result.as_ref().ok().map(|(resources, _)| resources.clone()),
        is_addition: false,
        document: result.as_ref().ok().and_then(|(_, document)| document.clone()),
    }));

    // An APIService for `metrics.k8s.io` takes precedence over the built-in API.
    discovered.extend(resource_metrics::discovery(&discovered));
    shared.catalogs.set_extensions(discovered);

    for (remote, result) in remotes.iter().zip(&results) {
        update_availability(shared, view, &remote.name, result.as_ref().err()).await;
    }

    let wait = if results.iter().all(Result::is_ok) { PROBE_INTERVAL } else { RETRY_INTERVAL };
    (!remotes.is_empty()).then_some(wait)
}

/// Updates the `Available` condition of an APIService if it changed. `why` is the probe's error, if it failed.
async fn update_availability(shared: &Arc<ServerState>, view: &View, name: &str, why: Option<&String>) {
    let Some(record) = view.get(&object::key(&API_SERVICE, "", name)) else { return };
    let mut service = object::decode(record);
    let (status, reason, message) = match why {
        None => ("True", "Passed", "all checks passed"),
        Some(why) if why.contains("not found") => ("False", "ServiceNotFound", why.as_str()),
        Some(why) if why.contains("no endpoints") => ("False", "MissingEndpoints", why.as_str()),
        Some(why) => ("False", "FailedDiscoveryCheck", why.as_str()),
    };

    let desired = json!({ "type": AVAILABLE, "status": status, "reason": reason, "message": message });
    set_condition(shared, &API_SERVICE, &mut service, desired).await;
}
