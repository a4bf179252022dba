//! Faults in a node's own network configuration: a smaller MTU, and a firewall that blocks forwarding or a port.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use api_json::Value;

use super::links::UPLINK;
use super::{Fault, Kind, Target, rules};

const BLOCK_FORWARDING: &str =
    "table inet mesh-chaos-host {\nchain forward {\ntype filter hook forward priority 0; policy drop;\n}\n}\n";

/// Removes the table, whether it exists or not.
const ALLOW_FORWARDING: &str = "table inet mesh-chaos-host {}\ndelete table inet mesh-chaos-host\n";

const ALLOW_PORT: &str = "table inet mesh-chaos-port {}\ndelete table inet mesh-chaos-port\n";

pub(super) fn block_forwarding(target: &Target, fault: &Fault) -> Result<()> {
    rules::nft(&target.machine(&fault.node)?.namespace, BLOCK_FORWARDING)
}

pub(super) fn allow_forwarding(target: &Target, fault: &Fault) -> Result<()> {
    remove_table(target, fault, ALLOW_FORWARDING)
}

/// Drops packets before they are routed, so that the port is also blocked at the addresses that the node holds.
pub(super) fn block_port(target: &Target, fault: &Fault) -> Result<()> {
    let Kind::BlockPort { port } = fault.kind else { return Ok(()) };

    let rule = |end| format!("iifname {UPLINK} meta l4proto {{ tcp, udp }} th {end} {port} drop\n");
    let drops = ["sport", "dport"].map(rule).concat();
    let hook = format!("type filter hook prerouting priority {};", rules::PRIORITY);

    let table = format!("{ALLOW_PORT}table inet mesh-chaos-port {{\nchain in {{\n{hook}\n{drops}}}\n}}\n");
    rules::nft(&target.machine(&fault.node)?.namespace, &table)
}

pub(super) fn allow_port(target: &Target, fault: &Fault) -> Result<()> {
    remove_table(target, fault, ALLOW_PORT)
}

/// A container that is powered off has no namespace, and so no table.
fn remove_table(target: &Target, fault: &Fault, commands: &str) -> Result<()> {
    let namespace = target.machine(&fault.node)?.namespace;
    if namespace.exists() { rules::nft(&namespace, commands) } else { Ok(()) }
}

pub(super) fn set_mtu(target: &Target, fault: &Fault) -> Result<()> {
    let Kind::Mtu { bytes } = fault.kind else { return Ok(()) };
    let namespace = target.machine(&fault.node)?.namespace;

    // The file exists if this fault replaces another.
    let original = original_mtu_path(target, fault);
    if !original.exists() {
        let links: Value = serde_json::from_slice(&ip_link(&namespace, &["show", UPLINK])?)?;
        fs::write(&original, links[0]["mtu"].to_string())?;
    }

    ip_link(&namespace, &["set", UPLINK, "mtu", &bytes.to_string()]).map(drop)
}

pub(super) fn restore_mtu(target: &Target, fault: &Fault) -> Result<()> {
    let original = original_mtu_path(target, fault);
    let Ok(mtu) = fs::read_to_string(&original) else { return Ok(()) };

    let namespace = target.machine(&fault.node)?.namespace;
    if namespace.exists() {
        ip_link(&namespace, &["set", UPLINK, "mtu", &mtu])?;
    }
    Ok(fs::remove_file(original)?)
}

fn original_mtu_path(target: &Target, fault: &Fault) -> PathBuf {
    target.dir().join(format!("{}.mtu", fault.node))
}

fn ip_link(namespace: &Path, arguments: &[&str]) -> Result<Vec<u8>> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net={}", namespace.display())).args(["ip", "-json", "link"]).args(arguments);

    let output = command.output().context("cannot run nsenter")?;
    ensure!(output.status.success(), "ip link failed: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}
