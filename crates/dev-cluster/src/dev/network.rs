//! A sandbox's network. A bridge in its own namespace connects the nodes, one veth pair leads to the host, and outbound
//! traffic is masqueraded.
//!
//! The bridge is not in the host's namespace, so a host firewall such as Docker's never sees traffic between nodes.
//! In a sandbox with sites, [`super::routers`] takes the place of the bridge.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result};

use super::netns::{delete_namespace, ip, ip_in, namespace_path, nft};
use super::sites::SiteKind;
use super::{Node, Sandbox, routers, subnet};

/// The sysctl that enables IPv4 forwarding on the host.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

impl Sandbox {
    /// Returns the name of the namespace that is connected to the host: the bridge, or the internet between sites.
    pub(super) fn switch(&self) -> String {
        format!("mesh-{}", self.name)
    }

    /// Returns the name of the namespace with the bridge that a node is connected to.
    fn switch_of(&self, node: &Node<'_>) -> String {
        node.site().map_or_else(|| self.switch(), |site| self.router(&site))
    }

    /// Returns the name of the host's end of the veth pair.
    pub(super) fn uplink(&self) -> String {
        format!("mdev{}", self.subnet)
    }

    /// Returns the `ip` command that adds a link's IPv6 address in a dual-stack sandbox. The address is unique, so
    /// duplicate address detection is skipped.
    fn ipv6_command(&self, address: Ipv4Addr, link: &str) -> String {
        let line = || format!("address add {}/64 dev {link} nodad\n", subnet::ipv6_of(address));
        if self.dual_stack { line() } else { String::new() }
    }

    fn table(&self) -> String {
        format!("mesh-dev-{}", self.name)
    }
}

/// Creates any missing namespaces and links.
pub(super) fn wire(sandbox: &Sandbox) -> Result<()> {
    if !sandbox.topology.is_empty() {
        routers::wire(sandbox)?;
    } else if !namespace_path(&sandbox.switch()).exists() {
        join_host(sandbox)?;
    }

    for node in sandbox.nodes() {
        if !namespace_path(&node.namespace()).exists() {
            join_node(sandbox, &node)?;
        }
    }

    masquerade(sandbox)
}

/// Creates the bridge's namespace, and connects the host to the bridge.
fn join_host(sandbox: &Sandbox) -> Result<()> {
    let switch = sandbox.switch();
    let uplink = sandbox.uplink();
    let gateway = subnet::gateway(sandbox.subnet);
    let ipv6 = sandbox.ipv6_command(gateway, &uplink);

    ip(&format!(
        "netns add {switch}\n\
         link add {uplink} type veth peer name host netns {switch}\n\
         address add {gateway}/24 dev {uplink}\n\
         {ipv6}link set {uplink} up\n"
    ))?;

    ip_in(&switch, "link set lo up\nlink add br0 type bridge\nlink set br0 up\nlink set host master br0 up\n")
}

/// Creates a node's namespace, and connects it to its bridge.
fn join_node(sandbox: &Sandbox, node: &Node<'_>) -> Result<()> {
    let switch = sandbox.switch_of(node);
    let namespace = node.namespace();
    let port = node.name();
    let address = node.address();
    let gateway = subnet::gateway(sandbox.subnet);
    let mut ipv6 = sandbox.ipv6_command(address, "eth0");
    if sandbox.dual_stack {
        ipv6 += &format!("route add default via {}\n", subnet::ipv6_of(gateway));
    }

    ip(&format!("netns add {namespace}\n"))?;
    ip_in(
        &switch,
        &format!("link add {port} type veth peer name eth0 netns {namespace}\nlink set {port} master br0 up\n"),
    )?;
    ip_in(&namespace, &format!("link set lo up\nlink set eth0 up\n{}{ipv6}", ipv4_commands(sandbox, node)))
}

