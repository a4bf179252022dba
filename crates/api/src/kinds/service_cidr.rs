//! ServiceCIDR: an IP range from which cluster IPs are allocated.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/cluster-resources/service-cidr-v1/>.

use api_json::{Value, json};

use super::columns::{AGE, NAME};
use super::read::{carry_over, items};
use super::service::fields::strings;
use super::{ALL_VERBS, BuiltIn, Column, Hooks, Kind, NameRule, OWNER_INDEXES, Storage, Subresource, writable};
use crate::field::{Errors, Path};
use crate::{condition, meta};

/// ServiceCIDR of networking.k8s.io/v1.
pub static SERVICE_CIDR: Kind = Kind::built_in(&BuiltIn {
    group: "networking.k8s.io",
    version: "v1",
    kind: "ServiceCIDR",
    list_kind: "ServiceCIDRList",
    plural: "servicecidrs",
    singular: "servicecidr",
    short_names: &[],
    categories: &[],
    namespaced: false,
    verbs: ALL_VERBS,
    subresources: &[STATUS],
    type_name: "io.k8s.api.networking.v1.ServiceCIDR",
    storage: Some(Storage { prefix: "networking.k8s.io/servicecidrs", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: &[NAME, CIDRS, AGE],
    hooks: Hooks { prepare_create, prepare_update, validate, validate_update, ..Hooks::NONE },
});

/// The finalizer that blocks deletion while Services use IPs from the range.
pub const PROTECTION: &str = "networking.k8s.io/service-cidr-finalizer";

/// The condition type that reports whether IPs can be allocated from the range.
pub const READY: &str = "Ready";

/// Returns `spec.cidrs`.
#[must_use]
pub fn ranges(object: &Value) -> Vec<&str> {
    strings(object, "/spec/cidrs")
}

/// Returns whether IPs can be allocated from this ServiceCIDR.
#[must_use]
pub fn is_ready(object: &Value) -> bool {
    condition::holds(object, READY) && !meta::is_being_deleted(object)
}

const STATUS: Subresource =
    Subresource::status("ServiceCIDR", "io.k8s.api.networking.v1.ServiceCIDR", writable::STATUS);

const CIDRS: Column = Column::text("CIDRs", "The IP ranges.", 0, |range, _| {
    items(range, "/spec/cidrs").iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",").into()
});

fn prepare_create(range: &mut Value, _: &super::Ctx) {
    range["status"] = json!({});
}

fn prepare_update(new: &mut Value, old: &Value) {
    carry_over(new, old, "status");
}

const SPEC: Path<'static> = Path::new("spec");

/// Maximum number of CIDRs: one per family.
const MAX_RANGES: usize = 2;

fn validate(range: &Value, errors: &mut Errors) {
    let path = SPEC.child("cidrs");
    let ranges = items(range, "/spec/cidrs");
    if ranges.is_empty() {
        return errors.required(&path, "at least one CIDR required");
    }
    if ranges.len() > MAX_RANGES {
        let why = "may only hold up to 2 values";
        return errors.invalid(&path, ranges.to_vec(), why);
    }

    for (index, range) in ranges.iter().filter_map(Value::as_str).enumerate() {
        if let Err(why) = crate::address::range(range) {
            errors.invalid(&path.index(index), range, why);
        }
    }

    let is_ipv6 = |range: &Value| range.as_str().unwrap_or_default().contains(':');
    if let [first, second] = ranges
        && is_ipv6(first) == is_ipv6(second)
    {
        errors.invalid(
            &path,
            ranges.to_vec(),
            "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/96",
        );
    }
}

/// CIDRs are immutable, but one of the other IP family may be appended to enable dual-stack Services.
fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    const WHY: &str = "field is immutable";
    let path = SPEC.child("cidrs");
    let after = ranges(new);
    let before = ranges(old);

    if after.len() != before.len() && (before.len(), after.len()) != (1, 2) {
        return errors.invalid(&path, items(new, "/spec/cidrs").to_vec(), WHY);
    }

    for (index, (after, _)) in after.iter().zip(before).enumerate().filter(|(_, (after, before))| *after != before) {
        errors.invalid(&path.index(index), *after, WHY);
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn update_allows_only_adding_dual_stack_cidr() {
        let check = |old: &[&str], new: &[&str], expect: &[&str]| {
            let of = |ranges: &[&str]| json!({ "spec": { "cidrs": ranges } });
            let mut errors = Errors::new();
            validate(&of(new), &mut errors);
            validate_update(&of(new), &of(old), &mut errors);
            let messages: Vec<String> = errors.0.iter().map(ToString::to_string).collect();
            assert_eq!(messages, expect, "{old:?} {new:?}");
        };

        let four = "10.43.0.0/16";
        let six = "fd00:43::/112";
        check(&[four], &[four], &[]);
        check(&[four], &[four, six], &[]);
        check(&[four, six], &[four], &[r#"spec.cidrs: Invalid value: ["10.43.0.0/16"]: field is immutable"#]);
        check(&[four], &[six, four], &[r#"spec.cidrs[0]: Invalid value: "fd00:43::/112": field is immutable"#]);
        let both = r#"spec.cidrs: Invalid value: ["10.43.0.0/16","10.44.0.0/16"]: may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/96"#;
        check(&[four], &[four, "10.44.0.0/16"], &[both]);
    }
}
