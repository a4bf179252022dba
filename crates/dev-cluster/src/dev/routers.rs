//! The routers of a sandbox with sites. Each site has a router with a bridge for its nodes, and one more router stands
//! for the internet between them. It is an IP hop, because hole punching relies on packets that expire on the way.
//!
//! The host reaches a node behind a NAT at an address in the sandbox's subnet. The site's router translates that
//! address without conntrack and only for the host, so other nodes cannot use it and a NAT reset does not affect
//! kubectl.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::netns::{self, delete_namespace, ip, ip_in, namespace_path, nft_in};
use super::sites::{LAN, Site, SiteKind, internet_address};
use super::{Sandbox, gateway};

/// The addresses of a carrier's router and of the home router behind it.
const CARRIER_LINK: (Ipv4Addr, Ipv4Addr) = (Ipv4Addr::new(100, 64, 0, 1), Ipv4Addr::new(100, 64, 0, 2));

/// The sysctls of every router. Bridged packets must bypass the router's rules, as they do in a switch.
pub(super) const SYSCTLS: &[(&str, &str)] = &[
    ("ipv4/ip_forward", "1"),
    ("ipv4/conf/all/rp_filter", "0"),
    ("ipv4/conf/default/rp_filter", "0"),
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
    ("bridge/bridge-nf-call-iptables", "0"),
];

/// A node's addresses, as a router needs them.
struct NodeAddresses {
    local: Ipv4Addr,
    public: Ipv4Addr,
    from_host: Ipv4Addr,
}

impl Sandbox {
    /// Returns the namespace of the router that a site's nodes are connected to.
    pub(super) fn router(&self, site: &Site) -> String {
        format!("mesh-{}-site-{}", self.name, site.number)
    }

    /// Returns the namespace of the site's router that is connected to the internet.
    pub(super) fn edge_router(&self, site: &Site) -> String {
        if site.kind == SiteKind::Double { format!("{}-carrier", self.router(site)) } else { self.router(site) }
    }

    fn addresses_at(&self, site: &Site) -> Vec<NodeAddresses> {
        let nodes = self.nodes().filter(|node| site.contains(node.number));
        let addresses = nodes.map(|node| NodeAddresses {
            local: node.local_address(),
            public: node.public_address(),
            from_host: node.address(),
        });
        addresses.collect()
    }
}

/// Creates any missing routers, and brings their routes and rules up to date.
pub(super) fn wire(sandbox: &Sandbox) -> Result<()> {
    if !namespace_path(&sandbox.switch()).exists() {
        create_internet(sandbox)?;
    }
    nft_in(&sandbox.switch(), &internet_rules(sandbox))?;

    for site in sandbox.sites() {
        if !namespace_path(&sandbox.router(&site)).exists() {
            create_site(sandbox, &site)?;
        }
        configure(sandbox, &site)?;
    }
    Ok(())
}

/// Removes the sites' routers.
pub(super) fn remove(sandbox: &Sandbox) -> Result<()> {
    let sites = sandbox.sites();
    let mut routers = sites.iter().flat_map(|site| [sandbox.router(site), sandbox.edge_router(site)]);
    routers.try_for_each(|router| delete_namespace(&router))
}

/// Makes a site's routers forget all NAT mappings.
pub(super) fn reset_nat(sandbox: &Sandbox, site: &Site) -> Result<()> {
    netns::flush_conntrack(&sandbox.router(site))?;
    if site.kind == SiteKind::Double { netns::flush_conntrack(&sandbox.edge_router(site)) } else { Ok(()) }
}

fn create_router(namespace: &str) -> Result<()> {
    ip(&format!("netns add {namespace}\n"))?;
    netns::set_sysctls(namespace, SYSCTLS)?;
    ip_in(namespace, "link set lo up\n")
}

