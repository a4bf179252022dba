//! A sandbox's network. A bridge in its own namespace connects the nodes, one veth pair leads to the host, and outbound
//! traffic is masqueraded.
//!
//! The bridge is not in the host's namespace, so a host firewall such as Docker's never sees traffic between nodes.

use std::io::Write;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use super::{Node, Sandbox, subnet};

/// The sysctl that enables IPv4 forwarding on the host.
const FORWARDING: &str = "/proc/sys/net/ipv4/ip_forward";

/// Returns the path of a named network namespace. See ip-netns(8).
pub(super) fn namespace_path(namespace: &str) -> PathBuf {
    Path::new("/run/netns").join(namespace)
}

impl Sandbox {
    /// Returns the name of the bridge's namespace.
    fn switch(&self) -> String {
        format!("mesh-{}", self.name)
    }

    /// Returns the name of the host's end of the veth pair.
    fn uplink(&self) -> String {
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
    if !namespace_path(&sandbox.switch()).exists() {
        join_host(sandbox)?;
    }
    for node in sandbox.nodes() {
        if !namespace_path(&node.namespace()).exists() {
            join_node(sandbox, &node)?;
        }
    }
    masquerade(sandbox)
}

fn join_host(sandbox: &Sandbox) -> Result<()> {
    let (switch, uplink, gateway) = (sandbox.switch(), sandbox.uplink(), subnet::gateway(sandbox.subnet));
    let ipv6 = sandbox.ipv6_command(gateway, &uplink);
    ip(&format!(
        "netns add {switch}\n\
         link add {uplink} type veth peer name host netns {switch}\n\
         address add {gateway}/24 dev {uplink}\n\
         {ipv6}link set {uplink} up\n"
    ))?;
    ip_in(&switch, "link set lo up\nlink add br0 type bridge\nlink set br0 up\nlink set host master br0 up\n")
}

fn join_node(sandbox: &Sandbox, node: &Node<'_>) -> Result<()> {
    let (switch, namespace, port) = (sandbox.switch(), node.namespace(), node.name());
    let (address, gateway) = (node.address(), subnet::gateway(sandbox.subnet));
    let mut ipv6 = sandbox.ipv6_command(address, "eth0");
    if sandbox.dual_stack {
        ipv6 += &format!("route add default via {}\n", subnet::ipv6_of(gateway));
    }
    ip(&format!("netns add {namespace}\n"))?;
    ip_in(
        &switch,
        &format!("link add {port} type veth peer name eth0 netns {namespace}\nlink set {port} master br0 up\n"),
    )?;
    ip_in(
        &namespace,
        &format!(
            "link set lo up\naddress add {address}/24 dev eth0\nlink set eth0 up\nroute add default via {gateway}\n{ipv6}"
        ),
    )
}

/// Sets up forwarding and masquerading, so that nodes can reach whatever the host can.
fn masquerade(sandbox: &Sandbox) -> Result<()> {
    std::fs::write(FORWARDING, "1").context(FORWARDING)?;
    let (table, uplink, gateway) = (sandbox.table(), sandbox.uplink(), subnet::gateway(sandbox.subnet));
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
    let (mark, uplink) = (sandbox.table(), sandbox.uplink());
    if rules.contains(&format!("\"{mark}\"")) {
        return Ok(());
    }
    nft(&format!(
        "insert rule ip filter DOCKER-USER iifname \"{uplink}\" accept comment \"{mark}\"\n\
         insert rule ip filter DOCKER-USER oifname \"{uplink}\" accept comment \"{mark}\"\n"
    ))
}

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
    if Path::new("/sys/class/net").join(sandbox.uplink()).exists() {
        ip(&format!("link delete {}\n", sandbox.uplink()))?;
    }
    delete_namespace(&sandbox.switch())?;
    let table = sandbox.table();
    nft(&format!("table ip {table} {{}}\ndelete table ip {table}\n"))?;
    let mark = format!("comment \"{table}\"");
    for rule in docker_rules()?.unwrap_or_default().lines().filter(|rule| rule.contains(&mark)) {
        if let Some((_, handle)) = rule.rsplit_once("# handle ") {
            nft(&format!("delete rule ip filter DOCKER-USER handle {handle}\n"))?;
        }
    }
    Ok(())
}

fn delete_namespace(namespace: &str) -> Result<()> {
    if namespace_path(namespace).exists() {
        ip(&format!("netns delete {namespace}\n"))?;
    }
    Ok(())
}

/// Replaces a node's address. The kernel drops the default route along with the old one.
pub(super) fn set_address(sandbox: &Sandbox, node: &Node<'_>, address: Ipv4Addr) -> Result<()> {
    let gateway = subnet::gateway(sandbox.subnet);
    let lines = format!(
        "address flush dev eth0 scope global\naddress add {address}/24 dev eth0\nroute replace default via {gateway}\n"
    );
    ip_in(&node.namespace(), &lines)
}

/// Connects or disconnects a node's link to the bridge.
pub(super) fn plug(sandbox: &Sandbox, node: &Node<'_>, plugged: bool) -> Result<()> {
    let state = if plugged { "up" } else { "down" };
    ip_in(&sandbox.switch(), &format!("link set {} {state}\n", node.name()))
}

fn ip(lines: &str) -> Result<()> {
    run_with_input(Command::new("ip").args(["-batch", "-"]), lines)
}

fn ip_in(namespace: &str, lines: &str) -> Result<()> {
    run_with_input(Command::new("ip").args(["-netns", namespace, "-batch", "-"]), lines)
}

fn nft(lines: &str) -> Result<()> {
    run_with_input(Command::new("nft").args(["-f", "-"]), lines)
}

/// Runs a command with `lines` on its standard input.
fn run_with_input(command: &mut Command, lines: &str) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {program}"))?;
    child.stdin.take().context("stdin is piped")?.write_all(lines.as_bytes())?;
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("{program} failed: {}\n{lines}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
