//! Looks up names in the zone.
//!
//! A name without records of the requested type (NODATA) is distinguished from a name that does not exist (NXDOMAIN),
//! because resolvers treat them differently. A name also exists if it has descendants.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::service::Part;
use super::{Zone, undashed};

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
        self.relative_name(labels).map_or_else(|| self.node(labels, kind), |relative| self.within(relative, kind))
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
            ["ns", "dns"] => addresses(self.server_addresses().iter().copied(), kind),
            ["svc" | "pod" | "dns"] => Answer::NoData,
            [namespace, "svc"] if self.services.contains_key(*namespace) => Answer::NoData,
            [_, "pod"] => Answer::NoData,
            // CoreDNS ignores up to two labels before the address.
            [pod, _, "pod"] | [_, pod, _, "pod"] | [_, _, pod, _, "pod"] => {
                undashed(pod).map_or(Answer::NoName, |ip| addresses([ip], kind))
            }
            [service, namespace, "svc"] => self.service(namespace, service, Part::Service, kind),
            [port, protocol, service, namespace, "svc"] => {
                // CoreDNS does not require the underscores.
                let [port, protocol] = [*port, *protocol].map(|label| label.strip_prefix('_').unwrap_or(label));
                self.service(namespace, service, Part::Port { port, protocol }, kind)
            }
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

    /// Looks up the cluster domain itself.
    fn apex(&self, kind: Kind) -> Answer {
        match kind {
            Kind::Soa => Answer::of([Data::Soa(self.serial)]),
            Kind::Ns => self.name_server(),
            _ => Answer::NoData,
        }
    }

    /// Returns the addresses of the Service `kube-dns`.
    fn server_addresses(&self) -> &[IpAddr] {
        self.find_service("kube-system", "kube-dns").map_or(&[], |(_, service)| &service.addresses)
    }

    /// Returns the NS record, with the server's addresses in the additional section.
    fn name_server(&self) -> Answer {
        let host = if self.server_addresses().is_empty() { "ns.dns" } else { "kube-dns.kube-system.svc" };
        let name = format!("{host}.{}", self.domain());

        let glue = |ip: &IpAddr| Record { name: Some(name.clone()), data: Data::Address(*ip) };
        let additional = self.server_addresses().iter().map(glue).collect();
        Answer::Found { records: vec![Record { name: None, data: Data::Ns(name) }], additional }
    }

    /// Looks up a name outside the cluster domain, which may be a node's.
    fn node(&self, labels: &[&str], kind: Kind) -> Answer {
        // A node that is named after a real domain must not hide that domain's MX or TXT records.
        if labels.len() > 1 && !matches!(kind, Kind::A | Kind::Aaaa) {
            return Answer::Foreign;
        }

        self.nodes
            .addresses(labels)
            .map_or(Answer::Foreign, |node_addresses| addresses(node_addresses.iter().copied(), kind))
    }

    /// Performs a reverse lookup. Unknown addresses are outside the zone.
    fn pointer(&self, labels: &[&str], kind: Kind) -> Answer {
        let Some(ip) = reversed(labels) else { return Answer::Foreign };
        if let Some(names) = self.nodes.names(ip) {
            return only(kind == Kind::Ptr, names.iter().cloned().map(Data::Ptr));
        }

        let Some(known) = self.reverse.get(&ip) else { return Answer::Foreign };
        // The pointers are sorted by source, and only the first source counts.
        let pointers = known.iter().take_while(|pointer| pointer.source == known[0].source);

        let domain = self.domain();
        only(kind == Kind::Ptr, pointers.map(|pointer| Data::Ptr(format!("{}.svc.{domain}", pointer.name))))
    }
}

/// Answers for a name that has only one record type.
fn only(fits: bool, data: impl IntoIterator<Item = Data>) -> Answer {
    if fits { Answer::of(data) } else { Answer::NoData }
}

/// Answers with those addresses that have the requested type, or NODATA if there are none.
pub(super) fn addresses(all: impl IntoIterator<Item = IpAddr>, kind: Kind) -> Answer {
    let fits = |ip: &IpAddr| matches!((ip, kind), (IpAddr::V4(_), Kind::A) | (IpAddr::V6(_), Kind::Aaaa));
    Answer::of(all.into_iter().filter(fits).map(Data::Address))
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
