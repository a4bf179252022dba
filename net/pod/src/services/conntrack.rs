//! Ends the flows of removed and dead endpoints, using ctnetlink (netlink(7), `nfnetlink_conntrack.h`).
//!
//! A UDP client can keep its port for hours, and conntrack would send its packets to the old endpoint as long as they
//! keep coming. A TCP client of a dead node would hang for many minutes, or permanently if it only listens. Calls
//! block, because the kernel responds within the call.

mod challenge;
mod message;
mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use message::{Reply, TcpPhase};
use netlink_sys::{Socket, SocketAddr as NetlinkAddr};
use nix::libc::NETLINK_NETFILTER;

pub use self::challenge::challenge;
pub use self::message::Flow;
pub use self::settings::configure;
use super::batch::Withdrawn;
use super::frontend::{Family, Frontend};
use super::objects::Protocol;

/// Maximum datagrams per dump, with a few dozen flows each. This exceeds the kernel's default table size.
const DATAGRAMS_LIMIT: usize = 1 << 17;

/// Maximum flows deleted per call. A later change deletes the rest.
const FLOWS_LIMIT: usize = 1 << 16;

/// The conntrack mark of a connection whose client's next packet is rejected with a reset.
pub(super) const RESET_PENDING: u32 = 0x4d4a_0001;

/// Replaces [`RESET_PENDING`] once a reset was sent.
pub(super) const RESET_SENT: u32 = 0x4d4a_0002;

impl Flow {
    /// Returns the destination after translation.
    pub fn endpoint(&self) -> SocketAddr {
        self.reply_src
    }

    fn leads_to(&self, ranges: &[IpNet]) -> bool {
        ranges.iter().any(|range| range.contains(&self.reply_src.ip()))
    }

    fn is_translated(&self) -> bool {
        self.reply_src != self.original_dst
    }
}

/// A ctnetlink socket in the network namespace of the thread that opened it.
pub struct Conntrack {
    socket: Socket,
    sequence: u32,
}

