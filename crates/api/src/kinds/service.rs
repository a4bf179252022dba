//! Service. [`fields`] has accessors, and [`families`] has the IP family rules. The API server allocates cluster IPs
//! and node ports, because that needs cluster state.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/service-resources/service-v1/>.

use super::{
    ALL_VERBS, BuiltIn, Hooks, Kind, NameRule, OWNER_INDEXES, SelectableField, Storage, Subresource, writable,
};

mod columns;
mod default;
pub mod families;
pub mod fields;
mod status;
mod update;
mod validate;
mod warnings;

/// Core v1 Service.
pub static SERVICE: Kind = Kind::built_in(&BuiltIn {
    group: "",
    version: "v1",
    kind: "Service",
    list_kind: "ServiceList",
    plural: "services",
    singular: "service",
    short_names: &["svc"],
    categories: &["all"],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[Subresource::proxy("ServiceProxyOptions"), STATUS],
    type_name: "io.k8s.api.core.v1.Service",
    storage: Some(Storage { prefix: "core/services", other: None }),
    // Since 1.36 a name may begin with a digit.
    name_rule: NameRule::DnsLabel,
    fields: &[
        SelectableField {
            label: "spec.clusterIP",
            stored: "spec.clusterIP",
            pointers: &["/spec/clusterIP"],
            default: "",
        },
        SelectableField { label: "spec.type", stored: "spec.type", pointers: &["/spec/type"], default: "" },
    ],
    indexes: OWNER_INDEXES,
    columns: columns::COLUMNS,
    hooks: Hooks {
        default: default::default,
        prepare_create: update::prepare_create,
        prepare_update: update::prepare_update,
        validate: validate::validate,
        validate_ratcheted: validate::validate_ratcheted,
        validate_update: validate::validate_update,
        validate_subresource: Some(status::validate),
        warnings: warnings::of,
        warns_on_update: |_, _| true,
        create_on_update: true,
        ..Hooks::NONE
    },
});

const STATUS: Subresource = Subresource::status("Service", "io.k8s.api.core.v1.Service", writable::STATUS_AND_METADATA);

#[cfg(test)]
mod tests;
