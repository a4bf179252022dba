//! Waits for a namespace's default ServiceAccount, so that a pod created right after its namespace is not rejected
//! before the controller has run. Upstream's admission plugin retries the same number of times.

use std::sync::Arc;
use std::time::Duration;

use api::kinds::Kind;
use api::kinds::namespace::NAMESPACE;
use api::kinds::pod::POD;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::meta;
use api_json::Value;
use api_views::Pod;
use store::Freshness;

use crate::object;
use crate::state::ServerState;

/// Number of lookups before admission proceeds without the ServiceAccount.
const MAX_ATTEMPTS: usize = 10;

const RETRY_DELAY: Duration = Duration::from_millis(150);

/// The ServiceAccount of a pod that does not specify one.
const DEFAULT: &str = "default";

/// Waits up to 1.5 s for the namespace's default ServiceAccount to exist, if the pod uses it.
pub async fn await_default(shared: &Arc<ServerState>, kind: &Kind, pod: &Value) {
    if kind.kind() != POD.kind() || !["", DEFAULT].contains(&Pod::of(pod).spec().service_account_name()) {
        return;
    }

    let account = object::key(&SERVICE_ACCOUNT, meta::namespace(pod), DEFAULT);
    let namespace = object::key(&NAMESPACE, "", meta::namespace(pod));
    for _ in 0..MAX_ATTEMPTS {
        let Ok(view) = shared.storage.read(Freshness::Any).await else { return };
        if view.get(&account).is_some() || view.get(&namespace).is_none() {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}
