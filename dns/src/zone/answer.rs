//! Looks up names in the zone.
//!
//! A name without records of the requested type (NODATA) is distinguished from a name that does not exist (NXDOMAIN),
//! because resolvers treat them differently. A name also exists if it has descendants.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::read::{Endpoint, Port, Service};
use super::{Entry, Zone, undashed};

/// The version of the Kubernetes DNS specification.
const SCHEMA: &str = "1.1.0";

/// A record type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// IPv4 addresses.
    A,
    /// IPv6 addresses.
    Aaaa,
    /// Service ports and their hosts.
    Srv,
    /// An alias.
    Cname,
    /// A reverse lookup: the name for an address.
    Ptr,
    /// TXT records.
    Txt,
    /// The start of authority.
    Soa,
    /// The zone's name servers.
    Ns,
    /// Any other type. The zone has no such records.
    Other,
}

/// A record's data. Names are fully qualified, in lower case, without a trailing dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// An A or AAAA record.
    Address(IpAddr),
    /// An SRV record.
    Srv {
        /// The target port.
        port: u16,
        /// The target host.
        target: String,
        /// The weight, out of 100.
        weight: u16,
    },
    /// An alias target.
    Cname(String),
    /// A PTR record.
    Ptr(String),
    /// A TXT record.
    Txt(String),
    /// The start of authority, with the serial number.
    Soa(u32),
    /// A name server.
    Ns(String),
}

/// A DNS resource record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The owner name. `None` means the queried name, with its original case.
    pub name: Option<String>,
    /// The record's data.
    pub data: Data,
}

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Matching records.
    Found {
        /// Records for the queried name.
        records: Vec<Record>,
        /// Records for the additional section.
        additional: Vec<Record>,
    },
    /// The name is an alias for another name, which may be outside the zone.
    Alias(String),
    /// The name exists but has no records of this type.
    NoData,
    /// The name does not exist.
    NoName,
    /// The name is outside the zone.
    Foreign,
}

/// The part of a name below a Service's name.
enum Part<'a> {
    Service,
    Host(&'a str),
    Protocol(&'a str),
    Port { port: &'a str, protocol: &'a str },
}

impl Answer {
    fn of(data: impl IntoIterator<Item = Data>) -> Self {
        let records: Vec<Record> = data.into_iter().map(|data| Record { name: None, data }).collect();
        if records.is_empty() { Self::NoData } else { Self::Found { records, additional: Vec::new() } }
    }
}

impl Zone {
    /// Looks up a name, given as lower-case labels from left to right.
    #[must_use]
    pub fn answer(&self, labels: &[&str], kind: Kind) -> Answer {
        if let [.., last, "arpa"] = labels
            && matches!(*last, "in-addr" | "ip6")
        {
            return self.pointer(labels, kind);
        }
        self.relative_name(labels).map_or(Answer::Foreign, |relative| self.within(relative, kind))
    }

    /// Returns the labels before the cluster domain, or `None` if the name is outside it.
    pub(crate) fn relative_name<'a>(&self, labels: &'a [&'a str]) -> Option<&'a [&'a str]> {
        let (relative, domain) = labels.split_at(labels.len().checked_sub(self.domain.len())?);
        (self.domain == domain).then_some(relative)
    }

    /// Looks up a name relative to the cluster domain.
    fn within(&self, labels: &[&str], kind: Kind) -> Answer {
        match labels {
            [] => self.apex(kind),
            ["dns-version"] => only(kind == Kind::Txt, [Data::Txt(SCHEMA.to_owned())]),
            ["ns", "dns"] | ["svc" | "pod" | "dns"] => Answer::NoData,
            [namespace, "svc"] if self.services.contains_key(*namespace) => Answer::NoData,
            [_, "pod"] => Answer::NoData,
            [pod, _, "pod"] => undashed(pod).map_or(Answer::NoName, |ip| addresses([ip], kind)),
            [service, namespace, "svc"] => self.service(namespace, service, Part::Service, kind),
            [port, protocol, service, namespace, "svc"] => match (port.strip_prefix('_'), protocol.strip_prefix('_')) {
                (Some(port), Some(protocol)) => self.service(namespace, service, Part::Port { port, protocol }, kind),
                _ => Answer::NoName,
            },
            [host, service, namespace, "svc"] => {
                let part = host.strip_prefix('_').map_or(Part::Host(host), Part::Protocol);
                self.service(namespace, service, part, kind)
            }
            _ => Answer::NoName,
        }
    }

    /// Returns the SOA record, which gives the TTL of negative answers.
    #[must_use]
    pub fn authority(&self) -> Record {
        Record { name: Some(self.domain()), data: Data::Soa(self.serial) }
    }

    fn apex(&self, kind: Kind) -> Answer {
        match kind {
            Kind::Soa => Answer::of([Data::Soa(self.serial)]),
            Kind::Ns => Answer::of([Data::Ns(format!("ns.dns.{}", self.domain()))]),
            _ => Answer::NoData,
        }
    }

    /// Performs a reverse lookup. Unknown addresses are outside the zone.
    fn pointer(&self, labels: &[&str], kind: Kind) -> Answer {
        let names = reversed(labels).and_then(|ip| self.reverse.get(&ip));
        let Some(names) = names else { return Answer::Foreign };
        let domain = self.domain();
        let whole = |name: &String| Data::Ptr(format!("{name}.svc.{domain}"));
        only(kind == Kind::Ptr, names.iter().map(whole))
    }

    fn service(&self, namespace: &str, name: &str, part: Part<'_>, kind: Kind) -> Answer {
        let entry = self.services.get(namespace).and_then(|all| all.get(name));
        let Some((entry, service)) = entry.and_then(|entry| Some((entry, entry.service.as_ref()?))) else {
            return Answer::NoName;
        };
        let own = || format!("{name}.{namespace}.svc.{}", self.domain());
        match (&service.external, part) {
            (Some(target), Part::Service) => Answer::Alias(target.clone()),
            (Some(_), _) => Answer::NoName,
            (None, Part::Service) if service.headless => hosts(entry.endpoints(), kind),
            (None, Part::Service) => addresses(service.addresses.iter().copied(), kind),
            (None, Part::Host(host)) => hosts(entry.hosts(host), kind),
            (None, Part::Protocol(protocol)) => {
                if service.ports.iter().any(|port| port.protocol == protocol) {
                    Answer::NoData
                } else {
                    Answer::NoName
                }
            }
            (None, Part::Port { port, protocol }) => ports(entry, service, &own(), (port, protocol), kind),
        }
    }
}

impl Entry {
    fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.slices.values().flat_map(|slice| &slice.endpoints)
    }

    /// Returns the endpoints with this host name.
    fn hosts<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a Endpoint> {
        let named = move |endpoint: &&Endpoint| match &endpoint.hostname {
            Some(name) => name == host,
            None => undashed(host).is_some_and(|ip| endpoint.addresses.contains(&ip)),
        };
        self.endpoints().filter(named)
    }
}

/// Answers for a name that has only one record type.
fn only(fits: bool, data: impl IntoIterator<Item = Data>) -> Answer {
    if fits { Answer::of(data) } else { Answer::NoData }
}

fn addresses(all: impl IntoIterator<Item = IpAddr>, kind: Kind) -> Answer {
    let fits = |ip: &IpAddr| matches!((ip, kind), (IpAddr::V4(_), Kind::A) | (IpAddr::V6(_), Kind::Aaaa));
    Answer::of(all.into_iter().filter(fits).map(Data::Address))
}

/// Answers with endpoint addresses. A name without a ready endpoint does not exist.
fn hosts<'a>(endpoints: impl Iterator<Item = &'a Endpoint>, kind: Kind) -> Answer {
    let mut all: Vec<IpAddr> = endpoints.flat_map(|endpoint| endpoint.addresses.iter().copied()).collect();
    // An endpoint may briefly be in two slices.
    all.sort_unstable();
    all.dedup();
    if all.is_empty() { Answer::NoName } else { addresses(all, kind) }
}