impl Conntrack {
    /// Opens the socket. Requires `CAP_NET_ADMIN`.
    ///
    /// # Errors
    /// Fails on a socket error.
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.connect(&NetlinkAddr::new(0, 0))?;
        Ok(Self { socket, sequence: 0 })
    }

    /// Deletes the flows to these frontends whose endpoint was removed. Returns their number.
    ///
    /// # Errors
    /// Fails on a netlink error. A flow that has already expired is not an error.
    pub fn delete_stale(&mut self, withdrawn: &[Withdrawn]) -> io::Result<usize> {
        let frontends: BTreeMap<Frontend, &BTreeSet<SocketAddr>> =
            withdrawn.iter().map(|entry| (entry.frontend, &entry.keep)).collect();
        self.delete_matching(|flow| is_stale(flow, &frontends))
    }

    /// Deletes the unanswered connection attempts through a frontend to these CIDRs, so that the client's next SYN
    /// selects another endpoint. Returns their number.
    ///
    /// # Errors
    /// See [`Conntrack::delete_stale`].
    pub fn redirect_attempts(&mut self, ranges: &[IpNet]) -> io::Result<usize> {
        self.delete_matching(|flow| {
            flow.phase == Some(TcpPhase::Connecting) && flow.is_translated() && flow.leads_to(ranges)
        })
    }

    /// Lists the open TCP connections to these CIDRs that pass a frontend or come from the ingress proxy's addresses.
    ///
    /// # Errors
    /// Fails on a netlink error.
    pub fn connections(&mut self, ranges: &[IpNet], proxy: &[IpAddr]) -> io::Result<Vec<Flow>> {
        self.dump(|flow| {
            let is_balanced = flow.is_translated() || proxy.contains(&flow.client.ip());
            flow.phase == Some(TcpPhase::Open) && is_balanced && flow.leads_to(ranges)
        })
    }

    /// Makes the Services table respond to the client's next packet with a reset. [`challenge()`] elicits that packet.
    ///
    /// # Errors
    /// See [`Conntrack::delete_stale`].
    pub fn reject(&mut self, flow: &Flow) -> io::Result<()> {
        self.change(|sequence| message::set_mark(sequence, flow, RESET_PENDING))
    }

    /// Deletes the connections that were reset, and returns their number. Older kernels do not track a rule's reset,
    /// and would reject a later connection from the same port.
    ///
    /// # Errors
    /// See [`Conntrack::delete_stale`].
    pub fn delete_rejected(&mut self) -> io::Result<usize> {
        self.delete_matching(|flow| flow.mark == RESET_SENT)
    }

    fn delete_matching(&mut self, filter: impl Fn(&Flow) -> bool) -> io::Result<usize> {
        let stale = self.dump(filter)?;
        for flow in &stale {
            self.change(|sequence| message::delete(sequence, flow))?;
        }
        Ok(stale.len())
    }

    /// Sends a request that updates or deletes one flow. `request` builds it for a sequence number.
    fn change(&mut self, request: impl Fn(u32) -> Vec<u8>) -> io::Result<()> {
        match self.call(request, |_| {}) {
            // The flow has expired since the dump.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Returns up to [`FLOWS_LIMIT`] flows that match the filter.
    fn dump(&mut self, filter: impl Fn(&Flow) -> bool) -> io::Result<Vec<Flow>> {
        let mut flows = Vec::new();
        self.call(message::dump, |flow| {
            if flows.len() < FLOWS_LIMIT && filter(&flow) {
                flows.push(flow);
            }
        })?;
        Ok(flows)
    }

    /// Sends the message that `request` builds for a sequence number, and passes each flow in the response to `take`.
    fn call(&mut self, request: impl Fn(u32) -> Vec<u8>, mut take: impl FnMut(Flow)) -> io::Result<()> {
        self.sequence = self.sequence.wrapping_add(1);
        self.socket.send(&request(self.sequence), 0)?;

        for _ in 0..DATAGRAMS_LIMIT {
            let (datagram, _) = self.socket.recv_from_full()?;
            for reply in message::read(&datagram, self.sequence) {
                match reply {
                    Reply::Flow(flow) => take(flow),
                    Reply::Done => return Ok(()),
                    Reply::Error(code) => return Err(io::Error::from_raw_os_error(code)),
                }
            }
        }
        Err(io::Error::other("the netlink response is too long"))
    }
}

/// Returns whether a flow leads to a removed endpoint. A flow to a NodePort's port number belongs to the frontend only
/// if its destination was translated or nothing was. Other flows are just passing through this machine.
fn is_stale(flow: &Flow, frontends: &BTreeMap<Frontend, &BTreeSet<SocketAddr>>) -> bool {
    if flow.protocol != Protocol::Udp.number() {
        return false;
    }

    let frontend = |address| Frontend::new(address, Protocol::Udp, flow.original_dst.port());
    let lost_endpoint = |keep: &BTreeSet<SocketAddr>| !keep.contains(&flow.reply_src);

    // A frontend with the flow's exact address takes precedence over a NodePort.
    if let Some(keep) = frontends.get(&frontend(flow.original_dst.ip())) {
        return lost_endpoint(keep);
    }

    let is_passing_through = flow.reply_src == flow.original_dst && flow.reply_dst != flow.client;
    let node_port = frontend(Family::of(&flow.original_dst.ip()).unspecified());
    !is_passing_through && frontends.get(&node_port).is_some_and(|keep| lost_endpoint(keep))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `flow` is the original source and destination, then the reply source and destination. The frontend has one
    /// remaining endpoint.
    fn check(frontend: &str, flow: [&str; 4], stale: bool) {
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let original_dst = address(frontend);
        let frontend = Frontend::new(original_dst.ip(), Protocol::Udp, original_dst.port());
        let keep = BTreeSet::from([address("10.42.0.7:53")]);
        let [client, original_dst, reply_src, reply_dst] = flow.map(address);
        let flow = Flow {
            protocol: 17,
            client,
            original_dst,
            reply_src,
            reply_dst,
            original: Vec::new(),
            mark: 0,
            phase: None,
        };
        assert_eq!(is_stale(&flow, &BTreeMap::from([(frontend, &keep)])), stale, "{flow:?}");
    }

    #[test]
    fn flows_to_other_endpoints_are_stale() {
        let client = "10.42.0.9:4000";
        check("10.43.0.5:53", [client, "10.43.0.5:53", "10.42.0.7:53", client], false);
        check("10.43.0.5:53", [client, "10.43.0.5:53", "10.42.0.8:53", client], true);
        check("10.43.0.5:53", [client, "10.43.0.6:53", "10.42.0.8:53", client], false);
    }

    #[test]
    fn transit_flows_to_a_node_port_number_are_kept() {
        let client = "10.42.0.9:4000";
        let node = "192.0.2.1:30053";
        check("0.0.0.0:30053", [client, node, "10.42.0.8:53", "10.42.0.1:4000"], true);
        check("0.0.0.0:30053", [client, node, "10.42.0.7:53", client], false);
        check("0.0.0.0:30053", [client, node, node, client], true);
        check("0.0.0.0:30053", [client, "198.51.100.1:30053", "198.51.100.1:30053", "192.0.2.1:4000"], false);
    }
}
