//! A sandbox's network. A bridge in its own namespace connects the nodes, and one veth pair leads to the host. Traffic
//! to other networks leaves through the [`super::gateway`].
//!
//! The host has only that link and its routes. It forwards nothing, so its sysctls and firewall stay as they are.
//! In a sandbox with sites, [`super::routers`] takes the place of the bridge.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::Result;

use super::netns::{delete_namespace, ip, ip_in, namespace_path, nft, set_sysctls};
use super::sites::SiteKind;
use super::{Node, Sandbox, routers, subnet};

impl Sandbox {
    /// Returns the name of the namespace that is connected to the host: the bridge, or the internet between sites.
    pub(super) fn switch(&self) -> String {
        format!("mesh-{}", self.name)
    }

    /// Returns the name of the namespace with the bridge that a node is connected to.
    fn switch_of(&self, node: &Node<'_>) -> String {
        node.site().map_or_else(|| self.switch(), |site| self.router(&site))
    }

    /// Returns the `ip` command that adds a link's IPv6 address in a dual-stack sandbox. The address is unique, so
    /// duplicate address detection is skipped.
    fn ipv6_command(&self, address: Ipv4Addr, link: &str) -> String {
        let line = || format!("address add {}/64 dev {link} nodad\n", subnet::ipv6_of(address));
        if self.dual_stack { line() } else { String::new() }
    }
}

/// Creates any missing namespaces and links.
pub(super) fn wire(sandbox: &Sandbox) -> Result<()> {
    if sandbox.topology.is_empty() {
        if !sandbox.is_wired() {
            join_host(sandbox)?;
        }
        make_router(sandbox)?;
    } else {
        routers::wire(sandbox)?;
    }

    // The nodes of a sandbox that release 0.4.0 started have the host as their router.
    let was_forwarded_by_host = remove_host_rules(sandbox)?;

    for node in sandbox.nodes() {
        if !namespace_path(&node.namespace()).exists() {
            join_node(sandbox, &node)?;
        } else if was_forwarded_by_host {
            ip_in(&node.namespace(), &ipv4_commands(sandbox, &node))?;
        }
    }
    Ok(())
}

/// Returns whether the host has a link with this name.
pub(super) fn link_exists(name: &str) -> bool {
    nix::net::if_::if_nametoindex(name).is_ok()
}

/// Creates the bridge's namespace, and connects the host to the bridge.
fn join_host(sandbox: &Sandbox) -> Result<()> {
    let switch = sandbox.switch();
    let uplink = sandbox.lan().uplink();
    let host = sandbox.lan().host();
    let ipv6 = sandbox.ipv6_command(host, &uplink);

    ip(&format!(
        "netns add {switch}\n\
         link add {uplink} type veth peer name host netns {switch}\n\
         address add {host}/24 dev {uplink}\n\
         {ipv6}link set {uplink} up\n"
    ))?;

    ip_in(&switch, "link set lo up\nlink add br0 type bridge\nlink set br0 up\nlink set host master br0 up\n")
}

/// Makes the bridge's namespace the nodes' default router.
fn make_router(sandbox: &Sandbox) -> Result<()> {
    let switch = sandbox.switch();
    set_sysctls(&switch, routers::SYSCTLS)?;

    // Without its own Ethernet address, a bridge takes that of a port. Nodes recognize their site by their router's.
    let mac = format!("02:00:00:00:00:{:02x}", sandbox.subnet);
    let router = sandbox.lan().router();
    ip_in(&switch, &format!("link set br0 address {mac}\naddress replace {router}/24 dev br0\n"))
}

/// Creates a node's namespace, and connects it to its bridge.
fn join_node(sandbox: &Sandbox, node: &Node<'_>) -> Result<()> {
    let switch = sandbox.switch_of(node);
    let namespace = node.namespace();
    let port = node.name();
    let address = node.address();
    let mut ipv6 = sandbox.ipv6_command(address, "eth0");
    if sandbox.dual_stack {
        ipv6 += &format!("route add default via {}\n", subnet::ipv6_of(sandbox.lan().host()));
    }

    ip(&format!("netns add {namespace}\n"))?;
    ip_in(
        &switch,
        &format!("link add {port} type veth peer name eth0 netns {namespace}\nlink set {port} master br0 up\n"),
    )?;
    ip_in(&namespace, &format!("link set lo up\nlink set eth0 up\n{}{ipv6}", ipv4_commands(sandbox, node)))
}

/// Removes the rules that release 0.4.0 and earlier added to the host's firewall. Returns whether there were any.
fn remove_host_rules(sandbox: &Sandbox) -> Result<bool> {
    let table = format!("mesh-dev-{}", sandbox.name);
    if list(&["table", "ip", &table])?.is_none() {
        return Ok(false);
    }

    // nft deletes single rules only by their handles.
    let comment = format!("comment \"{table}\"");
    let docker_rules = list(&["chain", "ip", "filter", "DOCKER-USER"])?.unwrap_or_default();
    for rule in docker_rules.lines().filter(|rule| rule.contains(&comment)) {
        if let Some((_, handle)) = rule.rsplit_once("# handle ") {
            nft(&format!("delete rule ip filter DOCKER-USER handle {handle}\n"))?;
        }
    }

    nft(&format!("delete table ip {table}\n"))?;
    Ok(true)
}

/// Lists a table or chain of the host with its rule handles. Returns `None` if it does not exist.
fn list(object: &[&str]) -> Result<Option<String>> {
    let output = Command::new("nft").args(["-a", "list"]).args(object).output()?;
    Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Removes the sandbox's network. Parts that are already gone are skipped.
pub(super) fn remove(sandbox: &Sandbox) -> Result<()> {
    for node in sandbox.nodes() {
        delete_namespace(&node.namespace())?;
    }

    // Delete the link explicitly. Deleting its namespace removes it asynchronously, and it could collide with the next
    // link of the same name.
    let uplink = sandbox.lan().uplink();
    if !sandbox.has_lost_subnet() && link_exists(&uplink) {
        ip(&format!("link delete {uplink}\n"))?;
    }

    routers::remove(sandbox)?;
    delete_namespace(&sandbox.switch())?;
    remove_host_rules(sandbox).map(drop)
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
    let gateway = site.as_ref().map_or(sandbox.lan().router(), |site| site.gateway());

    // A public node has no LAN, like a rented server.
    let is_public = site.is_some_and(|site| site.kind == SiteKind::Public);
    let prefix = if is_public { 32 } else { 24 };
    let flag = if is_public { " onlink" } else { "" };

    format!("address replace {address}/{prefix} dev eth0\nroute replace default via {gateway} dev eth0{flag}\n")
}

/// Connects or disconnects a node's link to the bridge.
pub(super) fn plug(sandbox: &Sandbox, node: &Node<'_>, plugged: bool) -> Result<()> {
    let state = if plugged { "up" } else { "down" };
    ip_in(&sandbox.switch_of(node), &format!("link set {} {state}\n", node.name()))
}
