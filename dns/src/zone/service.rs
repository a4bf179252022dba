//! Looks up a Service's name and the names below it.
//!
//! As in CoreDNS, a name selects some of the Service's hosts and ports, and has both their addresses and their SRV
//! records. Clustered applications find their peers with an SRV query for the Service's own name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::answer::{Answer, Data, Kind, Record, addresses};
use super::read::{Endpoint, Port, Service};
use super::{Entry, Zone, undashed};

/// An SRV record has at least 19 bytes, so no message has space for more. This bounds the work for one query.
const SRV_RECORDS_MAX: usize = 4096;

/// The part of a name below a Service's name.
#[derive(Clone, Copy)]
pub(super) enum Part<'a> {
    Service,
    Host(&'a str),
    Protocol(&'a str),
    Port { port: &'a str, protocol: &'a str },
}

/// One address that a name selects.
struct Target<'a> {
    address: IpAddr,
    /// `None` for a cluster IP.
    endpoint: Option<&'a Endpoint>,
    ports: &'a [Port],
}

impl Part<'_> {
    fn selects_port(self, candidate: &Port) -> bool {
        match self {
            Self::Service | Self::Host(_) => true,
            Self::Protocol(protocol) => candidate.protocol == protocol,
            Self::Port { port, protocol } => candidate.name == port && candidate.protocol == protocol,
        }
    }

    fn selects(self, target: &Target<'_>) -> bool {
        match self {
            Self::Service => true,
            Self::Host(host) => match target.endpoint.and_then(|endpoint| endpoint.hostname.as_ref()) {
                Some(hostname) => hostname == host,
                None => undashed(host) == Some(target.address),
            },
            Self::Protocol(_) | Self::Port { .. } => target.ports.iter().any(|port| self.selects_port(port)),
        }
    }
}

impl Zone {
    pub(super) fn find_service(&self, namespace: &str, name: &str) -> Option<(&Entry, &Service)> {
        let entry = self.services.get(namespace)?.get(name)?;
        Some((entry, entry.service.as_ref()?))
    }

    /// Looks up a Service's name, or the `part` below it.
    pub(super) fn service(&self, namespace: &str, name: &str, part: Part<'_>, kind: Kind) -> Answer {
        let Some((entry, service)) = self.find_service(namespace, name) else { return Answer::NoName };
        match (&service.external, part) {
            (Some(target), Part::Service) => return Answer::Alias(target.clone()),
            (Some(_), _) => return Answer::NoName,
            // The most common query needs no list of targets.
            (None, Part::Service) if !service.headless && kind != Kind::Srv => {
                return addresses(service.addresses.iter().copied(), kind);
            }
            (None, _) => {}
        }

        let targets = targets(entry, service, part);
        if targets.is_empty() {
            return Answer::NoName;
        }
        if matches!(part, Part::Protocol(_)) {
            // `_tcp.<service>` exists only as the parent of the ports' names.
            return Answer::NoData;
        }
        if kind == Kind::Srv {
            return srv(&targets, part, &format!("{name}.{namespace}.svc.{}", self.domain()));
        }

        // An endpoint may be in two slices.
        let mut unique: Vec<IpAddr> = targets.iter().map(|target| target.address).collect();
        unique.sort_unstable();
        unique.dedup();
        addresses(unique, kind)
    }
}

/// Returns the addresses that a name selects: the endpoints' for a headless Service or a host name, and otherwise the
/// cluster IPs.
fn targets<'a>(entry: &'a Entry, service: &'a Service, part: Part<'_>) -> Vec<Target<'a>> {
    let mut targets = Vec::new();
    let mut add = |addresses: &[IpAddr], endpoint: Option<&'a Endpoint>, ports: &'a [Port]| {
        let candidates = addresses.iter().map(|&address| Target { address, endpoint, ports });
        targets.extend(candidates.filter(|target| part.selects(target)));
    };

    if service.headless || matches!(part, Part::Host(_)) {
        for slice in entry.slices.values() {
            for endpoint in &slice.endpoints {
                add(&endpoint.addresses, Some(endpoint), &slice.ports);
            }
        }
    } else {
        add(&service.addresses, None, &service.ports);
    }
    targets
}

/// Answers with one SRV record for each selected port of each host, and with the hosts' addresses.
fn srv(targets: &[Target<'_>], part: Part<'_>, service_name: &str) -> Answer {
    let mut listeners = BTreeSet::new();
    let mut hosts = BTreeSet::new();
    for target in targets.iter().filter(|target| !target.ports.is_empty()) {
        let host = match target.endpoint {
            Some(endpoint) => format!("{}.{service_name}", endpoint.hostname(target.address)),
            None => service_name.to_owned(),
        };

        let ports = target.ports.iter().filter(|port| part.selects_port(port));
        listeners.extend(ports.map(|port| (port.number, host.clone())));
        hosts.insert((host, target.address));

        if listeners.len() >= SRV_RECORDS_MAX {
            break;
        }
    }

    if listeners.is_empty() {
        return Answer::NoData;
    }

    // The records share a total weight of 100.
    let weight = u16::try_from(100 / listeners.len()).unwrap_or_default().max(1);
    let srv = |(port, target)| Record { name: None, data: Data::Srv { port, target, weight } };
    let address = |(host, address)| Record { name: Some(host), data: Data::Address(address) };
    Answer::Found {
        records: listeners.into_iter().map(srv).collect(),
        additional: hosts.into_iter().map(address).collect(),
    }
}
