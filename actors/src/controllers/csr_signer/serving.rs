//! Prevents the signer `kubernetes.io/kubelet-serving` from issuing a certificate that could impersonate the API
//! server, even if the request was approved.

use std::net::IpAddr;

use api::kinds::certificate_signing_request::Request;
use ipnet::IpNet;
use membership::{VoterPreference, member};
use store::View;

/// The names of one member. Clients may reach the API server by any of them.
struct Names {
    name: String,
    addresses: Vec<IpAddr>,
    is_worker: bool,
}

/// Checks the request of the user `requester`. The error is the message of the request's condition `Failed`.
pub(super) fn check(view: &View, requester: &str, request: &Request) -> Result<(), String> {
    let members = member::members(view).into_iter().map(|member| Names {
        addresses: member
            .addresses
            .iter()
            .chain(&member.api_addresses)
            .chain(&member.reachability.public)
            .map(|one| one.ip().to_canonical())
            .collect(),
        is_worker: member.voter == VoterPreference::Barred,
        name: member.name,
    });
    let service_ranges = member::cluster(view).map(|cluster| cluster.service_ranges).unwrap_or_default();
    check_names(&members.collect::<Vec<_>>(), &service_ranges, requester, request)
}

fn check_names(members: &[Names], service_ranges: &[IpNet], requester: &str, request: &Request) -> Result<(), String> {
    let find = |user: &str| members.iter().find(|member| user.strip_prefix("system:node:") == Some(&member.name));
    let subject = find(&request.name);
    if let Some(worker) = subject.into_iter().chain(find(requester)).find(|member| member.is_worker) {
        return Err(format!("node {} is a worker, and its certificate could pass for the API server's", worker.name));
    }
    let hosts = request.hosts.iter().map(|host| host.trim_end_matches('.').to_ascii_lowercase());
    let hosts = hosts.filter(|host| subject.is_none_or(|own| own.name != *host)).filter(|host| {
        let first = host.split('.').next().unwrap_or_default();
        first.contains('*')
            || ["kubernetes", "localhost"].contains(&first)
            || members.iter().any(|member| member.name == *host)
    });
    let addresses = super::addresses(request).map(|address| address.to_canonical());
    let addresses = addresses.filter(|ip| subject.is_none_or(|own| !own.addresses.contains(ip))).filter(|ip| {
        ip.is_loopback()
            || service_ranges.iter().any(|range| range.contains(ip))
            || members.iter().any(|member| member.addresses.contains(ip))
    });
    match hosts.chain(addresses.map(|ip| ip.to_string())).next() {
        Some(name) => Err(format!("subjectAltName {name} is reserved for the API server")),
        None => Ok(()),
    }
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
        for (requester, subject, name, is_signed) in [
            ("a", "a", "a", true),
            ("a", "a", "192.0.2.1", true),
            ("a", "a", "a.example.com", true),
            ("w", "w", "w", false),
            ("w", "a", "a", false),
            ("a", "w", "w.example.com", false),
            ("a", "a", "b", false),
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
            let checked = check_names(&members, &ranges, &format!("system:node:{requester}"), &request);
            assert_eq!(checked.is_ok(), is_signed, "{requester} {subject} {name}: {checked:?}");
        }
    }
}