/// Sets up forwarding and masquerading, so that nodes can reach whatever the host can.
fn masquerade(sandbox: &Sandbox) -> Result<()> {
    std::fs::write(FORWARDING, "1").context(FORWARDING)?;

    let table = sandbox.table();
    let uplink = sandbox.uplink();
    let gateway = subnet::gateway(sandbox.subnet);
    nft(&format!(
        "table ip {table} {{}}\n\
         delete table ip {table}\n\
         table ip {table} {{\n\
           chain postrouting {{\n\
             type nat hook postrouting priority srcnat;\n\
             ip saddr {gateway}/24 oifname != \"{uplink}\" masquerade\n\
           }}\n\
         }}\n"
    ))?;

    allow_in_docker(sandbox)
}

/// Allows the sandbox's traffic in the DOCKER-USER chain, because Docker drops other forwarded packets.
fn allow_in_docker(sandbox: &Sandbox) -> Result<()> {
    let Some(rules) = docker_rules()? else { return Ok(()) };

    let comment = sandbox.table();
    let uplink = sandbox.uplink();
    if rules.contains(&format!("\"{comment}\"")) {
        return Ok(());
    }

    nft(&format!(
        "insert rule ip filter DOCKER-USER iifname \"{uplink}\" accept comment \"{comment}\"\n\
         insert rule ip filter DOCKER-USER oifname \"{uplink}\" accept comment \"{comment}\"\n"
    ))
}

/// Lists the DOCKER-USER chain with its rule handles. Returns `None` if the chain does not exist.
fn docker_rules() -> Result<Option<String>> {
    let output = Command::new("nft").args(["-a", "list", "chain", "ip", "filter", "DOCKER-USER"]).output()?;
    Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Removes the sandbox's network. Parts that are already gone are skipped.
pub(super) fn remove(sandbox: &Sandbox) -> Result<()> {
    for node in sandbox.nodes() {
        delete_namespace(&node.namespace())?;
    }

    // Delete the link explicitly. Deleting its namespace removes it asynchronously, and it could collide with the next
    // link of the same name.
    if !sandbox.has_lost_subnet() && nix::net::if_::if_nametoindex(sandbox.uplink().as_str()).is_ok() {
        ip(&format!("link delete {}\n", sandbox.uplink()))?;
    }

    routers::remove(sandbox)?;
    delete_namespace(&sandbox.switch())?;

    let table = sandbox.table();
    nft(&format!("table ip {table} {{}}\ndelete table ip {table}\n"))?;

    // nft deletes single rules only by their handles.
    let comment = format!("comment \"{table}\"");
    for rule in docker_rules()?.unwrap_or_default().lines().filter(|rule| rule.contains(&comment)) {
        if let Some((_, handle)) = rule.rsplit_once("# handle ") {
            nft(&format!("delete rule ip filter DOCKER-USER handle {handle}\n"))?;
        }
    }
    Ok(())
}

/// Gives a node's interface its current address. The kernel drops the default route along with the old one.
pub(super) fn update_address(sandbox: &Sandbox, node: &Node<'_>) -> Result<()> {
    ip_in(&node.namespace(), &format!("address flush dev eth0 scope global\n{}", ipv4_commands(sandbox, node)))?;

    let Some(site) = node.site() else { return Ok(()) };
    routers::configure(sandbox, &site)?;

    // Existing flows to the forwarded ports would still lead to the old address.
    if site.kind == SiteKind::Forwarded { routers::reset_nat(sandbox, &site) } else { Ok(()) }
}

/// Returns the `ip` commands that set a node's IPv4 address and default route.
fn ipv4_commands(sandbox: &Sandbox, node: &Node<'_>) -> String {
    let address = node.local_address();
    let site = node.site();
    let gateway = site.as_ref().map_or(subnet::gateway(sandbox.subnet), |site| site.gateway());

    // A public node has no LAN, like a rented server.
    let is_public = site.is_some_and(|site| site.kind == SiteKind::Public);
    let prefix = if is_public { 32 } else { 24 };
    let flag = if is_public { " onlink" } else { "" };

    format!("address add {address}/{prefix} dev eth0\nroute replace default via {gateway} dev eth0{flag}\n")
}

/// Connects or disconnects a node's link to the bridge.
pub(super) fn plug(sandbox: &Sandbox, node: &Node<'_>, plugged: bool) -> Result<()> {
    let state = if plugged { "up" } else { "down" };
    ip_in(&sandbox.switch_of(node), &format!("link set {} {state}\n", node.name()))
}
