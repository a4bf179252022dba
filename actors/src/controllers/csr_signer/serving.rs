//! Prevents the signer `kubernetes.io/kubelet-serving` from issuing a certificate that could impersonate the API
//! server, even if the request was approved.

use std::net::IpAddr;

use api::kinds::certificate_signing_request::Request;
use controllers::api_address::settings::Host;
use ipnet::IpNet;
use membership_core::{Member, VoterPreference, member};
use node_base::handles::api_address;
use store::View;

/// The names of one member. Clients may reach the API server by any of them.
struct Names {
    name: String,
    addresses: Vec<IpAddr>,
    is_worker: bool,
}

impl From<Member> for Names {
    fn from(member: Member) -> Self {
        let addresses = member.addresses.iter().chain(&member.api_addresses).chain(&member.reachability.public);
        Self {
            addresses: addresses.map(|address| address.ip().to_canonical()).collect(),
            is_worker: member.voter == VoterPreference::Barred,
            name: member.name,
        }
    }
}

/// Why a certificate could pass for the API server's. It is the message of the request's condition `Failed`.
#[derive(Debug, thiserror::Error)]
pub(super) enum Impersonation {
    #[error("node {0} is a worker, and its certificate could pass for the API server's")]
    Worker(String),
    #[error("subjectAltName {0} is reserved for the API server")]
    ReservedName(String),
}

/// Checks the request of the user `requester`.
pub(super) fn check(view: &View, requester: &str, request: &Request) -> Result<(), Impersonation> {
    let members: Vec<Names> = member::members(view).into_iter().map(Names::from).collect();
    let service_ranges = member::cluster(view).map(|cluster| cluster.service_ranges).unwrap_or_default();
    let configured: Vec<Host> = api_address::settings(view).hosts().cloned().collect();
    check_names(&members, &service_ranges, &configured, requester, request)
}

/// Rejects a request by or for a worker, and one with a name or address of the API server, unless that belongs to the
/// node that the certificate is for.
fn check_names(
    members: &[Names],
    service_ranges: &[IpNet],
    configured: &[Host],
    requester: &str,
    request: &Request,
) -> Result<(), Impersonation> {
    let member_of = |user: &str| members.iter().find(|member| user.strip_prefix("system:node:") == Some(&member.name));
    let subject = member_of(&request.name);
    if let Some(worker) = subject.into_iter().chain(member_of(requester)).find(|member| member.is_worker) {
        return Err(Impersonation::Worker(worker.name.clone()));
    }

    for host in &request.hosts {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let names_subject = subject.is_some_and(|subject| subject.name == host);
        let is_reserved = is_reserved_host(members, &host) || configured.contains(&Host::Dns(host.clone()));
        if !names_subject && is_reserved {
            return Err(Impersonation::ReservedName(host));
        }
    }

    for ip in super::addresses(request).map(|address| address.to_canonical()) {
        let names_subject = subject.is_some_and(|subject| subject.addresses.contains(&ip));
        let is_reserved = is_reserved_address(members, service_ranges, ip) || configured.contains(&Host::Ip(ip));
        if !names_subject && is_reserved {
            return Err(Impersonation::ReservedName(ip.to_string()));
        }
    }
    Ok(())
}

fn is_reserved_host(members: &[Names], host: &str) -> bool {
    let first_label = host.split('.').next().unwrap_or_default();
    first_label.contains('*')
        || matches!(first_label, "kubernetes" | "localhost")
        || members.iter().any(|member| member.name == host)
}

fn is_reserved_address(members: &[Names], service_ranges: &[IpNet], ip: IpAddr) -> bool {
    ip.is_loopback()
        || service_ranges.iter().any(|range| range.contains(&ip))
        || members.iter().any(|member| member.addresses.contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_issues_api_server_names_to_workers_or_non_members() {
        let member = |name: &str, last: u8, is_worker| Names {
            name: name.into(),
            addresses: vec![[192, 0, 2, last].into()],
            is_worker,
        };
        let members = [member("a", 1, false), member("b", 2, false), member("w", 3, true)];
        let ranges = ["10.43.0.0/16".parse().unwrap()];
        let configured = ["api.example.com", "192.0.2.9"].map(|name| name.parse().unwrap());
        for (requester, subject, name, is_signed) in [
            ("a", "a", "a", true),
            ("a", "a", "192.0.2.1", true),
            ("a", "a", "a.example.com", true),
            ("w", "w", "w", false),
            ("w", "a", "a", false),
            ("a", "w", "w.example.com", false),
            ("a", "a", "b", false),
            ("a", "a", "API.example.com", false),
            ("x", "x", "192.0.2.9", false),
            ("x", "x", "192.0.2.2", false),
            ("x", "x", "10.43.0.1", false),
            ("x", "x", "127.0.0.1", false),
            ("x", "x", "Kubernetes.default.svc.", false),
            ("x", "x", "*.default.svc", false),
        ] {
            let mut request = Request { name: format!("system:node:{subject}"), ..Request::default() };
            match name.parse::<std::net::Ipv4Addr>() {
                Ok(address) => request.addresses.push(address.octets().into()),
                Err(_) => request.hosts.push(name.into()),
            }
            let checked = check_names(&members, &ranges, &configured, &format!("system:node:{requester}"), &request);
            assert_eq!(checked.is_ok(), is_signed, "{requester} {subject} {name}: {checked:?}");
        }
    }
}