/// Creates the router that stands for the internet, and connects the host to it.
fn create_internet(sandbox: &Sandbox) -> Result<()> {
    let internet = sandbox.switch();
    let uplink = sandbox.lan().uplink();
    let octet = sandbox.subnet;
    let lan = sandbox.lan().network();
    let host = sandbox.lan().host();
    let router = sandbox.lan().router();
    create_router(&internet)?;

    ip(&format!(
        "link add {uplink} type veth peer name host netns {internet}\n\
         address add {host} peer {router} dev {uplink}\n\
         link set {uplink} up\n\
         route add {lan} via {router}\n\
         route add 198.18.{octet}.0/24 via {router}\n\
         route add 198.19.{octet}.0/24 via {router}\n"
    ))?;

    // Nodes probe each other's private addresses. Those packets must not reach the host's real network.
    ip_in(
        &internet,
        &format!(
            "address add {router} peer {host} dev host\n\
             link set host up\n\
             route add blackhole {LAN}\n\
             route add blackhole 100.64.0.0/24\n\
             route add blackhole 198.18.0.0/15\n\
             route add blackhole {lan}\n"
        ),
    )
}

/// Creates a site's router with its bridge, and connects it to the internet. A double NAT gets a second router in
/// between.
fn create_site(sandbox: &Sandbox, site: &Site) -> Result<()> {
    let router = sandbox.router(site);
    let edge = sandbox.edge_router(site);

    create_router(&edge)?;
    let link = (internet_address(sandbox.subnet), site.router_address());
    connect(&sandbox.switch(), &format!("site-{}", site.number), &edge, link)?;

    if router != edge {
        create_router(&router)?;
        connect(&edge, "customer", &router, CARRIER_LINK)?;
    }

    let gateway = site.gateway();
    // Without its own Ethernet address, a bridge takes that of a port. A real router's does not change when a node leaves.
    let mac = format!("02:00:00:00:01:{:02x}", site.number);
    ip_in(
        &router,
        &format!("link add br0 address {mac} type bridge\naddress add {gateway}/24 dev br0\nlink set br0 up\n"),
    )?;

    // The subnet of a public site's addresses spans all sites, so the router has a route for each node instead.
    if site.kind == SiteKind::Public {
        ip_in(&router, &format!("route delete 198.18.{}.0/24 dev br0\n", sandbox.subnet))?;
    }
    Ok(())
}

/// Connects a router's `eth0` to a port of the router above it, which becomes its default gateway.
fn connect(upper: &str, port: &str, lower: &str, (gateway, address): (Ipv4Addr, Ipv4Addr)) -> Result<()> {
    ip_in(
        upper,
        &format!(
            "link add {port} type veth peer name eth0 netns {lower}\n\
             address add {gateway} peer {address} dev {port}\n\
             link set {port} up\n"
        ),
    )?;
    ip_in(
        lower,
        &format!("address add {address} peer {gateway} dev eth0\nlink set eth0 up\nroute add default via {gateway}\n"),
    )
}

/// Sets the routes and rules for the current addresses of a site's nodes.
pub(super) fn configure(sandbox: &Sandbox, site: &Site) -> Result<()> {
    let nodes = sandbox.addresses_at(site);
    let host = sandbox.lan().host();
    let routes = |next_hop: &str| -> String {
        let own_public = nodes.iter().filter(|_| !site.kind.masquerades()).map(|node| node.public);
        let addresses = nodes.iter().map(|node| node.from_host).chain(own_public);
        addresses.map(|address| format!("route replace {address} {next_hop}\n")).collect()
    };

    ip_in(&sandbox.switch(), &routes(&format!("via {}", site.router_address())))?;
    match site.kind {
        SiteKind::Public => return ip_in(&sandbox.router(site), &routes("dev br0")),
        SiteKind::Double => {
            ip_in(&sandbox.edge_router(site), &routes(&format!("via {}", CARRIER_LINK.1)))?;
            nft_in(&sandbox.edge_router(site), &router_rules(SiteKind::Home, host, &[]))?;
        }
        _ => {}
    }

    nft_in(&sandbox.router(site), &router_rules(site.kind, host, &nodes))
}

