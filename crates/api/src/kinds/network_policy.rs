//! NetworkPolicy: the allowed traffic to and from pods. Each node enforces it for its own pods.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/policy-resources/network-policy-v1/>.

use std::net::IpAddr;

use api_json::Value;

use super::columns::{AGE, NAME, NONE};
use super::port::{check_number_or_name, check_protocol};
use super::read::{child, items, text};
use super::{ALL_VERBS, BuiltIn, Column, Ctx, Hooks, Kind, NameRule, OWNER_INDEXES, Storage};
use crate::field::{Errors, Path};
use crate::{address, meta, selector};

/// NetworkPolicy of networking.k8s.io/v1.
pub static NETWORK_POLICY: Kind = Kind::built_in(&BuiltIn {
    group: "networking.k8s.io",
    version: "v1",
    kind: "NetworkPolicy",
    list_kind: "NetworkPolicyList",
    plural: "networkpolicies",
    singular: "networkpolicy",
    short_names: &["netpol"],
    categories: &[],
    namespaced: true,
    verbs: ALL_VERBS,
    subresources: &[],
    type_name: "io.k8s.api.networking.v1.NetworkPolicy",
    storage: Some(Storage { prefix: "networking.k8s.io/networkpolicies", other: None }),
    name_rule: NameRule::DnsSubdomain,
    fields: &[],
    indexes: OWNER_INDEXES,
    columns: &[
        NAME,
        Column::text("Pod-Selector", "The pods that the policy applies to.", 0, |policy, _| {
            pod_selector(policy).into()
        }),
        AGE,
    ],
    hooks: Hooks { default, prepare_create, prepare_update, validate, validate_ratcheted, ..Hooks::NONE },
});

const SPEC: Path<'static> = Path::new("spec");

const DIRECTIONS: &[&str] = &["Egress", "Ingress"];

fn pod_selector(policy: &Value) -> String {
    let selector = policy.pointer("/spec/podSelector").unwrap_or(&Value::Null);
    let text = selector::Labels::from_object(selector).map(|labels| labels.to_string()).unwrap_or_default();
    if text.is_empty() { NONE.to_owned() } else { text }
}

fn default(policy: &mut Value) {
    let has_egress = !items(policy, "/spec/egress").is_empty();
    let Some(spec) = child(policy, "spec") else { return };

    let is_absent = spec.get("policyTypes").and_then(Value::as_array).is_none_or(Vec::is_empty);
    if is_absent {
        let types = if has_egress { vec!["Ingress", "Egress"] } else { vec!["Ingress"] };
        spec.insert("policyTypes", types.into());
    }

    for rules in ["ingress", "egress"] {
        let rules = spec.get_mut(rules).and_then(Value::as_array_mut).into_iter().flatten();
        let ports = rules.filter_map(|rule| rule.get_mut("ports")?.as_array_mut()).flatten();
        for port in ports.filter_map(Value::as_object_mut) {
            port.entry("protocol").or_insert_with(|| "TCP".into());
        }
    }
}

fn prepare_create(policy: &mut Value, _: &Ctx) {
    meta::set_generation(policy, 1);
}

fn prepare_update(new: &mut Value, old: &Value) {
    if new.get("spec") != old.get("spec") {
        meta::set_generation(new, meta::generation(old) + 1);
    }
}

fn validate(policy: &Value, errors: &mut Errors) {
    if let Some(selector) = policy.pointer("/spec/podSelector") {
        selector::validate(selector, &SPEC.child("podSelector"), errors);
    }

    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        let parent = SPEC.child(direction);
        for (index, rule) in items(policy, &format!("/spec/{direction}")).iter().enumerate() {
            let path = parent.index(index);
            let ports = path.child("ports");
            let all = rule.get("ports").and_then(Value::as_array).into_iter().flatten();
            for (index, port) in all.enumerate() {
                check_port(port, &ports.index(index), errors);
            }

            let side = path.child(peers);
            let all = rule.get(peers).and_then(Value::as_array).into_iter().flatten();
            for (index, peer) in all.enumerate() {
                check_peer(peer, &side.index(index), errors);
            }
        }
    }

    let types = items(policy, "/spec/policyTypes");
    let path = SPEC.child("policyTypes");
    if types.len() > DIRECTIONS.len() {
        errors.invalid(&path, Value::from(types), "may not specify more than two policyTypes");
        return;
    }

    for (index, direction) in types.iter().enumerate() {
        let direction = direction.as_str().unwrap_or_default();
        if !DIRECTIONS.contains(&direction) {
            errors.not_supported(&path.index(index), direction, DIRECTIONS);
        }
    }
}

fn check_port(port: &Value, path: &Path<'_>, errors: &mut Errors) {
    check_protocol(text(port, "/protocol"), &path.child("protocol"), errors);
    let first = port.get("port");
    if first.is_some() {
        check_number_or_name(first, &path.child("port"), errors);
    }

    let Some(last) = port.get("endPort").and_then(Value::as_i64) else { return };
    let path = path.child("endPort");
    match first {
        None => errors.invalid(&path, last, "may not be specified when `port` is not specified"),
        Some(Value::String(_)) => errors.invalid(&path, last, "may not be specified when `port` is non-numeric"),
        Some(first) => {
            if let Some(first) = first.as_i64().filter(|first| last < *first) {
                // As upstream, the value shown is that of `port`, not of `endPort`.
                errors.invalid(&path, first, "must be greater than or equal to `port`");
            }
            super::port::check_number(last, &path, errors);
        }
    }
}

