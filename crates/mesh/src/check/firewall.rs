//! Reads the rules of the host firewall. ufw and firewalld are queried through their own commands.

use std::collections::BTreeMap;

use actors::Config;
use health_checks::firewall::{
    Firewall, FirewallManager, Forwarding, QUERY_TIMEOUT, UFW_RULES_V4, UFW_RULES_V6, open_ports,
};
use ipnet::IpNet;

use super::program::{ProgramError, output_within};
use super::published::PublishedPort;

/// A query that did not finish within [`QUERY_TIMEOUT`].
#[derive(Debug)]
struct QueryTimedOut;

/// Detects the active firewall. `pods` and `services` hold the cluster's CIDRs, if known.
pub(crate) fn detect(config: &Config, pods: &[IpNet], services: &[IpNet]) -> Option<Firewall> {
    let (keeper, admits) = match firewalld_status().transpose() {
        Some(status) => (FirewallManager::Firewalld, status),
        None => (FirewallManager::Ufw, ufw_status().transpose()?),
    };

    let rules = admits.and_then(|admits| Ok((admits, read_forwarding(keeper, services)?)));
    let timed_out = rules.is_err();
    let (admits, forwarding) = rules.unwrap_or_default();

    let ports = [
        format!("{}/udp", config.listen.port()),
        format!("{}/udp", config.pods_listen.port()),
        format!("{}/tcp", config.api_listen.port()),
    ];
    let pods = if config.pods { pods.to_vec() } else { Vec::new() };
    Some(Firewall { keeper, admits, ports, pods, ingress: Vec::new(), relay: Vec::new(), forwarding, timed_out })
}

/// Also checks the ports of Services and pods.
pub(super) fn with_published(mut firewall: Firewall, published: &[PublishedPort]) -> Firewall {
    let forwarded = published.iter().filter(|entry| entry.is_forwarded && !firewall.pods.is_empty());
    for entry in forwarded {
        firewall.forwarding.published.entry(entry.port.clone()).or_default().push(entry.owner.clone());
    }
    firewall
}

/// Returns the default zone's open ports and the trusted sources, or `None` if firewalld is not running.
fn firewalld_status() -> Result<Option<String>, QueryTimedOut> {
    let Some(zone) = query("firewall-cmd", &["--list-all"])? else { return Ok(None) };
    let sources = query("firewall-cmd", &["--zone=trusted", "--list-sources"])?.unwrap_or_default();
    Ok(Some(format!("{}\n{sources}", open_ports(&zone))))
}

/// Returns the status, or `None` unless ufw is active.
fn ufw_status() -> Result<Option<String>, QueryTimedOut> {
    Ok(query("ufw", &["status", "verbose"])?.filter(|text| text.contains("Status: active")))
}

fn read_forwarding(manager: FirewallManager, services: &[IpNet]) -> Result<Forwarding, QueryTimedOut> {
    let text = match manager {
        FirewallManager::Ufw => {
            [UFW_RULES_V4, UFW_RULES_V6].map(|path| std::fs::read_to_string(path).unwrap_or_default()).join("\n")
        }
        FirewallManager::Firewalld => query("firewall-cmd", &["--direct", "--get-all-rules"])?.unwrap_or_default(),
    };

    let rules = text.lines().map(str::trim).filter(|line| line.contains("conntrack") && !line.starts_with('#'));
    // firewalld quotes the negation.
    let rules = rules.map(|rule| rule.replace('\'', "")).collect();
    Ok(Forwarding { rules, services: services.to_vec(), published: BTreeMap::new() })
}

/// Returns the output of a manager's command, or `None` if the manager is not installed or not running.
fn query(program: &str, args: &[&str]) -> Result<Option<String>, QueryTimedOut> {
    match output_within(program, args, QUERY_TIMEOUT) {
        Ok(output) => Ok(Some(output)),
        Err(ProgramError::Failed) => Ok(None),
        Err(ProgramError::TimedOut) => Err(QueryTimedOut),
    }
}
