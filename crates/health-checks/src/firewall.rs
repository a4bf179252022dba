//! Checks whether the host firewall allows node, pod and ingress traffic, and lists the missing rules.
//!
//! It evaluates the rules of ufw and firewalld. Hand-written rules are not inspected, except for the
//! FORWARD policy, which a preflight check covers.

mod forwarding;
#[cfg(test)]
mod tests;
mod ufw;

use std::time::Duration;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use self::forwarding::{Forwarding, UFW_RULES_V4, UFW_RULES_V6};
use super::{CheckResult, fail, ok, warn};

/// The port range of a firewalld zone that accepts everything.
const ALL_PORTS: &str = "1-65535";

/// The predefined firewalld services that open a port that Mesh uses.
const SERVICES: [(&str, &str); 3] = [("http", "80/tcp"), ("https", "443/tcp"), ("kube-apiserver", "6443/tcp")];

/// How long one query may take. Both managers are Python programs, which start slowly on a small or busy machine.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(8);

/// The firewall manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FirewallManager {
    /// Ubuntu's default.
    Ufw,
    /// Fedora's and RHEL's default.
    Firewalld,
}

/// An active firewall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Firewall {
    /// The program that manages the rules.
    pub keeper: FirewallManager,
    /// The manager's listing of allowed ports and sources.
    pub admits: String,
    /// The ports that must be open: control, pod traffic and API.
    pub ports: [String; 3],
    /// The pod CIDRs that must be allowed.
    pub pods: Vec<IpNet>,
    /// The ports that Ingresses and Gateways use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ingress: Vec<String>,
    /// The TCP ports on which this node relays for networks that block UDP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub relay: Vec<String>,
    /// The rules and ports for traffic from outside to pods.
    #[serde(default)]
    pub forwarding: Forwarding,
    /// Set if the manager did not respond, so that its rules are unknown.
    #[serde(default)]
    pub timed_out: bool,
}

impl Firewall {
    /// Also requires the TCP ports of Ingresses and Gateways. `dedicated_port` is set if a Gateway has its own address.
    #[must_use]
    pub fn with_ingress(self, ports: impl IntoIterator<Item = u16>, dedicated_port: Option<u16>) -> Self {
        // Traffic to a dedicated address is translated with DNAT, which firewalld always accepts.
        let translated = dedicated_port.filter(|_| self.keeper == FirewallManager::Ufw);
        Self { ingress: ports.into_iter().chain(translated).map(|port| format!("{port}/tcp")).collect(), ..self }
    }

    /// Also requires the TCP ports of a relay.
    pub fn with_relay(self, ports: impl IntoIterator<Item = u16>) -> Self {
        Self { relay: ports.into_iter().map(|port| format!("{port}/tcp")).collect(), ..self }
    }

    /// Evaluates the `firewall` check.
    pub fn evaluate(&self) -> Option<CheckResult> {
        let name = match self.keeper {
            FirewallManager::Ufw => "ufw",
            FirewallManager::Firewalld => "firewalld",
        };

        if self.timed_out {
            return warn(
                format!("{name} did not respond within {QUERY_TIMEOUT:?}, so its rules were not checked"),
                format!("run `mesh check` again; if this persists, see `systemctl status {name}`"),
            );
        }

        let pods = self.allow_pods();
        let cluster = [self.open(&self.ports), pods].concat();
        let ingress = self.open(&self.ingress);
        let relay = self.open(&self.relay);
        let forwarding = self.forwarding_advice();

        let mut problems = Vec::new();
        if !cluster.is_empty() {
            problems.push("blocks node or pod traffic".to_owned());
        } else if !ingress.is_empty() {
            problems.push("blocks Ingress or Gateway traffic".to_owned());
        } else if !relay.is_empty() {
            problems.push("blocks this relay's TCP ports, which members need if their network blocks UDP".to_owned());
        }
        problems.extend(forwarding.problems);
        if problems.is_empty() {
            let closed = self.closed_ports().map(|ports| format!("; not opened: {ports}")).unwrap_or_default();
            return ok(format!("{name} allows node and pod traffic{closed}"));
        }

        let is_failure = !cluster.is_empty() || !ingress.is_empty();
        let mut commands = [cluster, ingress, relay, forwarding.commands].concat();
        if self.keeper == FirewallManager::Firewalld {
            commands.push("firewall-cmd --reload".to_owned());
        }

        let message = format!("{name} {}", problems.join("; it "));
        if is_failure { fail(message, commands.join("; ")) } else { warn(message, commands.join("; ")) }
    }

    /// Returns the commands that open those of the ports that are closed.
    fn open(&self, ports: &[String]) -> Vec<String> {
        let command = |port| match self.keeper {
            FirewallManager::Ufw => format!("ufw allow {port}"),
            FirewallManager::Firewalld => format!("firewall-cmd --permanent --add-port={port}"),
        };
        ports.iter().filter(|port| !self.allows_port(port)).map(command).collect()
    }

    /// Returns the commands that allow connections from pods. Those from other nodes also have a source in the pod
    /// range, so no rule needs to allow all traffic *to* pods.
    fn allow_pods(&self) -> Vec<String> {
        let mut commands = Vec::new();
        for range in self.pods.iter().map(IpNet::to_string) {
            if self.keeper == FirewallManager::Ufw {
                commands.extend(ufw::allow_source(&self.admits, &range));
            } else if !self.admits.contains(&range) {
                commands.push(format!("firewall-cmd --permanent --zone=trusted --add-source={range}"));
            }
        }
        commands
    }

    /// Returns whether a rule allows this port for at least some clients.
    fn allows_port(&self, port: &str) -> bool {
        match self.keeper {
            FirewallManager::Ufw => ufw::allows_port(&self.admits, port),
            FirewallManager::Firewalld => lists_port(&self.admits, port),
        }
    }
}

/// Returns whether a word of the text covers a port such as `7443/udp`. Understands lists and ranges: `7443,7444/udp`,
/// `7443:7444/udp` and `7443-7444/udp`.
fn lists_port(text: &str, port: &str) -> bool {
    let Some((number, protocol)) = port.split_once('/') else { return false };
    let number: u16 = number.parse().unwrap_or_default();
    let covers = |range: &str| {
        let (first, last) = range.split_once([':', '-']).unwrap_or((range, range));
        first.parse().is_ok_and(|first: u16| first <= number) && last.parse().is_ok_and(|last: u16| number <= last)
    };

    text.split_whitespace().any(|word| {
        let (ranges, listed_protocol) = word.split_once('/').unwrap_or((word, protocol));
        listed_protocol == protocol && ranges.split(',').any(covers)
    })
}

/// Returns the ports that a firewalld zone opens, given the output of `firewall-cmd --list-all`.
pub fn open_ports(zone: &str) -> String {
    let field = |name: &str| zone.lines().find_map(|line| line.trim().strip_prefix(name)).unwrap_or_default();
    if field("target:").trim() == "ACCEPT" {
        return ALL_PORTS.to_owned();
    }

    let enabled =
        SERVICES.iter().filter(|(name, _)| field("services:").split_whitespace().any(|service| service == *name));
    field("ports:").split_whitespace().chain(enabled.map(|(_, port)| *port)).collect::<Vec<_>>().join(" ")
}
