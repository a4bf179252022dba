//! Forbids a custom SELinux user or role, and allows only the container types.

use std::collections::BTreeSet;

use api::kinds::read::text;
use api_json::Value;

use super::helpers::{each, given, names, plural, setters};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "seLinuxOptions",
    since: &[(0, |pod| test(pod, &TYPES[..4])), (31, |pod| test(pod, &TYPES))],
    overrides: "",
};

const TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];

fn test(pod: &Value, allowed: &[&str]) -> Option<Violation> {
    let (mut types, mut user, mut role) = (BTreeSet::new(), false, false);
    let mut bad = |context: Option<&'_ Value>| {
        let Some(options) = context.and_then(|context| given(context, "/seLinuxOptions")) else { return false };
        let own = text(options, "/type");
        let (has_forbidden_type, has_user, has_role) =
            (!allowed.contains(&own), !text(options, "/user").is_empty(), !text(options, "/role").is_empty());
        types.extend(has_forbidden_type.then(|| own.to_owned()));
        (user, role) = (user || has_user, role || has_role);
        has_forbidden_type || has_user || has_role
    };
    let by_pod = bad(pod.pointer("/spec/securityContext"));
    let by_containers = names(pod, |container| bad(container.pointer("/securityContext")));
    let setters = setters(by_pod, &by_containers)?;
    let types: BTreeSet<&str> = types.iter().map(String::as_str).collect();
    let types = (!types.is_empty()).then(|| format!("{} {}", plural("type", "types", types.len()), each(&types)));
    let user = user.then(|| "user may not be set".to_owned());
    let role = role.then(|| "role may not be set".to_owned());
    let what: Vec<String> = [types, user, role].into_iter().flatten().collect();
    let detail = format!("{setters} set forbidden securityContext.seLinuxOptions: {}", what.join("; "));
    Some(Violation { reason: "seLinuxOptions", detail })
}