fn check_peer(peer: &Value, path: &Path<'_>, errors: &mut Errors) {
    let selectors =
        ["podSelector", "namespaceSelector"].into_iter().filter_map(|field| Some((field, peer.get(field)?)));
    let selectors: Vec<_> = selectors.collect();
    for (field, one) in selectors.iter() {
        selector::validate(one, &path.child(field), errors);
    }

    match (peer.get("ipBlock"), selectors.is_empty()) {
        (None, true) => errors.required(path, "must specify a peer"),
        (Some(_), false) => errors.forbidden(path, "may not specify both ipBlock and another peer"),
        (Some(block), true) => check_block(block, &path.child("ipBlock"), errors),
        (None, false) => {}
    }
}

fn check_block(block: &Value, path: &Path<'_>, errors: &mut Errors) {
    let written = text(block, "/cidr");
    if written.is_empty() {
        errors.required(&path.child("cidr"), "");
        return;
    }

    let block_range = match address::range(written) {
        Ok(block_range) => block_range,
        Err(why) => return errors.invalid(&path.child("cidr"), written, why),
    };

    let parent = path.child("except");
    for (index, except) in items(block, "/except").iter().filter_map(Value::as_str).enumerate() {
        match address::range(except) {
            Ok(range) if is_within(range, block_range) => {}
            Ok(_) => errors.invalid(&parent.index(index), except, "must be a strict subset of `cidr`"),
            Err(why) => errors.invalid(&parent.index(index), except, why),
        }
    }
}

fn validate_ratcheted(policy: &Value, errors: &mut Errors) {
    for (direction, peers) in [("ingress", "from"), ("egress", "to")] {
        let rules = SPEC.child(direction);
        for (index, rule) in items(&policy["spec"][direction], "").iter().enumerate() {
            let rule_path = rules.index(index);
            let list = rule_path.child(peers);
            for (index, peer) in items(&rule[peers], "").iter().enumerate() {
                check_unambiguous(&peer["ipBlock"], &list.index(index).child("ipBlock"), errors);
            }
        }
    }
}

fn check_unambiguous(block: &Value, path: &Path<'_>, errors: &mut Errors) {
    address::check_unambiguous(text(block, "/cidr"), &path.child("cidr"), errors);
    for (index, except) in items(block, "/except").iter().filter_map(Value::as_str).enumerate() {
        address::check_unambiguous(except, &path.child("except").index(index), errors);
    }
}

/// Returns whether one CIDR is a strict subset of another.
fn is_within((address, bits): (IpAddr, u8), (whole, whole_bits): (IpAddr, u8)) -> bool {
    let first = |bits_of: u128, width: u32| bits_of.checked_shr(width - u32::from(whole_bits)).unwrap_or_default();
    let same = match (address, whole) {
        (IpAddr::V4(a), IpAddr::V4(b)) => first(u128::from(a.to_bits()), 32) == first(u128::from(b.to_bits()), 32),
        (IpAddr::V6(a), IpAddr::V6(b)) => first(a.to_bits(), 128) == first(b.to_bits(), 128),
        _ => false,
    };
    same && bits > whole_bits
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn defaults_policy_types_from_rules() {
        let check = |spec: Value, expect: Value| {
            let mut policy = json!({ "spec": spec });
            NETWORK_POLICY.default(&mut policy);
            assert_eq!(policy["spec"]["policyTypes"], expect);
        };
        check(json!({ "podSelector": {} }), json!(["Ingress"]));
        check(json!({ "podSelector": {}, "egress": [{}] }), json!(["Ingress", "Egress"]));
        check(json!({ "podSelector": {}, "policyTypes": ["Egress"] }), json!(["Egress"]));
    }

    #[test]
    fn validates_rules() {
        let check = |rule: Value, expect: &[&str]| {
            let mut policy = json!({ "spec": { "podSelector": {}, "ingress": [rule] } });
            NETWORK_POLICY.default(&mut policy);
            let mut errors = Errors::new();
            validate(&policy, &mut errors);
            let messages: Vec<String> =
                errors.0.iter().map(|error| format!("{}: {}", error.field, error.body())).collect();
            let expect: Vec<String> = expect.iter().map(|one| format!("spec.ingress[0].{one}")).collect();
            assert_eq!(messages, expect);
        };

        let block = |except: &str| json!({ "from": [{ "ipBlock": { "cidr": "10.0.0.0/8", "except": [except] } }] });
        check(json!({}), &[]);
        check(json!({ "ports": [{ "port": "http" }, { "port": 80, "endPort": 90 }] }), &[]);
        check(
            json!({ "ports": [{ "port": 80, "endPort": 70 }] }),
            &["ports[0].endPort: Invalid value: 80: must be greater than or equal to `port`"],
        );
        check(json!({ "from": [{}] }), &["from[0]: Required value: must specify a peer"]);
        check(block("10.1.0.0/16"), &[]);

        for except in ["10.0.0.0/8", "11.0.0.0/16"] {
            let why =
                format!(r#"from[0].ipBlock.except[0]: Invalid value: "{except}": must be a strict subset of `cidr`"#);
            check(block(except), &[why.as_str()]);
        }
    }
}