/// Renders the internet router's rules. Sites see the host's connections to their public addresses come from a public
/// address.
fn internet_rules(sandbox: &Sandbox) -> String {
    let lan = sandbox.lan().network();
    let public = internet_address(sandbox.subnet);

    let exits = format!("{{ \"host\", \"{}\" }}", gateway::LINK);
    let between_sites = format!("iifname != {exits} oifname != {exits}");
    let mut forward = format!("{between_sites} ip daddr {lan} drop\n");
    let loss = sandbox.topology.loss_per_mille;
    if loss > 0 {
        forward += &format!("{between_sites} numgen random mod 1000 <= {} drop\n", loss - 1);
    }

    let snat = format!("iifname \"host\" ip daddr 198.18.0.0/15 snat to {public}\n");
    // Traffic between sites is not tracked, so that the internet has no state.
    let untracked = format!("ip saddr 198.18.0.0/15 ip daddr 198.18.0.0/15 ip daddr != {public} notrack\n");

    table(&[
        ("filter hook prerouting priority raw", untracked),
        ("filter hook forward priority filter", forward),
        ("nat hook postrouting priority srcnat", snat),
    ])
}

/// Renders the rules of a router that translates addresses. `eth0` leads to the internet.
fn router_rules(kind: SiteKind, host: Ipv4Addr, nodes: &[NodeAddresses]) -> String {
    // The host's traffic is rewritten without conntrack, so that a NAT reset does not affect it.
    let mut inbound = format!("ip saddr {host} notrack\nip daddr {host} notrack\n");
    let mut outbound = String::new();
    for NodeAddresses { local, public, from_host } in nodes {
        inbound += &format!("ip saddr {host} ip daddr {from_host} ip daddr set {local}\n");
        outbound += &format!("ip saddr {local} ip daddr {host} ip saddr set {from_host}\n");
        if kind == SiteKind::Mapped {
            inbound += &format!("ip daddr {public} ip daddr set {local}\n");
            outbound += &format!("ip saddr {local} ip saddr set {public}\n");
        }
    }

    let mut chains =
        vec![("filter hook prerouting priority raw", inbound), ("filter hook postrouting priority mangle", outbound)];
    if kind.masquerades() {
        let flags = if kind == SiteKind::Strict { " fully-random" } else { "" };
        chains.push(("nat hook postrouting priority srcnat", format!("oifname \"eth0\" masquerade{flags}\n")));
    }

    if kind.masquerades() && kind != SiteKind::NoFirewall {
        let is_blocked = kind == SiteKind::Blocked;
        let udp = if is_blocked { "udp sport != 53 udp dport != 53 ct state != untracked drop\n" } else { "" };
        let unsolicited = "iifname \"eth0\" ct state new ct status & dnat == 0 drop\n";
        chains.push(("filter hook forward priority filter", format!("{udp}{unsolicited}")));

        // A dropped packet leaves no conntrack entry. This also drops packets from the LAN to the public address.
        let input = format!("iifname \"br0\" ip daddr {LAN} accept\nct state new,invalid drop\n");
        chains.push(("filter hook input priority filter", input));
    }

    if let (SiteKind::Forwarded, Some(NodeAddresses { local, .. })) = (kind, nodes.first()) {
        let ports = ["udp dport { 7443, 7444 }", "tcp dport { 6443, 7443, 7444 }"];
        let rules = ports.map(|ports| format!("iifname \"eth0\" {ports} dnat to {local}\n"));
        chains.push(("nat hook prerouting priority dstnat", rules.concat()));
    }

    table(&chains)
}

/// Renders input for `nft -f` that replaces a router's table. Each chain is given by its type and its rules.
fn table(chains: &[(&str, String)]) -> String {
    let chain =
        |(index, (kind, rules)): (usize, &(&str, String))| format!("chain c{index} {{\ntype {kind};\n{rules}}}\n");
    let chains: String = chains.iter().enumerate().map(chain).collect();
    format!("table ip router {{}}\ndelete table ip router\ntable ip router {{\n{chains}}}\n")
}
