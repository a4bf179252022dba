//! ServiceAccount and its `token` subresource. Spec:
//! <https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/service-account-v1/>.

use api_json::Value;

use super::columns::{AGE, NAME};
use super::{ALL_VERBS, BuiltIn, CREATE, Hooks, Kind, NameRule, OWNER_INDEXES, Storage, Subresource, writable};

/// Core v1 ServiceAccount.
pub static SERVICE_ACCOUNT: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "ServiceAccount",
    list_kind: "ServiceAccountList",
    plural: "serviceaccounts",
    singular: "serviceaccount",
    short_names: &["sa"],
    categories: &[],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[TOKEN],
    type_name: "io.k8s.api.core.v1.ServiceAccount",
    storage: Some(Storage { prefix: "core/serviceaccounts", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: &[NAME, AGE],
    hooks: Hooks {
        prepare_create: |account, _| keep_secret_names(account),
        prepare_update: |account, _| keep_secret_names(account),
        ..Hooks::NONE
    },
});

const TOKEN: Subresource = Subresource {
    name: "token",
    group: "authentication.k8s.io",
    version: "v1",
    kind: "TokenRequest",
    type_name: "io.k8s.api.authentication.v1.TokenRequest",
    verbs: CREATE,
    writable: writable::NOTHING,
    complete: |_, _| {},
};

/// Reduces each entry of `secrets` to its name.
fn keep_secret_names(account: &mut Value) {
    let secrets = account.get_mut("secrets").and_then(Value::as_array_mut).into_iter().flatten();
    secrets.filter_map(Value::as_object_mut).for_each(|secret| secret.retain(|field, _| field == "name"));
}
