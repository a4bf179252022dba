//! Checks whether the host firewall allows node, pod and ingress traffic, and lists the missing rules.
//!
//! ufw and firewalld are queried through their own commands. Hand-written rules are not inspected, except for the
//! FORWARD policy, which a preflight check covers.

use actors::Config;
use ipnet::IpNet;
use net_pod::services::GATEWAY_PORT;
use serde::{Deserialize, Serialize};

use super::program::output_of;
use super::{CheckResult, fail, ok, warn};

/// The predefined firewalld services that open a port that Mesh uses.
const SERVICES: [(&str, &str); 3] = [("http", "80/tcp"), ("https", "443/tcp"), ("kube-apiserver", "6443/tcp")];

/// The firewall manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum FirewallManager {
    Ufw,
    Firewalld,
}

/// An active firewall.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Firewall {
    keeper: FirewallManager,
    /// The manager's listing of allowed ports and sources.
    admits: String,
    /// The ports that must be open: control, pod traffic and API.
    ports: [String; 3],
    /// The pod CIDRs that must be allowed.
    pods: Vec<IpNet>,
    /// The ports that Ingresses and Gateways use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    ingress: Vec<String>,
    /// The TCP ports on which this node relays for networks that block UDP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    relay: Vec<String>,
}

impl Firewall {
    /// Detects the active firewall. `pods` holds the cluster's pod CIDRs, if known.
    pub(crate) fn detect(config: &Config, pods: &[IpNet]) -> Option<Self> {
        let ufw = || {
            Some((
                FirewallManager::Ufw,
                output_of("ufw", &["status"]).ok().filter(|text| text.contains("Status: active"))?,
            ))
        };
        let firewalld = || {
            // This fails if firewalld is not running.
            let zone = output_of("firewall-cmd", &["--list-all"]).ok()?;
            let sources = output_of("firewall-cmd", &["--zone=trusted", "--list-sources"]).unwrap_or_default();
            Some((FirewallManager::Firewalld, format!("{}\n{sources}", open_ports(&zone))))
        };
        let (keeper, admits) = firewalld().or_else(ufw)?;
        let udp = |port: u16| format!("{port}/udp");
        let ports =
            [udp(config.listen.port()), udp(config.pods_listen.port()), format!("{}/tcp", config.api_listen.port())];
        let pods = if !config.pods { &[] } else { pods };
        Some(Self { keeper, admits, ports, pods: pods.to_vec(), ingress: Vec::new(), relay: Vec::new() })
    }

    /// Also requires the TCP ports of Ingresses and Gateways. `has_dedicated` is set if a Gateway has its own address.
    pub(crate) fn with_ingress(self, ports: impl IntoIterator<Item = u16>, has_dedicated: bool) -> Self {
        // Traffic to a dedicated address is translated with DNAT, which firewalld always accepts.
        let translated = (has_dedicated && self.keeper == FirewallManager::Ufw).then_some(GATEWAY_PORT);
        Self { ingress: ports.into_iter().chain(translated).map(|port| format!("{port}/tcp")).collect(), ..self }
    }

    /// Also requires the TCP ports of a relay.
    pub(crate) fn with_relay(self, ports: impl IntoIterator<Item = u16>) -> Self {
        Self { relay: ports.into_iter().map(|port| format!("{port}/tcp")).collect(), ..self }
    }

    /// Evaluates the `firewall` check.
    pub(crate) fn evaluate(&self) -> Option<CheckResult> {
        let name = match self.keeper {
            FirewallManager::Ufw => "ufw",
            FirewallManager::Firewalld => "firewalld",
        };
        let missing = self.missing();
        if missing.is_empty() {
            return ok(format!("{name} allows node and pod traffic"));
        }
        let without_relay = Self { relay: Vec::new(), ..self.clone() };
        if without_relay.missing().is_empty() {
            let message =
                format!("{name} blocks this relay's TCP ports, which members need if their network blocks UDP");
            return warn(message, missing.join("; "));
        }
        let blocks_cluster = !Self { ingress: Vec::new(), ..without_relay }.missing().is_empty();
        let traffic = if blocks_cluster { "node or pod" } else { "Ingress or Gateway" };
        fail(format!("{name} blocks {traffic} traffic"), missing.join("; "))
    }

    /// Returns the commands that add the missing rules.
    fn missing(&self) -> Vec<String> {
        let ports = self.ports.iter().chain(&self.ingress).chain(&self.relay).filter(|port| !self.allows_port(port));
        let pods = self.pods.iter().filter(|range| !self.admits.contains(&range.to_string()));
        match self.keeper {
            FirewallManager::Ufw => {
                let pods = pods.flat_map(|range| {
                    ["allow from", "route allow from", "route allow to"].map(|rule| format!("ufw {rule} {range}"))
                });
                ports.map(|port| format!("ufw allow {port}")).chain(pods).collect()
            }
            FirewallManager::Firewalld => {
                let ports = ports.map(|port| format!("firewall-cmd --permanent --add-port={port}"));
                let pods = pods.map(|range| format!("firewall-cmd --permanent --zone=trusted --add-source={range}"));
                let mut commands: Vec<_> = ports.chain(pods).collect();
                if !commands.is_empty() {
                    commands.push("firewall-cmd --reload".to_owned());
                }
                commands
            }
        }
    }

