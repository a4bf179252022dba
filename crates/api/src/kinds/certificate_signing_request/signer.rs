//! The rules of the built-in Kubernetes signers.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/certificate-signing-requests/#kubernetes-signers>.

use api_json::Value;
use jiff::Timestamp;

use super::{DECIDED, Request, certificate_of, conditions_of, has_condition, read, spec_of};
use crate::meta;

/// How long a pending request is retained, in seconds.
const UNDECIDED_SECONDS: i64 = 24 * 3600;

/// How long a decided request is retained, in seconds.
const DECIDED_SECONDS: i64 = 3600;

/// The signer of kubelet client certificates.
const KUBELETS: &str = "kubernetes.io/kube-apiserver-client-kubelet";

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Client authentication.
    Client,
    /// Server authentication.
    Server,
}

/// Returns what to sign for an approved request, or why it cannot be signed. Returns `None` if there is nothing to do.
///
/// The outer `Option` says whether a built-in signer should act, and the inner `Result` whether the request meets that
/// signer's rules.
#[must_use]
pub fn to_sign(csr: &Value) -> Option<Result<(Purpose, Request), String>> {
    let is_pending = has_condition(csr, "Approved")
        && !has_condition(csr, "Denied")
        && !has_condition(csr, "Failed")
        && certificate_of(csr).is_empty();

    let check = match spec_of(csr).signer_name() {
        "kubernetes.io/kube-apiserver-client" => client,
        KUBELETS => kubelet,
        "kubernetes.io/kubelet-serving" => server,
        _ => return None,
    };

    let checked = || {
        let request = read(csr)?;
        Ok((check(&request, &usages(csr))?, request))
    };
    is_pending.then(checked)
}

/// Returns the permission needed to auto-approve a pending kubelet request: `selfnodeclient` for a renewal,
/// `nodeclient` for a first certificate.
#[must_use]
pub fn auto_approval_permission(csr: &Value) -> Option<&'static str> {
    let is_pending =
        spec_of(csr).signer_name() == KUBELETS && !DECIDED.iter().any(|decided| has_condition(csr, decided));
    let request = is_pending.then(|| read(csr).ok())??;
    kubelet(&request, &usages(csr)).ok()?;
    Some(if spec_of(csr).username() == request.name { "selfnodeclient" } else { "nodeclient" })
}

/// Returns whether the request is old enough to be garbage-collected.
#[must_use]
pub fn is_expired(csr: &Value, now: Timestamp) -> bool {
    let decided = conditions_of(csr).iter().filter_map(|condition| meta::parse_time(condition.last_update_time()));
    let (since, retention) = match decided.max() {
        Some(decided) => (Some(decided), DECIDED_SECONDS),
        None => (meta::parse_time(meta::creation_timestamp(csr)), UNDECIDED_SECONDS),
    };
    since.is_some_and(|since| now.duration_since(since).as_secs() > retention)
}

fn usages(csr: &Value) -> Vec<&str> {
    spec_of(csr).usages().iter().filter_map(Value::as_str).collect()
}

/// Checks that all required usages are present, and no others except digital signature and key encipherment.
fn check_usages(usages: &[&str], needed: &[&str]) -> Result<(), &'static str> {
    let allowed = ["digital signature", "key encipherment"];
    let is_allowed = |usage: &&str| needed.contains(usage) || allowed.contains(usage);
    if needed.iter().all(|usage| usages.contains(usage)) && usages.iter().all(is_allowed) {
        Ok(())
    } else {
        Err("usages do not match those that this signer allows")
    }
}

fn client(_: &Request, usages: &[&str]) -> Result<Purpose, &'static str> {
    check_usages(usages, &["client auth"]).map(|()| Purpose::Client)
}

/// Checks that the subject is a node identity.
fn check_node_subject(request: &Request) -> Result<(), &'static str> {
    if request.organizations != ["system:nodes"] {
        return Err("subject organization is not system:nodes");
    }
    if !request.name.starts_with("system:node:") {
        return Err("subject common name does not begin with system:node: ");
    }
    Ok(())
}

/// Checks a request for a kubelet's client certificate.
fn kubelet(request: &Request, usages: &[&str]) -> Result<Purpose, &'static str> {
    check_node_subject(request)?;
    if !request.hosts.is_empty() || !request.addresses.is_empty() || request.others > 0 {
        return Err("DNS, IP, email and URI subjectAltNames are not allowed");
    }
    check_usages(usages, &["client auth", "digital signature"]).map(|()| Purpose::Client)
}

/// Checks a request for a kubelet's serving certificate.
fn server(request: &Request, usages: &[&str]) -> Result<Purpose, &'static str> {
    check_node_subject(request)?;
    if request.others > 0 {
        return Err("email and URI subjectAltNames are not allowed");
    }
    if request.hosts.is_empty() && request.addresses.is_empty() {
        return Err("at least one DNS or IP subjectAltName is required");
    }
    check_usages(usages, &["server auth", "digital signature"]).map(|()| Purpose::Server)
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn request(name: &str, groups: &[&str], hosts: &[&str]) -> Request {
        let all = |values: &[&str]| values.iter().map(|word| (*word).to_owned()).collect();
        Request { name: name.to_owned(), organizations: all(groups), hosts: all(hosts), ..Request::default() }
    }

    #[test]
    fn signers_accept_only_their_usages() {
        let node = |hosts: &[&str]| request("system:node:a", &["system:nodes"], hosts);
        let jane = request("jane", &["devs"], &[]);

        assert_eq!(client(&jane, &["client auth"]), Ok(Purpose::Client));
        assert!(client(&jane, &["client auth", "server auth"]).is_err());
        assert_eq!(kubelet(&node(&[]), &["client auth", "digital signature"]), Ok(Purpose::Client));
        assert!(kubelet(&node(&[]), &["client auth"]).is_err());
        assert!(kubelet(&node(&["a"]), &["client auth", "digital signature"]).is_err());
        assert!(kubelet(&jane, &["client auth", "digital signature"]).is_err());
        assert_eq!(server(&node(&["a"]), &["server auth", "digital signature"]), Ok(Purpose::Server));
        assert!(server(&node(&[]), &["server auth", "digital signature"]).is_err());
    }

    #[test]
    fn old_requests_expire() {
        let now: Timestamp = "2026-01-03T00:00:00Z".parse().expect("a time");
        let made = |conditions: Value| json!({ "metadata": { "creationTimestamp": "2026-01-02T12:00:00Z" }, "status": { "conditions": conditions } });
        assert!(!is_expired(&made(json!([])), now));
        assert!(is_expired(&made(json!([{ "type": "Denied", "lastUpdateTime": "2026-01-02T22:00:00Z" }])), now));
    }
}
