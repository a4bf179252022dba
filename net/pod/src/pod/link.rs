//! The kernel's side of a pod's network: namespace, veth pair, addresses, routes. Each step may be done again.
//!
//! A pod's next hop is `169.254.1.1` and `fe80::1`, which nobody has: both ends of the pair know each other's Ethernet address
//! for ever, so nothing is asked for by ARP or neighbour discovery, and no proxy has to answer.

use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use socket2::{Domain, Socket, Type};
use tracing::debug;

use crate::{
    netlink::{LOOPBACK, Mac, Netlink, Route, Target, Veth},
    netns::{self, Namespace},
    overlay::packets_at_once,
};
use net_cluster::key::sha256;

/// Names of the nodes' ends of pods' links begin so, and no others do.
pub const HOST_LINK_PREFIX: &str = "pod";

/// Name of a pod's own end.
const POD_LINK: &str = "eth0";

/// All nodes' ends have this address: each pod sees only its own. Set from the start, it is left alone by udev.
const HOST_MAC: Mac = [0xee; 6];

/// A pod's next hop.
const GATEWAY_V4: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 1, 1));
const GATEWAY_V6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1));

/// How pods' TCP reckons with loss on its way to pods and Services. Why so: ADR 086.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Congestion {
    /// The kernel's name of a congestion control; without one it is the machine's.
    pub control: Option<String>,
    /// The cluster's ranges.
    pub within: Vec<IpNet>,
}

/// What is to be attached.
pub(super) struct Pod<'a> {
    pub(super) uid: &'a str,
    /// Where its namespace is mounted.
    pub(super) path: &'a Path,
    /// One that others made for it.
    pub(super) namespace: Option<&'a Path>,
    pub(super) addresses: &'a [IpAddr],
    pub(super) mtu: u32,
    pub(super) congestion: &'a Congestion,
}

/// Attaches a pod, or makes it whole. The calling thread changes its namespace.
pub(super) fn attach(pod: &Pod<'_>, node: &Namespace) -> io::Result<()> {
    let namespace = match Namespace::mounted(pod.path)? {
        Some(namespace) => namespace,
        None => netns::create(pod.path, pod.namespace)?,
    };
    namespace.enter()?;
    let mut inside = Netlink::open()?;
    inside.set_up(LOOPBACK, None)?;
    let (name, mac) = (host_link(pod.uid), pod_mac(pod.uid));
    if inside.link(POD_LINK)?.is_none() {
        node.enter()?;
        let mut outside = Netlink::open()?;
        // One without its peer is of an earlier pod of this UID.
        if let Some(stale) = outside.link(&name)? {
            outside.delete_link(stale)?;
        }
        let ends = Veth { here: (&name, HOST_MAC), there: (POD_LINK, mac), namespace: namespace.as_fd(), mtu: pod.mtu };
        outside.add_veth(&ends)?;
        namespace.enter()?;
    }
    attach_inside(pod, &mut inside)?;
    node.enter()?;
    attach_outside(pod, &name, mac)
}

/// The pod's side: its addresses, and everything else by way of the node.
fn attach_inside(pod: &Pod<'_>, netlink: &mut Netlink) -> io::Result<()> {
    let link = found(netlink.link(POD_LINK)?)?;
    if pod.addresses.iter().any(IpAddr::is_ipv6) {
        let_speak_ipv6(POD_LINK)?;
        set("ipv6/conf/eth0/accept_ra", "0")?;
        set("ipv6/conf/eth0/accept_dad", "0")?;
    }
    netlink.set_up(link, Some(pod.mtu))?;
    // So that what goes to another node does so as one datagram; without it, it is two.
    if let Err(error) = netlink.set_segments(link, packets_at_once(pod.mtu)) {
        debug!(%error, "the kernel makes super-packets as long as it likes");
    }
    for address in pod.addresses {
        let (gateway, all) = match address {
            IpAddr::V4(_) => (GATEWAY_V4, IpNet::V4(Ipv4Net::default())),
            IpAddr::V6(_) => (GATEWAY_V6, IpNet::V6(Ipv6Net::default())),
        };
        netlink.add_address(link, *address)?;
        netlink.set_neighbour(link, gateway, HOST_MAC)?;
        netlink.set_route(&Route { target: Target::Gateway(link, gateway), ..Route::new(all) })?;
        if let Err(error) = pod.congestion.route(netlink, link, gateway) {
            debug!(%error, "the pod has the machine's congestion control");
        }
    }
    Ok(())
}

impl Congestion {
    /// Whether the kernel has the control; it loads one that is a module.
    pub(super) fn check(&self) -> io::Result<()> {
        let Some(control) = &self.control else { return Ok(()) };
        Socket::new(Domain::IPV4, Type::STREAM, None)?.set_tcp_congestion(control.as_bytes())
    }

    /// By routes: a namespace's own setting takes only what the machine allows to everybody, and would count outside of the cluster, too.
    fn route(&self, netlink: &mut Netlink, link: u32, gateway: IpAddr) -> io::Result<()> {
        let is_due = |range: &&IpNet| self.control.is_some() && range.addr().is_ipv4() == gateway.is_ipv4();
        self.within.iter().filter(is_due).try_for_each(|range| {
            let (target, congestion) = (Target::Gateway(link, gateway), self.control.clone());
            netlink.set_route(&Route { target, congestion, ..Route::new(*range) })
        })
    }
}

