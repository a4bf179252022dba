//! Checks that the host forwards the packets of pods, and turns forwarding on again if it was turned off (ADR 158).
//!
//! Also checks that it accepts their DNS queries. Firewalls exempt the node's own, which arrive on the loopback link.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use net_pod::forwarding::{ForwardChain, ForwardingProbe, ProbeOutcome, foreign_chains};
use node_base::handles::feed::{Feed, dns_addresses};
use node_base::handles::problems::Problem;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use super::dns_probe::dns_query;
use super::{HealthList, PROBE_TIMEOUT, name_some};

pub(super) const CHECK: &str = "forwarding";

/// The first wait for a DNS response. It doubles until the timeout.
const FIRST_DNS_WAIT: Duration = Duration::from_millis(2);

/// Sends one packet for each of this node's pod ranges in each round.
#[derive(Debug, Default)]
pub(crate) struct ForwardingChecker {
    probe: Option<ForwardingProbe>,
}

impl ForwardingChecker {
    /// Tests forwarding, and then DNS, for each of this node's pod ranges. `is_dns_up` says whether the node's own
    /// query was answered, so that only a firewall can explain a failure.
    pub(super) async fn check(&mut self, health: &HealthList, is_dns_up: bool) -> Vec<Problem> {
        let Some(feed) = health.members.feed.get() else { return Vec::new() };
        let Some(member) = feed.member(health.members.local_id) else { return Vec::new() };
        let node = &member.name;

        let mut problems = Vec::new();
        for &range in &member.pod_ranges {
            // Pods on other nodes need the advised rule too.
            let mut cluster_ranges = feed.cluster.iter().flat_map(|cluster| &cluster.pod_ranges);
            let all_pods = *cluster_ranges.find(|cluster_range| cluster_range.contains(&range)).unwrap_or(&range);

            match self.send(range).await {
                Ok(ProbeOutcome::Forwarded) if is_dns_up => {
                    let server = self.unreachable_dns(&feed, range).await;
                    problems.extend(server.map(|server| dns_blocked(node, all_pods, server)));
                }
                Ok(ProbeOutcome::Forwarded | ProbeOutcome::NotApplicable) => {}
                Ok(ProbeOutcome::Enabled { sysctl }) => {
                    warn!(
                        sysctl,
                        "turned IP forwarding on again; remove the setting that turns it off from /etc/sysctl.d"
                    );
                }
                Ok(ProbeOutcome::Disabled { sysctl }) => problems.push(disabled(node, all_pods, sysctl)),
                Ok(ProbeOutcome::Blocked) => {
                    let chains = timeout(PROBE_TIMEOUT, foreign_chains(range)).await.unwrap_or_default();
                    problems.extend(blocked(node, all_pods, &chains));
                }
                // The host checks report a missing TUN driver.
                Err(error) => debug!(%error, %range, "cannot test forwarding"),
            }
        }
        problems
    }

    /// Returns the cluster's DNS address if a pod in `range` gets no response from it.
    async fn unreachable_dns(&self, feed: &Feed, range: IpNet) -> Option<SocketAddr> {
        let probe = self.probe.as_ref()?;
        let cluster = feed.cluster.as_ref()?;
        let server = SocketAddr::new(*dns_addresses(cluster).first()?, 53);

        let name = format!("kubernetes.default.svc.{}", cluster.domain);
        probe.send_to(range, server, &dns_query(rand::random(), &name, server.is_ipv4())).ok()?;

        let mut wait = FIRST_DNS_WAIT;
        while wait < PROBE_TIMEOUT / 2 {
            sleep(wait).await;
            if probe.has_reply(server) {
                return None;
            }
            wait *= 2;
        }

        Some(server)
    }

    /// Sends a test packet from `range`. If it is not forwarded, or there is no probe yet, investigates on a blocking
    /// thread.
    async fn send(&mut self, range: IpNet) -> io::Result<ProbeOutcome> {
        if self.probe.as_ref().is_some_and(|probe| probe.is_forwarded(range)) {
            return Ok(ProbeOutcome::Forwarded);
        }

        // After an error the device is dropped, and the next round creates another.
        let probe = self.probe.take();
        let investigate = move || {
            let probe = probe.map_or_else(ForwardingProbe::open, Ok)?;
            probe.investigate(range).map(|outcome| (probe, outcome))
        };

        let (probe, outcome) = spawn_blocking(investigate).await??;
        self.probe = Some(probe);
        Ok(outcome)
    }
}

