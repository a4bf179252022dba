//! Validation of a Service's cluster IPs and IP families, and selection of families from the cluster's Service ranges.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/dual-stack/>.

use std::collections::HashSet;

use api_json::{Value, json};

use super::fields::{HEADLESS, cluster_ips, families, has_selector, is_headless, needs_cluster_ip, service_type};
use crate::address;
use crate::field::{Errors, Path};
use crate::kinds::read::text;

const SPEC: Path<'static> = Path::new("spec");

/// The valid IP families.
pub const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];

const POLICIES: &[&str] = &["PreferDualStack", "RequireDualStack", "SingleStack"];

/// Maximum number of cluster IPs: one per family.
const MAX: usize = 2;

/// Returns the family of an IP address.
#[must_use]
pub fn family_of(ip: &str) -> &'static str {
    if ip.contains(':') { "IPv6" } else { "IPv4" }
}

fn policy(service: &Value) -> &str {
    text(service, "/spec/ipFamilyPolicy")
}

fn list(values: &[&str]) -> Value {
    json!(values)
}

/// Checks that cluster IPs, IP families and the family policy are valid and consistent.
pub fn check(service: &Value, errors: &mut Errors) {
    if !needs_cluster_ip(service) {
        return;
    }

    check_single(service, errors);

    let path = SPEC.child("ipFamilies");
    let all = families(service);
    let mut seen = HashSet::new();
    for (index, family) in all.iter().enumerate() {
        if !FAMILIES.contains(family) {
            errors.not_supported(&path.index(index), *family, &FAMILIES);
        }
        if !seen.insert(family) {
            errors.duplicate(&path.index(index), *family);
        }
    }

    let policy = policy(service);
    if service["spec"]["ipFamilyPolicy"].is_string() && !POLICIES.contains(&policy) {
        errors.not_supported(&SPEC.child("ipFamilyPolicy"), policy, POLICIES);
    }

    check_addresses(service, errors);
}

/// Checks that `clusterIP` is the first entry of `clusterIPs`.
fn check_single(service: &Value, errors: &mut Errors) {
    let path = SPEC.child("clusterIPs");
    let single = text(service, "/spec/clusterIP");
    let all = cluster_ips(service);
    match (single, all.first()) {
        ("", None) => {}
        ("", Some(_)) => errors.invalid(&path, list(&all), "must be empty when `clusterIP` is not specified"),
        (_, None) => errors.required(&path, ""),
        (single, Some(first)) if single != *first => {
            errors.invalid(&path, list(&all), "first value must match `clusterIP`");
        }
        _ => {}
    }
}

fn check_addresses(service: &Value, errors: &mut Errors) {
    let path = SPEC.child("clusterIPs");
    let all = cluster_ips(service);

    let mut valid = true;
    for (index, ip) in all.iter().enumerate() {
        if index == 0 && *ip == HEADLESS {
            if all.len() > 1 {
                valid = false;
                errors.invalid(&path, list(&all), "'None' must be the first and only value");
            }
        } else if let Err(why) = address::ip(ip) {
            valid = false;
            errors.invalid(&path.index(index), *ip, why);
        }
    }

    if all.len() > MAX {
        errors.invalid(&path, list(&all), "may only hold up to 2 values");
    }
    if !valid {
        return;
    }

    let is_single_family = all.iter().all(|ip| family_of(ip) == family_of(all[0]));
    if all.len() > 1 && (is_single_family || all.len() > MAX) {
        errors.invalid(&path, list(&all), "may specify no more than one IP for each IP family");
    }

    if !is_headless(service) {
        for (index, (ip, family)) in all.iter().zip(families(service)).enumerate() {
            if FAMILIES.contains(&family) && family_of(ip) != family {
                let why = format!("expected an {family} value as indicated by `ipFamilies[{index}]`");
                errors.invalid(&path.index(index), *ip, why);
            }
        }
    }
}

