//! Publishes the API servers' CAs as the only ClusterTrustBundle of the signer `kubernetes.io/kube-apiserver-serving`.
//! Spec:
//! <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#kubernetes-signers>.

use api::kinds::cluster_trust_bundle::{API_SERVER_SIGNER, CLUSTER_TRUST_BUNDLE};
use api::kinds::signer_name;
use api_json::json;
use api_views::ClusterTrustBundle;
use jiff::Timestamp;
use sha2::{Digest, Sha256};

use crate::{Action, Change, Controller, Key, Kinds, Plan, Preconditions, Target, View, Watch};

/// The publisher. It has one key.
pub const CONTROLLER: Controller = Controller {
    name: "api-trust-bundle",
    account: "kube-apiserver-serving-clustertrustbundle-publisher",
    watches: &[Watch { kinds: Kinds::One(&CLUSTER_TRUST_BUNDLE), keys: published }],
    on_cluster_change: |_, keys| keys.push(Key::default()),
    reconcile,
};

/// How much of the contents' hash is in a bundle's name.
const HASH_BYTES: usize = 12;

fn published(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.name().starts_with(&signer_name::escape(API_SERVER_SIGNER)) {
        keys.push(Key::default());
    }
}

fn reconcile(view: &dyn View, _: &Key, _: Timestamp) -> Plan {
    let kind = &CLUSTER_TRUST_BUNDLE;
    let pem = &view.cluster().root_ca_pem;
    let is_served = view.catalog().by_resource(kind.group(), kind.version(), kind.plural()).is_some();
    if !is_served || pem.is_empty() {
        return Plan::default();
    }

    let name = bundle_name(pem);
    let spec = json!({ "signerName": API_SERVER_SIGNER, "trustBundle": pem });
    let actions = match view.cluster_trust_bundles().get("", &name) {
        None => {
            let object = json!({ "metadata": { "name": name }, "spec": spec });
            vec![Action::Create { kind: kind.clone(), namespace: String::new(), object }]
        }
        Some(current) if current.spec().trust_bundle() != pem => {
            let mut object = current.to_value();
            object["spec"] = spec;
            vec![Action::Update { kind: kind.clone(), part: "", object }]
        }
        // The others go last, so that pods always find a bundle.
        Some(_) => {
            let bundles = view.cluster_trust_bundles().selected("spec.signerName", API_SERVER_SIGNER);
            bundles.filter(|bundle| bundle.metadata().name() != name).filter_map(|bundle| delete(&bundle)).collect()
        }
    };

    Plan { actions, wake_at: None }
}

/// Returns upstream's name for the bundle with these contents.
fn bundle_name(pem: &str) -> String {
    let hash: String = Sha256::digest(pem)[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{}:{hash}", signer_name::escape(API_SERVER_SIGNER))
}

fn delete(bundle: &ClusterTrustBundle) -> Option<Action> {
    let bundle = bundle.as_value();
    if api::meta::is_being_deleted(bundle) {
        return None;
    }

    let target = Target::of(&CLUSTER_TRUST_BUNDLE, bundle);
    Some(Action::Delete { target, only: Preconditions::uid(bundle), propagation: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;

    #[test]
    fn replaces_other_bundles_of_its_signer_without_a_gap() {
        let current = bundle_name("PEM");
        let earlier = bundle_name("earlier");
        let bundle = |signer: &str, pem: &str| json!({ "spec": { "signerName": signer, "trustBundle": pem } });

        for (contents, verb, name) in
            [(None, "create", &current), (Some("edited"), "update", &current), (Some("PEM"), "delete", &earlier)]
        {
            let mut world = World::default()
                .with(&CLUSTER_TRUST_BUNDLE, "", &earlier, bundle(API_SERVER_SIGNER, "earlier"))
                .with(&CLUSTER_TRUST_BUNDLE, "", "example.com:a:b", bundle("example.com/a", "other"));
            if let Some(pem) = contents {
                world = world.with(&CLUSTER_TRUST_BUNDLE, "", &current, bundle(API_SERVER_SIGNER, pem));
            }

            let planned = world.planned(&CONTROLLER, &Key::default());
            let is_expected = |action: &str| action.starts_with(verb) && action.contains(name);
            assert!(matches!(&planned[..], [action] if is_expected(action)), "{verb}: {planned:?}");
        }
    }
}