fn dns_blocked(node: &str, pods: IpNet, server: SocketAddr) -> Problem {
    let fix = format!("on {node}, allow UDP and TCP ports 53 and 10053 from {pods} to {}", server.ip());
    Problem::fail("dns", "the host's firewall drops or rejects the DNS queries of pods", fix)
}

fn disabled(node: &str, pods: IpNet, sysctl: &str) -> Problem {
    let message = format!("pod traffic is not forwarded, because {sysctl} is 0 and mesh cannot change it");
    Problem::fail(CHECK, message, format!("run `sysctl -w {sysctl}=1` on {node}")).about(pods.to_string())
}

/// Returns the problem of a firewall that blocks forwarding, or `None` if Mesh's own suspension is the cause.
fn blocked(node: &str, pods: IpNet, chains: &[ForwardChain]) -> Option<Problem> {
    // A suspended pod network drops the packet on purpose, and the conflict of ranges is listed instead.
    if chains.iter().any(ForwardChain::is_suspension) {
        return None;
    }

    let names: Vec<String> = chains.iter().map(ToString::to_string).collect();
    let place = if names.is_empty() { "FORWARD".to_owned() } else { name_some(&names) };
    let message = format!("the host's firewall drops or rejects forwarded pod traffic ({pods}); see the chain {place}");

    let fix = format!(
        "on {node}, run `{}` and save the rules; each LoadBalancer, NodePort and host port needs one more (see \
         docs/networking/pod-network.md); with ufw or firewalld, follow `mesh check` there instead",
        allow_commands(pods, chains)
    );
    Some(Problem::fail(CHECK, message, fix).about(pods.to_string()))
}

/// Returns commands that allow connections from pods and their replies. They open no Service to outside clients.
fn allow_commands(pods: IpNet, chains: &[ForwardChain]) -> String {
    let is_ipv4 = pods.addr().is_ipv4();

    // iptables can no longer list a table to which nft has added a conntrack match.
    let is_from_iptables =
        |chain: &ForwardChain| chain.family != "inet" && chain.table == "filter" && chain.name == "FORWARD";
    let Some(chain) = chains.first().filter(|chain| !is_from_iptables(chain)) else {
        let insert = if is_ipv4 { "iptables -I FORWARD" } else { "ip6tables -I FORWARD" };
        let replies = "-m conntrack --ctstate ESTABLISHED,RELATED";
        return format!("{insert} -s {pods} -j ACCEPT; {insert} -d {pods} {replies} -j ACCEPT");
    };

    let insert = format!("nft insert rule {chain} {}", if is_ipv4 { "ip" } else { "ip6" });
    format!("{insert} saddr {pods} accept; {insert} daddr {pods} ct state established,related accept")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_uses_the_tool_that_owns_the_chain() {
        let cases = [
            ("10.42.0.0/16", None, "`iptables -I FORWARD -s 10.42.0.0/16 -j ACCEPT;"),
            ("fd00:42::/48", Some(["ip6", "filter", "FORWARD"]), "`ip6tables -I FORWARD -s fd00:42::/48"),
            ("10.42.0.0/16", Some(["inet", "filter", "forward"]), "`nft insert rule inet filter forward ip saddr"),
            ("fd00:42::/48", Some(["inet", "filter", "FORWARD"]), "`nft insert rule inet filter FORWARD ip6 saddr"),
        ];

        for (pods, chain, expected) in cases {
            let chain = chain.map(|words| words.map(str::to_owned));
            let chain = chain.map(|[family, table, name]| ForwardChain { family, table, name });

            let fix = blocked("node-1", pods.parse().unwrap(), chain.as_slice()).unwrap().suggested_fix;
            assert!(fix.contains(expected), "{fix}");
        }
    }
}