/// Fills in the family policy and IP families. `configured` lists the cluster's families, primary first.
pub fn choose(new: &mut Value, old: Option<&Value>, configured: &[&'static str], errors: &mut Errors) {
    if !needs_cluster_ip(new) || old.is_some_and(|old| is_settled(new, old)) {
        return;
    }

    if policy(new).is_empty() {
        let chosen = old.map(policy).filter(|policy| !policy.is_empty()).unwrap_or(if is_unconstrained(new) {
            "RequireDualStack"
        } else {
            "SingleStack"
        });
        let chosen = chosen.to_owned();
        new["spec"]["ipFamilyPolicy"] = chosen.into();
    }

    if let Some(old) = old {
        shrink(new, old, errors);
    }

    check_policy(new, errors);
    infer(new, configured, errors);

    if errors.is_empty() && !is_unconstrained(new) {
        check_configured(new, configured, errors);
    }
    if errors.is_empty() {
        complete(new, configured);
    }
}

/// Returns whether the Service is headless and has no selector, so that the cluster's ranges do not limit its families.
fn is_unconstrained(service: &Value) -> bool {
    text(service, "/spec/clusterIP") == HEADLESS && !has_selector(service)
}

/// Returns whether a `PreferDualStack` Service is unchanged. It then keeps its families even if the cluster's have
/// changed.
fn is_settled(new: &Value, old: &Value) -> bool {
    service_type(new) == service_type(old)
        && policy(new) == "PreferDualStack"
        && matches!(policy(old), "" | "PreferDualStack")
        && cluster_ips(new) == cluster_ips(old)
        && families(new) == families(old)
}

/// Handles a downgrade to one family, which requires the `SingleStack` policy.
fn shrink(new: &mut Value, old: &Value, errors: &mut Errors) {
    let path = SPEC.child("ipFamilyPolicy");
    if policy(new) == "SingleStack" {
        for field in ["clusterIPs", "ipFamilies"] {
            // Only a list that the client left unchanged is cut. A changed one is validated as it was sent.
            let same = new["spec"].get(field) == old["spec"].get(field);
            if let Some(all) = new["spec"].get_mut(field).and_then(Value::as_array_mut).filter(|_| same) {
                all.truncate(1);
            }
        }
        return;
    }

    let fewer = |of: fn(&Value) -> Vec<&str>| !of(new).is_empty() && of(new).len() < of(old).len();
    if fewer(cluster_ips) {
        errors.invalid(&path, policy(new), "must be 'SingleStack' to release the secondary cluster IP");
    }
    if fewer(families) {
        errors.invalid(&path, policy(new), "must be 'SingleStack' to release the secondary IP family");
    }
}

fn check_policy(service: &Value, errors: &mut Errors) {
    const WHY: &str = "must be 'RequireDualStack' or 'PreferDualStack' when multiple";
    let path = SPEC.child("ipFamilyPolicy");
    if policy(service) != "SingleStack" {
        return;
    }

    if cluster_ips(service).len() == 2 {
        errors.invalid(&path, policy(service), format!("{WHY} cluster IPs are specified"));
    }
    if families(service).len() == 2 {
        errors.invalid(&path, policy(service), format!("{WHY} IP families are specified"));
    }
}

/// Infers missing IP families from the requested cluster IPs.
fn infer(service: &mut Value, configured: &[&'static str], errors: &mut Errors) {
    let mut chosen: Vec<String> = families(service).into_iter().map(str::to_owned).collect();
    let all: Vec<String> = cluster_ips(service).into_iter().map(str::to_owned).collect();
    for (index, ip) in all.iter().enumerate().skip(chosen.len()).filter(|(_, ip)| *ip != HEADLESS) {
        let family = family_of(ip);
        if configured.contains(&family) {
            chosen.push(family.to_owned());
        } else {
            let why = format!("{family} is not configured on this cluster");
            errors.invalid(&SPEC.child("clusterIPs").index(index), all.clone(), why);
        }
    }

    if !chosen.is_empty() {
        service["spec"]["ipFamilies"] = chosen.into();
    }
}

fn check_configured(service: &Value, configured: &[&'static str], errors: &mut Errors) {
    if policy(service) == "RequireDualStack" && configured.len() < 2 {
        let why = "this cluster is not configured for dual-stack services";
        errors.invalid(&SPEC.child("ipFamilyPolicy"), policy(service), why);
    }
    for (index, family) in families(service).iter().enumerate().filter(|(_, family)| !configured.contains(family)) {
        errors.invalid(&SPEC.child("ipFamilies").index(index), *family, "not configured on this cluster");
    }
}

/// Completes `ipFamilies`: the cluster's primary family if the list is empty, and then the other family if the policy
/// and the cluster allow two.
fn complete(service: &mut Value, configured: &[&'static str]) {
    let mut chosen: Vec<&str> = families(service);
    if chosen.is_empty() {
        chosen.extend(configured.first());
    }

    let both = is_unconstrained(service) || configured.len() == 2;
    if both && policy(service) != "SingleStack" && chosen.len() == 1 {
        chosen.extend(FAMILIES.iter().find(|family| **family != chosen[0]));
    }

    let chosen = list(&chosen);
    service["spec"]["ipFamilies"] = chosen;
}

/// Validates an update. The primary IP and family are immutable; the secondary ones can be added or removed as the
/// policy allows.
pub fn check_change(new: &Value, old: &Value, errors: &mut Errors) {
    if !needs_cluster_ip(new) || !needs_cluster_ip(old) {
        return;
    }

    if !(is_headless(new) && is_headless(old)) {
        check_list_update(
            "clusterIPs",
            "primary clusterIP can not be unset",
            "clusterIP",
            cluster_ips,
            new,
            old,
            errors,
        );
    }
    if !is_headless(new) && !is_headless(old) {
        check_list_update("ipFamilies", "primary ipFamily can not be unset", "ipFamily", families, new, old, errors);
    }
}

/// Checks an update of `clusterIPs` or `ipFamilies`, which `of` reads. `unset` is the message for a list that was
/// emptied, and `what` names one entry in messages.
fn check_list_update(
    field: &str,
    unset: &str,
    what: &str,
    of: fn(&Value) -> Vec<&str>,
    new: &Value,
    old: &Value,
    errors: &mut Errors,
) {
    let path = SPEC.child(field);
    let after = of(new);
    let before = of(old);

    // An absent `ipFamilies` is filled in later.
    if before.is_empty() || (after.is_empty() && field == "ipFamilies") {
        return;
    }
    if after.is_empty() {
        return errors.invalid(&path.index(0), list(&after), unset);
    }

    // If the length changes, a secondary value is added or removed, and only the primary one is compared.
    let retained = if after.len() == before.len() { before.len() } else { 1 };
    for index in (0..retained).filter(|index| after[*index] != before[*index]) {
        errors.invalid(&path.index(index), list(&after), "may not change once set");
    }

    if after.len() < before.len() && policy(new) != "SingleStack" {
        let why = format!("must be set to 'SingleStack' when releasing the secondary {what}");
        errors.invalid(&SPEC.child("ipFamilyPolicy"), new["spec"]["ipFamilyPolicy"].clone(), why);
    }
}
