//! Checks whether the host firewall allows node and pod traffic, and lists the missing rules.
//!
//! ufw and firewalld are queried through their own commands. Hand-written rules are not inspected, except for the
//! FORWARD policy, which a preflight check covers.

use actors::Config;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::program::output_of;
use super::{CheckResult, fail, ok};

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
            output_of("firewall-cmd", &["--state"]).ok()?;
            let ports = output_of("firewall-cmd", &["--list-ports"]).ok()?;
            let sources = output_of("firewall-cmd", &["--zone=trusted", "--list-sources"]).unwrap_or_default();
            Some((FirewallManager::Firewalld, ports + &sources))
        };
        let (keeper, admits) = firewalld().or_else(ufw)?;
        let udp = |port: u16| format!("{port}/udp");
        let ports =
            [udp(config.listen.port()), udp(config.pods_listen.port()), format!("{}/tcp", config.api_listen.port())];
        let pods = if !config.pods { &[] } else { pods };
        Some(Self { keeper, admits, ports, pods: pods.to_vec() })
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
        fail(format!("{name} blocks node or pod traffic"), missing.join("; "))
    }

    /// Returns the commands that add the missing rules.
    fn missing(&self) -> Vec<String> {
        let ports = self.ports.iter().filter(|port| !self.allows_port(port));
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

#[cfg(test)]
mod tests {
    use super::*;

    fn check(keeper: FirewallManager, admits: &str, expect: &[&str]) {
        let ports = ["7443/udp", "7444/udp", "6443/tcp"].map(str::to_owned);
        let pods = vec!["10.42.0.0/16".parse().expect("a range")];
        let firewall = Firewall { keeper, admits: admits.to_owned(), ports, pods };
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
}
