//! Configures a pod's namespace, veth pair, addresses and routes in the kernel. Every step is idempotent.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::{fs, io};

use ipnet::IpNet;
use membership_core::ranges::host::conflict;
use net_cluster::key::sha256;
use tracing::debug;

use super::routes::{Congestion, HOST_MAC, PodEnd};
use crate::host_networks::{is_pod_link, link_names};
use crate::netlink::{LOOPBACK, Mac, Netlink, Route, Target, Veth};
use crate::netns::{self, Namespace};
use crate::overlay::packets_per_batch;

/// The name prefix of the host ends of pod veth pairs. No other link uses it.
pub const HOST_LINK_PREFIX: &str = "pod";

/// The name of the pod's end.
pub const POD_LINK: &str = "eth0";

/// The address of every host end. dnsmasq closes TCP connections that arrive on a link without any IPv4 address.
///
/// A loopback address is already local, and the kernel never selects it as a source for the link. The gateway's address
/// would stay in use while the pod network is suspended for a LAN that needs it (ADR 139).
const HOST_END_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 255, 255, 254));

/// A pod to attach.
pub(super) struct Pod<'a> {
    pub(super) uid: &'a str,
    /// The mount point of the pod's network namespace.
    pub(super) path: &'a Path,
    /// An existing namespace to use.
    pub(super) namespace: Option<&'a Path>,
    pub(super) addresses: &'a [IpAddr],
    /// The node's pod CIDRs.
    pub(super) ranges: &'a [IpNet],
    pub(super) mtu: u32,
    pub(super) congestion: &'a Congestion,
}

/// Returns the namespace at `path`. If there is none, mounts `existing` or a new one there.
pub(super) fn namespace(path: &Path, existing: Option<&Path>) -> io::Result<Namespace> {
    Namespace::mounted(path)?.map_or_else(|| netns::create(path, existing), Ok)
}

/// Attaches a pod or repairs its attachment. Changes the calling thread's namespace.
pub(super) fn attach(pod: &Pod<'_>, node: &Namespace) -> io::Result<()> {
    let namespace = namespace(pod.path, pod.namespace)?;
    namespace.enter()?;
    // A netlink socket stays in the namespace in which it was opened, while this thread moves back and forth.
    let mut inside = Netlink::open()?;
    inside.set_up(LOOPBACK, None)?;

    let name = host_link(pod.uid);
    let mac = pod_mac(pod.uid);
    if inside.link(POD_LINK)?.is_none() {
        node.enter()?;
        let mut outside = Netlink::open()?;

        // A host end without its peer is left over from an earlier pod with this UID.
        if let Some(stale) = outside.link(&name)? {
            outside.delete_link(stale)?;
        }

        let ends = Veth { local: (&name, HOST_MAC), peer: (POD_LINK, mac), namespace: namespace.as_fd(), mtu: pod.mtu };
        outside.add_veth(&ends)?;
        namespace.enter()?;
    }

    // Unlike netlink, the sysctls under `/proc/sys/net` follow the thread's current namespace.
    attach_inside(pod, &mut inside)?;
    node.enter()?;
    attach_outside(pod, &name, mac)
}

/// Configures the pod's end with its addresses and a default route via the node.
fn attach_inside(pod: &Pod<'_>, netlink: &mut Netlink) -> io::Result<()> {
    let link = require_link(netlink.link(POD_LINK)?)?;

    if pod.addresses.iter().any(IpAddr::is_ipv6) {
        enable_ipv6(POD_LINK)?;
        set("ipv6/conf/eth0/accept_ra", "0")?;
        set("ipv6/conf/eth0/accept_dad", "0")?;
    }

    netlink.set_up(link, Some(pod.mtu))?;

    // Limit GSO packets so that each fits in one overlay batch instead of two.
    if let Err(error) = netlink.set_gso_max_segments(link, packets_per_batch(pod.mtu)) {
        debug!(%error, "cannot limit the size of GSO packets");
    }

    let mut end = PodEnd { netlink, link, ranges: pod.ranges, congestion: pod.congestion };
    pod.addresses.iter().try_for_each(|address| end.configure(*address))
}

/// Configures the host end with a route to each pod address and reverse path filtering.
fn attach_outside(pod: &Pod<'_>, name: &str, mac: Mac) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let link = require_link(netlink.link(name)?)?;

    // Drop packets with a spoofed source address.
    set(&format!("ipv4/conf/{name}/rp_filter"), "1")?;

    // VPN clients copy the pod's subnet route to tables of their own, which then need ARP for the node's other pods.
    set(&format!("ipv4/conf/{name}/proxy_arp"), "1")?;
    set(&format!("ipv4/neigh/{name}/proxy_delay"), "0")?;

    netlink.add_address(link, HOST_END_ADDRESS)?;
    if pod.addresses.iter().any(IpAddr::is_ipv6) {
        enable_ipv6(name)?;
    }
    netlink.set_up(link, Some(pod.mtu))?;

    for address in pod.addresses {
        netlink.set_neighbour(link, *address, mac)?;
        netlink.set_route(&Route { target: Target::Link(link), ..Route::new(IpNet::from(*address)) })?;
    }
    Ok(())
}