fn ports(entry: &Entry, service: &Service, own: &str, (port, protocol): (&str, &str), kind: Kind) -> Answer {
    let fits = |one: &&Port| one.name == port && one.protocol == protocol;
    let mut found: Vec<(u16, String, Vec<IpAddr>)> = Vec::new();
    if service.headless {
        for slice in entry.slices.values() {
            let Some(port) = slice.ports.iter().find(fits) else { continue };
            for endpoint in &slice.endpoints {
                for ip in &endpoint.addresses {
                    found.push((port.number, format!("{}.{own}", endpoint.hostname(*ip)), vec![*ip]));
                }
            }
        }
        found.sort();
        found.dedup();
    } else if let Some(port) = service.ports.iter().find(fits) {
        found.push((port.number, own.to_owned(), service.addresses.clone()));
    }
    match (found.is_empty(), kind) {
        (true, _) => Answer::NoName,
        (false, Kind::Srv) => srv(found),
        (false, _) => Answer::NoData,
    }
}

fn srv(found: Vec<(u16, String, Vec<IpAddr>)>) -> Answer {
    let weight = u16::try_from(100 / found.len().max(1)).unwrap_or_default().max(1);
    let (mut records, mut additional): (Vec<Record>, Vec<Record>) = (Vec::new(), Vec::new());
    for (port, target, ips) in found {
        let host = |ip: IpAddr| Record { name: Some(target.clone()), data: Data::Address(ip) };
        additional.extend(ips.into_iter().map(host));
        let data = Data::Srv { port, target, weight };
        if records.last().is_none_or(|last: &Record| last.data != data) {
            records.push(Record { name: None, data });
        }
    }
    Answer::Found { records, additional }
}

/// Parses the address from a name under `in-addr.arpa` or `ip6.arpa`.
fn reversed(labels: &[&str]) -> Option<IpAddr> {
    match labels {
        [d, c, b, a, "in-addr", "arpa"] => format!("{a}.{b}.{c}.{d}").parse::<Ipv4Addr>().ok().map(IpAddr::V4),
        [digits @ .., "ip6", "arpa"] if digits.len() == 32 => {
            let digit = |text: &&str| if text.len() == 1 { u128::from_str_radix(text, 16).ok() } else { None };
            let number = digits.iter().rev().try_fold(0u128, |sum, text| Some(sum << 4 | digit(text)?))?;
            Some(IpAddr::V6(Ipv6Addr::from(number)))
        }
        _ => None,
    }
}
