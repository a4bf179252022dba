//! Deletes old PodCertificateRequests, whatever their state. A kubelet that still needs a certificate requests it again.
//! Spec:
//! <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#pod-certificate-requests>.

use api::kinds::pod_certificate_request::POD_CERTIFICATE_REQUEST;
use api::meta;
use jiff::{SignedDuration, Timestamp};

use crate::{Action, Controller, Key, Kinds, Plan, Preconditions, Target, View, Watch, change};

/// The PodCertificateRequest cleaner.
pub const CONTROLLER: Controller = Controller {
    name: "pod-certificate-cleaner",
    account: "podcertificaterequestcleaner",
    watches: &[Watch { kinds: Kinds::One(&POD_CERTIFICATE_REQUEST), keys: change::itself }],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// How long a signer and a kubelet have to complete a request, as upstream.
const RETENTION: SignedDuration = SignedDuration::from_mins(15);

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let Some(request) = view.pod_certificate_requests().get(&key.namespace, &key.name) else { return Plan::default() };
    let Some(created_at) = meta::parse_time(request.metadata().creation_timestamp()) else { return Plan::default() };
    if meta::is_being_deleted(request.as_value()) {
        return Plan::default();
    }

    let expires_at = view.rebase(created_at).saturating_add(RETENTION).unwrap_or(Timestamp::MAX);
    if expires_at > now {
        return Plan { actions: Vec::new(), wake_at: Some(expires_at) };
    }

    let target = Target::of(&POD_CERTIFICATE_REQUEST, request.as_value());
    let only = Preconditions::uid(request.as_value());
    Plan { actions: vec![Action::Delete { target, only, propagation: None }], wake_at: None }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;
    use crate::world::World;

    #[test]
    fn deletes_requests_after_15_minutes() {
        let request = json!({ "metadata": { "creationTimestamp": "1970-01-01T00:01:40Z" } });
        let world = |now| World::default().at(now).with(&POD_CERTIFICATE_REQUEST, "n", "r", request.clone());
        let key = Key::new("n", "r");

        let early = world(999).plan(&CONTROLLER, &key);
        assert!(early.actions.is_empty());
        assert_eq!(early.wake_at.map(Timestamp::as_second), Some(1000));
        assert_eq!(world(1000).planned(&CONTROLLER, &key), ["delete podcertificaterequests n/r "]);
    }
}
