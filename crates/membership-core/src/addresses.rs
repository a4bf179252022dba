//! The addresses in a member's record, and the rules for changing them.
//!
//! A member's addresses end up in its kubelet's serving certificate and in the `kubernetes` Service, so a member that
//! does not vote may not record another member's address or one of the cluster's own ranges.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Member, Role};

/// Maximum addresses per endpoint: one per IP family, with some to spare.
pub const ADDRESSES_MAX: usize = 8;

/// Where a member's three endpoints can be reached. Sent between members as JSON, which may gain fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Addresses {
    /// The control endpoint (UDP).
    pub control: Vec<SocketAddr>,
    /// The API endpoint (TCP).
    pub api: Vec<SocketAddr>,
    /// The overlay's endpoint (UDP).
    pub pods: Vec<SocketAddr>,
}

impl Addresses {
    /// Returns the addresses in a member's record.
    pub fn of(member: &Member) -> Self {
        Self {
            control: member.addresses.clone(),
            api: member.api_addresses.clone(),
            pods: member.pod_addresses.clone(),
        }
    }

    /// Returns the member's record with these addresses.
    pub fn apply_to(self, member: &Member) -> Member {
        Member { addresses: self.control, api_addresses: self.api, pod_addresses: self.pods, ..member.clone() }
    }

    /// Returns these addresses without the IPs that `requested` no longer has.
    ///
    /// A member whose new address is still recorded for another one releases its old address this way. Two members that
    /// swapped addresses would otherwise wait for each other forever.
    pub fn retained_in(&self, requested: &Self) -> Self {
        let retain =
            |old: &[SocketAddr], new| old.iter().copied().filter(|address| has_ip(new, address.ip())).collect();
        Self {
            control: retain(&self.control, &requested.control),
            api: retain(&self.api, &requested.api),
            pods: retain(&self.pods, &requested.pods),
        }
    }
}

/// Why an address is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// More than [`ADDRESSES_MAX`] for one endpoint.
    #[error("an endpoint can have at most {ADDRESSES_MAX} addresses")]
    TooMany,
    /// Unspecified, link-local, multicast, broadcast, or without a port.
    #[error("{0} is not a unicast address that other nodes can reach: set another with --advertise")]
    NotUnicast(SocketAddr),
    /// Loopback, in a cluster that spans machines.
    #[error("{0} is a loopback address, which other nodes cannot reach: set another with --advertise")]
    Loopback(IpAddr),
    /// Inside a pod or Service range.
    #[error("{0} is in {1}, which the cluster uses for pods or Services: set another address with --advertise")]
    Reserved(IpAddr, IpNet),
    /// The address is in another member's record.
    #[error(
        "{0} is the address of node {1}: if that node has moved, start it so that it records its new address; if it is \
         permanently gone, run `mesh remove {1}`"
    )]
    Taken(IpAddr, String),
}

/// Decides which addresses are valid for any member of this cluster.
#[derive(Clone, Copy, Debug)]
pub struct AddressPolicy<'a> {
    /// The pod and Service ranges.
    pub reserved: &'a [IpNet],
    /// Whether the cluster itself runs on loopback addresses.
    pub allow_loopback: bool,
}

impl AddressPolicy<'_> {
    /// Checks one address.
    ///
    /// # Errors
    /// If no member can have it.
    pub fn check(&self, address: SocketAddr) -> Result<(), AddressError> {
        // `::ffff:10.43.0.1` reaches the same host as `10.43.0.1`.
        let ip = address.ip().to_canonical();
        let is_special = match ip {
            IpAddr::V4(ip) => ip.octets()[0] == 0 || ip.is_link_local() || ip.is_broadcast(),
            IpAddr::V6(ip) => ip.is_unspecified() || ip.is_unicast_link_local(),
        };

        if is_special || ip.is_multicast() || address.port() == 0 {
            return Err(AddressError::NotUnicast(address));
        }

        if ip.is_loopback() && !self.allow_loopback {
            return Err(AddressError::Loopback(ip));
        }

        match self.reserved.iter().find(|range| range.contains(&ip)) {
            Some(range) => Err(AddressError::Reserved(ip, *range)),
            None => Ok(()),
        }
    }
}

/// Checks that `member` may replace its recorded addresses with `requested`. `others` are all other members.
///
/// An IP that the endpoint already has is not checked again. A voter may take an address that is still recorded for
/// another member, because it holds the cluster's keys anyway and quorum may depend on it.
///
/// # Errors
/// Returns the first address that is rejected.
pub fn validate(
    member: &Member,
    requested: &Addresses,
    others: &[&Member],
    reserved: &[IpNet],
) -> Result<(), AddressError> {
    // Only a voter's record counts, so that a worker cannot declare the cluster to be on loopback.
    let is_on_loopback = |member: &Member| member.role == Role::Voter && member.addresses.iter().any(is_loopback);
    let on_loopback = others.is_empty() || is_on_loopback(member) || others.iter().any(|other| is_on_loopback(other));

    let endpoints = [
        (&member.addresses, &requested.control, on_loopback),
        // `--api-listen 127.0.0.1:6443` keeps a node's API private in any cluster.
        (&member.api_addresses, &requested.api, true),
        (&member.pod_addresses, &requested.pods, on_loopback),
    ];

    for (recorded, requested, allow_loopback) in endpoints {
        if requested.len() > ADDRESSES_MAX {
            return Err(AddressError::TooMany);
        }

        // A member that shares a machine or a NAT gateway with another one may use its control IP for all endpoints.
        let is_own = |ip| has_ip(recorded, ip) || has_ip(&member.addresses, ip);
        for address in requested.iter().filter(|address| address.port() == 0 || !is_own(address.ip())) {
            AddressPolicy { reserved, allow_loopback }.check(*address)?;
            check_not_taken(member, address, others)?;
        }
    }
    Ok(())
}

fn check_not_taken(member: &Member, address: &SocketAddr, others: &[&Member]) -> Result<(), AddressError> {
    if member.role == Role::Voter || is_loopback(address) {
        return Ok(());
    }

    // Different sites may use the same private subnet, so addresses behind a NAT are not compared.
    if is_translated(member) {
        return Ok(());
    }

    match others.iter().find(|other| !is_translated(other) && holds(other, address.ip())) {
        Some(holder) => Err(AddressError::Taken(address.ip(), holder.name.clone())),
        None => Ok(()),
    }
}

/// Returns the control addresses at which the member must prove its key before they are recorded.
pub fn needing_proof(member: &Member, requested: &Addresses) -> Vec<SocketAddr> {
    // The own addresses of a member behind a NAT are only dialed on private networks, and a voter may not reach them.
    let is_new = |address: &SocketAddr| {
        member.role != Role::Voter && !is_translated(member) && !has_ip(&member.addresses, address.ip())
    };
    requested.control.iter().copied().filter(is_new).collect()
}

/// Returns whether other members may be unable to use the member's own addresses, because of a NAT or a firewall.
fn is_translated(member: &Member) -> bool {
    member.is_closed() || !member.reachability.public.is_empty()
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

fn holds(member: &Member, ip: IpAddr) -> bool {
    [&member.addresses, &member.api_addresses, &member.pod_addresses].iter().any(|list| has_ip(list, ip))
}

fn has_ip(addresses: &[SocketAddr], ip: IpAddr) -> bool {
    addresses.iter().any(|address| address.ip().to_canonical() == ip.to_canonical())
}

#[cfg(test)]
mod tests;
