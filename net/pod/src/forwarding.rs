//! Tests whether the host forwards a pod's packet (ADR 158).
//!
//! A TUN device stands in for a pod. It has a name like a pod's link, and the last address of the node's pod range,
//! which no pod gets. A packet from that address to itself passes the routing table and every forward chain, and
//! returns to the device. It never leaves the machine. A datagram to one of the node's own addresses tests the input
//! chains in the same way.

mod chains;
mod packet;

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::thread;
use std::time::Duration;

use ipnet::IpNet;
use membership_core::ranges::host::conflict;
use tun_rs::DeviceBuilder;

pub use self::chains::{ForwardChain, foreign_chains};
use crate::host_networks;
use crate::netlink::{Netlink, Route, Target};
use crate::pod::{enable_forwarding, enable_ipv6, is_family_supported, probe_address};

/// The device's name. Firewall rules for `pod*` apply to it.
pub(crate) const PROBE_LINK: &str = "pod0";

/// Maximum packets read after a probe. The kernel also sends ICMP errors and multicast reports.
const READ_PACKETS_MAX: usize = 64;

/// The kernel forwards a packet within the write, unless the link has just come up or a firewall queues the packet.
const LATE_PACKET_DELAY: Duration = Duration::from_millis(100);

/// What happened to a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// It was forwarded.
    Forwarded,
    /// Forwarding was off, and is now on again.
    Enabled {
        /// The name of the setting.
        sysctl: &'static str,
    },
    /// Forwarding is off, and cannot be turned on.
    Disabled {
        /// The name of the setting.
        sysctl: &'static str,
    },
    /// Forwarding is on, but the packet was dropped or rejected.
    Blocked,
    /// The range has no spare address, is in use on the LAN, or is of a family that the kernel lacks.
    NotApplicable,
}

/// The device. Dropping it also removes its routes.
#[derive(Debug)]
pub struct ForwardingProbe(File);

impl ForwardingProbe {
    /// Creates the device in the calling thread's network namespace. Blocks.
    ///
    /// # Errors
    /// Returns the kernel's error.
    pub fn open() -> io::Result<Self> {
        let device = DeviceBuilder::new().name(PROBE_LINK).enable(false).build_sync()?;
        device.set_nonblocking(true)?;

        Ok(Self(device.as_fd().try_clone_to_owned()?.into()))
    }

    /// Sends a packet in one of the node's pod ranges, and returns whether it came back. Never blocks.
    pub fn is_forwarded(&self, range: IpNet) -> bool {
        let Some(address) = probe_address(range) else { return false };
        (&self.0).write_all(&packet::syn(address)).is_ok() && self.has_received(|reply| packet::is_syn(reply, address))
    }

    /// Sends a datagram to a server on this node, once [`Self::is_forwarded`] is true for the range.
    ///
    /// # Errors
    /// Fails if the server's address is not the node's, because the datagram would then leave the machine.
    pub fn send_to(&self, range: IpNet, server: SocketAddr, payload: &[u8]) -> io::Result<()> {
        let address = probe_address(range).filter(|address| address.is_ipv4() == server.is_ipv4());
        let address = address.ok_or(io::ErrorKind::InvalidInput)?;

        // The bind also picks a new port. With a fixed one, a firewall would accept the datagram as established.
        let port = UdpSocket::bind((server.ip(), 0))?.local_addr()?.port();
        (&self.0).write_all(&packet::datagram(SocketAddr::new(address, port), server, payload))
    }

    /// Returns whether a reply to [`Self::send_to`] has arrived. Never blocks.
    pub fn has_reply(&self, server: SocketAddr) -> bool {
        self.has_received(|reply| packet::is_reply(reply, server))
    }

    /// Drains the device's waiting packets, and returns whether one of them was the expected one.
    fn has_received(&self, is_expected: impl Fn(&[u8]) -> bool) -> bool {
        let mut buffer = [0; packet::BYTES_MAX];
        let mut has_received = false;

        for _ in 0..READ_PACKETS_MAX {
            let Ok(length) = (&self.0).read(&mut buffer) else { break };
            has_received |= is_expected(&buffer[..length]);
        }
        has_received
    }

    /// Finds out why a packet was not forwarded. Restores the device's route and the forwarding sysctl, and then sends
    /// another packet. Blocks.
    ///
    /// # Errors
    /// Fails if the device cannot be configured, for example because another program has deleted it.
    pub fn investigate(&self, range: IpNet) -> io::Result<ProbeOutcome> {
        let Some(address) = probe_address(range).filter(|address| is_family_supported(*address)) else {
            return Ok(ProbeOutcome::NotApplicable);
        };

        let mut netlink = Netlink::open()?;
        let link = netlink.link(PROBE_LINK)?.ok_or(io::ErrorKind::NotFound)?;
        let route = Route { target: Target::Link(link), ..Route::new(address.into()) };

        // The route would hide a machine on the LAN.
        if conflict(&[range], &host_networks::lans()?).is_some() {
            netlink.delete_route(&route)?;
            return Ok(ProbeOutcome::NotApplicable);
        }

        if address.is_ipv6() {
            enable_ipv6(PROBE_LINK)?;
        }
        netlink.set_up(link, None)?;
        netlink.add_route(&route)?;

        let sysctl = if address.is_ipv4() { "net.ipv4.ip_forward" } else { "net.ipv6.conf.all.forwarding" };
        if fs::read_to_string(format!("/proc/sys/{}", sysctl.replace('.', "/")))?.trim() == "0" {
            return Ok(match enable_forwarding(&[range]) {
                Ok(()) => ProbeOutcome::Enabled { sysctl },
                Err(_) => ProbeOutcome::Disabled { sysctl },
            });
        }

        if self.is_forwarded(range) {
            return Ok(ProbeOutcome::Forwarded);
        }

        thread::sleep(LATE_PACKET_DELAY);
        Ok(if self.is_forwarded(range) { ProbeOutcome::Forwarded } else { ProbeOutcome::Blocked })
    }
}