/// The node's side: a route to each address, and none from any other.
fn attach_outside(pod: &Pod<'_>, name: &str, mac: Mac) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = found(netlink.link(name)?)?;
    // A pod that sends from an address which is not its own is not heard.
    set(&format!("ipv4/conf/{name}/rp_filter"), "1")?;
    if pod.addresses.iter().any(IpAddr::is_ipv6) {
        let_speak_ipv6(name)?;
    }
    netlink.set_up(link, Some(pod.mtu))?;
    for address in pod.addresses {
        netlink.set_neighbour(link, *address, mac)?;
        netlink.set_route(&Route { target: Target::Link(link), ..Route::new(IpNet::from(*address)) })?;
    }
    Ok(())
}

/// Has a pod's link take packets from and to loopback addresses of the node: one of the pod's ports is there. The table of Services
/// keeps out those that others send there.
///
/// # Errors
/// What the kernel says; `NotFound` where the pod is gone.
pub fn admit_loopback(uid: &str) -> io::Result<()> {
    set(&format!("ipv4/conf/{}/route_localnet", host_link(uid)), "1")
}

/// Detaches a pod; one that is not attached is as good. The calling thread changes its namespace.
pub(super) fn detach(uid: &str, path: &Path, node: &Namespace) -> io::Result<()> {
    netns::apart(|| {
        node.enter()?;
        let mut netlink = Netlink::open()?;
        // With the link go its peer and the routes.
        match netlink.link(&host_link(uid))? {
            Some(link) => netlink.delete_link(link),
            None => Ok(()),
        }
    })?;
    netns::remove(path)
}

/// The addresses that a pod has.
pub(super) fn addresses(pod: &Namespace) -> io::Result<Vec<IpAddr>> {
    netns::apart(|| {
        pod.enter()?;
        let mut netlink = Netlink::open()?;
        match netlink.link(POD_LINK)? {
            Some(link) => netlink.addresses(link),
            None => Ok(Vec::new()),
        }
    })
}

/// Lets the calling thread's namespace forward packets, and answers for addresses that no pod has.
pub(super) fn prepare_node(ranges: &[IpNet]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    if ranges.iter().any(|range| matches!(range, IpNet::V4(_))) {
        set("ipv4/ip_forward", "1")?;
    }
    if ranges.iter().any(|range| matches!(range, IpNet::V6(_))) {
        keep_router_advertisements()?;
        set("ipv6/conf/all/forwarding", "1")?;
    }
    ranges.iter().try_for_each(|range| netlink.set_route(&Route::new(*range)))
}

/// Takes back the routes of [`prepare_node`]; forwarding stays, others may rely on it by now.
pub(super) fn release_node(ranges: &[IpNet], node: &Namespace) -> io::Result<()> {
    node.enter()?;
    let mut netlink = Netlink::open()?;
    ranges.iter().try_for_each(|range| netlink.delete_route(*range))
}

/// A machine that forwards stops listening to routers, and would lose its own default route (`accept_ra`: 1 is "unless it
/// forwards", 2 is "always").
fn keep_router_advertisements() -> io::Result<()> {
    for link in fs::read_dir("/proc/sys/net/ipv6/conf")? {
        let path = link?.path().join("accept_ra");
        if fs::read_to_string(&path)?.trim() == "1" {
            fs::write(&path, "2")?;
        }
    }
    Ok(())
}

/// Whether this machine's kernel knows the family of an address: some are told to do without IPv6 when they start.
pub fn is_spoken(address: IpAddr) -> bool {
    address.is_ipv4() || Path::new("/proc/sys/net/ipv6").exists()
}

/// Lets a link of ours have IPv6 addresses and routes, also where new links are not to: many machines are set up so.
pub(crate) fn let_speak_ipv6(link: &str) -> io::Result<()> {
    set(&format!("ipv6/conf/{link}/disable_ipv6"), "0")
}

/// Sets a network parameter of the calling thread's namespace.
fn set(parameter: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys/net").join(parameter);
    let explained = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    match fs::read_to_string(&path).map_err(explained)?.trim() == value {
        true => Ok(()),
        false => fs::write(&path, value).map_err(explained),
    }
}

fn found(link: Option<u32>) -> io::Result<u32> {
    link.ok_or_else(|| io::Error::other("the pod's link was removed by somebody else"))
}

/// Name of the node's end: the prefix and 12 digits of the UID's hash, which fit a link's 15.
fn host_link(uid: &str) -> String {
    let digits: String = sha256(&[uid.as_bytes()])[..6].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{HOST_LINK_PREFIX}{digits}")
}

/// The pod's Ethernet address: locally administered, of one machine.
fn pod_mac(uid: &str) -> Mac {
    let hash = sha256(&[b"mac", uid.as_bytes()]);
    [0x02, hash[0], hash[1], hash[2], hash[3], hash[4]]
}