/// Turns off `route_localnet` on all pod links. Releases up to 0.3.0 set it for pods with host ports, which could
/// then reach the host's loopback services whenever the Services table was missing.
pub(crate) fn disable_route_localnet() -> io::Result<()> {
    for name in link_names()?.values().filter(|name| is_pod_link(name)) {
        match set(&format!("ipv4/conf/{name}/route_localnet"), "0") {
            // The pod was detached after the listing.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Detaches a pod. Succeeds if it is not attached.
pub(super) fn detach(uid: &str, path: &Path, node: &Namespace) -> io::Result<()> {
    netns::run_on_new_thread(|| {
        node.enter()?;
        let mut netlink = Netlink::open()?;
        // Deleting the link also removes its peer and its routes.
        match netlink.link(&host_link(uid))? {
            Some(link) => netlink.delete_link(link),
            None => Ok(()),
        }
    })?;

    netns::remove(path)
}

/// Returns the addresses configured in a pod's namespace.
pub(super) fn addresses(pod: &Namespace) -> io::Result<Vec<IpAddr>> {
    netns::run_on_new_thread(|| {
        pod.enter()?;
        let mut netlink = Netlink::open()?;
        match netlink.link(POD_LINK)? {
            Some(link) => netlink.addresses(link),
            None => Ok(Vec::new()),
        }
    })
}

/// Enables forwarding in the calling thread's namespace, and adds unreachable routes for unallocated pod addresses.
pub(super) fn prepare_node(ranges: &[IpNet]) -> io::Result<()> {
    enable_forwarding(ranges)?;
    reject_unallocated(ranges)
}

/// Enables forwarding for the IP families of these ranges.
pub(crate) fn enable_forwarding(ranges: &[IpNet]) -> io::Result<()> {
    if ranges.iter().any(|range| matches!(range, IpNet::V4(_))) {
        set("ipv4/ip_forward", "1")?;
    }

    if ranges.iter().any(|range| matches!(range, IpNet::V6(_))) {
        keep_router_advertisements()?;
        set("ipv6/conf/all/forwarding", "1")?;
    }
    Ok(())
}

/// Adds those routes of [`prepare_node`] that are missing.
pub(super) fn restore_node(ranges: &[IpNet], node: &Namespace) -> io::Result<()> {
    node.enter()?;
    reject_unallocated(ranges)
}

/// Adds an unreachable route for each pod range. Skips a range that the machine's LAN uses, because the route would cut
/// the machine off.
fn reject_unallocated(ranges: &[IpNet]) -> io::Result<()> {
    let lans = crate::host_networks::lans()?;
    let mut netlink = Netlink::open()?;

    let mut free = ranges.iter().filter(|range| conflict(&[**range], &lans).is_none());
    free.try_for_each(|range| netlink.add_route(&Route::new(*range)))
}

/// Removes the routes of [`prepare_node`]. Forwarding stays enabled because other software may now rely on it.
pub(super) fn release_node(ranges: &[IpNet], node: &Namespace) -> io::Result<()> {
    node.enter()?;
    let mut netlink = Netlink::open()?;
    ranges.iter().try_for_each(|range| netlink.delete_route(&Route::new(*range)))
}

/// Changes `accept_ra` from 1 to 2. With 1, a host that forwards ignores router advertisements and loses its default
/// route.
fn keep_router_advertisements() -> io::Result<()> {
    for link in fs::read_dir("/proc/sys/net/ipv6/conf")? {
        let path = link?.path().join("accept_ra");
        let raise = |value: String| if value.trim() == "1" { fs::write(&path, "2") } else { Ok(()) };
        match fs::read_to_string(&path).and_then(raise) {
            // The link was deleted after the listing. The overlay's own is recreated when a range is added.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result.map_err(|error| with_path(&path, &error))?,
        }
    }
    Ok(())
}

/// Returns whether the kernel supports the address's IP family. IPv6 can be disabled at boot.
pub fn is_family_supported(address: IpAddr) -> bool {
    address.is_ipv4() || Path::new("/proc/sys/net/ipv6").exists()
}

/// Enables IPv6 on a link. Many hosts disable it by default for new links.
pub(crate) fn enable_ipv6(link: &str) -> io::Result<()> {
    set(&format!("ipv6/conf/{link}/disable_ipv6"), "0")
}

/// Sets a network sysctl in the calling thread's namespace.
fn set(parameter: &str, value: &str) -> io::Result<()> {
    let path = Path::new("/proc/sys/net").join(parameter);
    let explained = |error: io::Error| with_path(&path, &error);

    if fs::read_to_string(&path).map_err(explained)?.trim() == value {
        return Ok(());
    }
    fs::write(&path, value).map_err(explained)
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn require_link(link: Option<u32>) -> io::Result<u32> {
    link.ok_or_else(|| io::Error::other("the pod's link was removed by another process"))
}

/// Returns the host end's name: the prefix and 12 hex digits of the UID's hash, which fits the 15-character limit.
#[must_use]
pub fn host_link(uid: &str) -> String {
    let digits: String = sha256(&[uid.as_bytes()])[..6].iter().map(|byte| format!("{byte:02x}")).collect();
    format!("{HOST_LINK_PREFIX}{digits}")
}

/// Returns the pod's MAC address, which is locally administered and unicast.
fn pod_mac(uid: &str) -> Mac {
    let hash = sha256(&[b"mac", uid.as_bytes()]);
    [0x02, hash[0], hash[1], hash[2], hash[3], hash[4]]
}
