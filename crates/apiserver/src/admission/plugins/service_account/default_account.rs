//! Waits for a namespace's default ServiceAccount, so that a pod created right after its namespace is not rejected
//! before the controller has run. Upstream's admission plugin retries the same number of times.

use std::{sync::Arc, time::Duration};

use api::{
    kinds::{Kind, namespace::NAMESPACE, pod::POD, read::text, service_account::SERVICE_ACCOUNT},
    meta,
};
use serde_json::Value;
use store::Freshness;

use crate::{object, state::ServerState};

/// Number of lookups before admission proceeds without the ServiceAccount.
const LOOKS: usize = 10;

const PAUSE: Duration = Duration::from_millis(150);

/// The ServiceAccount of a pod that does not specify one.
const DEFAULT: &str = "default";

/// Waits up to 1.5 s for the namespace's default ServiceAccount to exist, if the pod uses it.
pub async fn await_default(shared: &Arc<ServerState>, kind: &Kind, pod: &Value) {
    if kind.kind != POD.kind || !["", DEFAULT].contains(&text(pod, "/spec/serviceAccountName")) {
        return;
    }
    let (account, namespace) = (
        object::key(&SERVICE_ACCOUNT, meta::namespace(pod), DEFAULT),
        object::key(&NAMESPACE, "", meta::namespace(pod)),
    );
    for _ in 0..LOOKS {
        let Ok(view) = shared.storage.read(Freshness::Any).await else { return };
        if view.get(&account).is_some() || view.get(&namespace).is_none() {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
}