    /// Returns whether a rule allows this port. Understands lists and ranges: `7443,7444/udp`, `7443:7444/udp` and
    /// `7443-7444/udp`.
    fn allows_port(&self, port: &str) -> bool {
        let Some((port, protocol)) = port.split_once('/') else { return false };
        let port: u16 = port.parse().unwrap_or_default();
        let is_in = |part: &str| {
            let (first, last) = part.split_once([':', '-']).unwrap_or((part, part));
            first.parse().is_ok_and(|first: u16| first <= port) && last.parse().is_ok_and(|last: u16| port <= last)
        };
        self.admits.split_whitespace().any(|word| {
            let (ports, of) = word.split_once('/').unwrap_or((word, protocol));
            of == protocol && ports.split(',').any(is_in)
        })
    }
}

/// Returns the ports that a firewalld zone opens, given the output of `firewall-cmd --list-all`.
fn open_ports(zone: &str) -> String {
    let field = |name: &str| zone.lines().find_map(|line| line.trim().strip_prefix(name)).unwrap_or_default();
    if field("target:").trim() == "ACCEPT" {
        return "1-65535".to_owned();
    }
    let enabled = SERVICES.iter().filter(|(name, _)| field("services:").split_whitespace().any(|one| one == *name));
    field("ports:").split_whitespace().chain(enabled.map(|(_, port)| *port)).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::State;

    fn check(keeper: FirewallManager, admits: &str, expect: &[&str]) {
        let ports = ["7443/udp", "7444/udp", "6443/tcp"].map(str::to_owned);
        let pods = vec!["10.42.0.0/16".parse().expect("a range")];
        let firewall =
            Firewall { keeper, admits: admits.to_owned(), ports, pods, ingress: Vec::new(), relay: Vec::new() };
        assert_eq!(firewall.missing(), expect, "{admits}");
    }

    #[test]
    fn lists_missing_rules_as_commands() {
        let all = [
            "ufw allow 7443/udp",
            "ufw allow 7444/udp",
            "ufw allow 6443/tcp",
            "ufw allow from 10.42.0.0/16",
            "ufw route allow from 10.42.0.0/16",
            "ufw route allow to 10.42.0.0/16",
        ];
        check(FirewallManager::Ufw, "Status: active\n", &all);
        check(
            FirewallManager::Ufw,
            "7443,7444/udp ALLOW Anywhere\n6443 ALLOW Anywhere\nAnywhere ALLOW 10.42.0.0/16\n",
            &[],
        );
        check(FirewallManager::Ufw, "7000:8000/udp ALLOW Anywhere\nAnywhere ALLOW 10.42.0.0/16\n", &all[2..3]);
        check(FirewallManager::Firewalld, "7443-7444/udp 6443/tcp\n10.42.0.0/16\n", &[]);
        let add = "firewall-cmd --permanent --add-port=6443/tcp";
        check(FirewallManager::Firewalld, "7443-7444/udp 6443/udp\n10.42.0.0/16\n", &[add, "firewall-cmd --reload"]);
        let add = "firewall-cmd --permanent --zone=trusted --add-source=10.42.0.0/16";
        check(FirewallManager::Firewalld, "7443-7444/udp 6443/tcp\n", &[add, "firewall-cmd --reload"]);
    }

    #[test]
    fn warns_about_blocked_relay_ports() {
        let evaluate = |admits: &str| {
            let (keeper, admits) = (FirewallManager::Ufw, admits.to_owned());
            let ports = ["7443/udp", "7444/udp", "6443/tcp"].map(str::to_owned);
            let firewall = Firewall { keeper, admits, ports, pods: Vec::new(), ingress: Vec::new(), relay: Vec::new() };
            let result = firewall.with_relay([7443, 7444]).evaluate().expect("a result");
            (result.state, result.suggested_fix)
        };
        assert_eq!(evaluate("7443 7444 6443"), (State::Ok, String::new()));
        assert_eq!(evaluate("7443,7444/udp 6443"), (State::Warn, "ufw allow 7443/tcp; ufw allow 7444/tcp".into()));
        assert_eq!(evaluate("7443 6443"), (State::Fail, "ufw allow 7444/udp; ufw allow 7444/tcp".into()));
    }

    #[test]
    fn reports_blocked_ingress_ports() {
        let evaluate = |target: &str, services: &str| {
            let zone = format!(
                "public (default, active)\n  target: {target}\n  services: {services}\n  ports: 7443-7444/udp\n  \
                 forward-ports: 443/tcp\n"
            );
            let ports = ["7443/udp", "7444/udp", "6443/tcp"].map(str::to_owned);
            let (keeper, admits) = (FirewallManager::Firewalld, open_ports(&zone));
            let firewall = Firewall { keeper, admits, ports, pods: Vec::new(), ingress: Vec::new(), relay: Vec::new() };
            firewall.with_ingress([80, 443], true).evaluate().expect("a result")
        };
        let blocked = evaluate("default", "http kube-apiserver ssh");
        assert_eq!(blocked.message, "firewalld blocks Ingress or Gateway traffic");
        assert_eq!(blocked.suggested_fix, "firewall-cmd --permanent --add-port=443/tcp; firewall-cmd --reload");
        assert_eq!(evaluate("default", "http https kube-apiserver").suggested_fix, "");
        assert_eq!(evaluate("ACCEPT", "").suggested_fix, "");
    }
}
