//! Advises rules that let outside clients reach a Service only on a port that the administrator opened.
//!
//! A firewall sees a Service's packets after DNAT, as forwarded to a pod's address and port. Its list of open ports does
//! not apply to them: ufw drops them all, and firewalld accepts them all. Only conntrack still knows the port that the
//! client used, and both managers need a raw iptables rule to match on that.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{ALL_PORTS, Firewall, FirewallManager, ufw};

/// ufw's file of raw IPv4 rules.
pub const UFW_RULES_V4: &str = "/etc/ufw/before.rules";
/// ufw's file of raw IPv6 rules.
pub const UFW_RULES_V6: &str = "/etc/ufw/before6.rules";

/// The state that decides which Services are reachable through the firewall.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Forwarding {
    /// The manager's raw rules that use conntrack.
    pub rules: Vec<String>,
    /// The Service CIDRs.
    pub services: Vec<IpNet>,
    /// The Services and pods on each port, such as `5432/tcp`.
    pub published: BTreeMap<String, Vec<String>>,
}

/// What is wrong, as phrases whose subject is the firewall, and the commands that fix it.
#[derive(Default)]
pub(super) struct Advice {
    pub(super) problems: Vec<String>,
    pub(super) commands: Vec<String>,
}

impl Forwarding {
    /// Returns the ports that a rule forwards for at least some clients.
    fn accepted_ports(&self) -> BTreeSet<String> {
        let port = |rule: &String| {
            let value = |option: &str| rule.split_whitespace().skip_while(|word| *word != option).nth(1);
            Some(format!("{}/{}", value("--ctorigdstport")?, value("-p")?))
        };
        self.rules.iter().filter(|rule| rule.ends_with("ACCEPT")).filter_map(port).collect()
    }

    fn describe(&self, port: &str) -> String {
        self.published.get(port).map_or_else(|| port.to_owned(), |owners| format!("{port} ({})", owners.join(", ")))
    }
}

/// An iptables rule for forwarded packets, in the syntax of a manager.
struct RawRule {
    manager: FirewallManager,
    is_ipv4: bool,
    text: String,
}

impl RawRule {
    /// firewalld applies the rule with the lower `priority` first.
    fn new(manager: FirewallManager, range: &IpNet, priority: u8, rule: &str) -> Self {
        let is_ipv4 = range.addr().is_ipv4();
        let text = match (manager, is_ipv4) {
            (FirewallManager::Ufw, true) => format!("-A ufw-before-forward {rule}"),
            (FirewallManager::Ufw, false) => format!("-A ufw6-before-forward {rule}"),
            // In the filter table, Docker's chains would accept the packet first.
            (FirewallManager::Firewalld, true) => format!("ipv4 mangle FORWARD {priority} {rule}"),
            (FirewallManager::Firewalld, false) => format!("ipv6 mangle FORWARD {priority} {rule}"),
        };
        Self { manager, is_ipv4, text }
    }

    fn add(&self) -> String {
        match self.manager {
            FirewallManager::Ufw => format!("sed -i '/^# End required lines/a {}' {}", self.text, self.ufw_file()),
            FirewallManager::Firewalld => format!("firewall-cmd --permanent --direct --add-rule {}", self.text),
        }
    }

    fn remove(&self) -> String {
        match self.manager {
            FirewallManager::Ufw => format!("sed -i '\\|^{}|d' {}", self.text, self.ufw_file()),
            FirewallManager::Firewalld => format!("firewall-cmd --permanent --direct --remove-rule {}", self.text),
        }
    }

    fn ufw_file(&self) -> &'static str {
        if self.is_ipv4 { UFW_RULES_V4 } else { UFW_RULES_V6 }
    }
}

impl Firewall {
    /// Compares the ports that the firewall forwards to pods with those that it lists as open.
    pub(super) fn forwarding_advice(&self) -> Advice {
        let mut advice = Advice::default();
        if self.admits.split_whitespace().any(|word| word == ALL_PORTS) {
            return advice;
        }

        let closing: Vec<String> = self.pods.iter().flat_map(|pods| self.close_by_default(pods)).collect();
        let accepted = self.forwarding.accepted_ports();

        for port in self.forwarding.published.keys() {
            if self.is_open_to_all(port) && !accepted.contains(port) {
                advice
                    .problems
                    .push(format!("has no rule to forward the open port {}", self.forwarding.describe(port)));
                advice.commands.extend(self.accept_rules(port).map(|rule| rule.add()));
            }
        }

        for port in accepted.iter().filter(|port| !self.is_open_to_all(port)) {
            // A rule that the administrator wrote or narrowed has another text, and stays.
            for rule in self.accept_rules(port).filter(|rule| self.forwarding.rules.contains(&rule.text)) {
                advice.problems.push(format!("still forwards the closed port {}", self.forwarding.describe(port)));
                advice.commands.push(rule.remove());
            }
        }
        advice.problems.dedup();

        if self.keeper == FirewallManager::Ufw && !advice.commands.is_empty() {
            advice.commands.push("ufw reload".to_owned());
        }

        // These come last, so that the open ports keep working throughout.
        if !closing.is_empty() {
            let closed = self.closed_ports().map(|ports| format!(", and the fix closes {ports}")).unwrap_or_default();
            advice.problems.push(format!("lets everyone reach every LoadBalancer and NodePort Service{closed}"));
            advice.commands.extend(closing);
        }
        advice
    }

    /// Lists the published ports that the administrator has not opened, if there are any.
    pub(super) fn closed_ports(&self) -> Option<String> {
        let accepted = self.forwarding.accepted_ports();
        let is_closed = |port: &&String| !self.is_open_to_all(port) && !accepted.contains(*port);

        let closed = self.forwarding.published.keys().filter(is_closed);
        let closed: Vec<String> = closed.map(|port| self.forwarding.describe(port)).collect();
        (!closed.is_empty()).then(|| closed.join(", "))
    }

    fn is_open_to_all(&self, port: &str) -> bool {
        match self.keeper {
            FirewallManager::Ufw => ufw::is_open_to_all(&self.admits, port),
            FirewallManager::Firewalld => self.allows_port(port),
        }
    }

    /// Returns the missing commands that make the firewall drop outside connections to a pod range.
    fn close_by_default(&self, pods: &IpNet) -> Vec<String> {
        if self.keeper == FirewallManager::Ufw {
            return Vec::from_iter(ufw::close_destination(&self.admits, &pods.to_string()));
        }

        // With two rules, a pod range that is added later needs no change to those of the others.
        let rules = [
            RawRule::new(self.keeper, pods, 0, &format!("-s {pods} -m conntrack --ctstate NEW -j ACCEPT")),
            RawRule::new(self.keeper, pods, 1, &format!("-d {pods} -m conntrack --ctstate NEW -j DROP")),
        ];
        rules.iter().filter(|rule| !self.forwarding.rules.contains(&rule.text)).map(RawRule::add).collect()
    }

    /// Returns the rules that forward a port, one for each IP family.
    fn accept_rules(&self, port: &str) -> impl Iterator<Item = RawRule> {
        let (number, protocol) = port.split_once('/').unwrap_or_default();
        self.forwarding.services.iter().map(move |services| {
            // A neighbour can route cluster IPs through the node, and many of them have the same port.
            let original = format!("--ctstate DNAT ! --ctorigdst {services} --ctorigdstport {number}");
            RawRule::new(self.keeper, services, 0, &format!("-p {protocol} -m conntrack {original} -j ACCEPT"))
        })
    }
}
