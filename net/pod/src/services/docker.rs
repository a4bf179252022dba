//! Allows pod traffic on hosts where Docker drops all other forwarded traffic, with rules in its `DOCKER-USER` chain.
//! See <https://docs.docker.com/engine/network/packet-filtering-firewalls/>.

use ipnet::IpNet;

use super::chain::header;
use super::frontend::Family;
use super::nft::{Nft, NftError};

/// The table in which iptables keeps the chains of Docker and ufw.
const TABLE: &str = "filter";

const DOCKER_CHAIN: &str = "DOCKER-USER";
const UFW_CHAIN_V4: &str = "ufw-user-forward";
const UFW_CHAIN_V6: &str = "ufw6-user-forward";

/// Returns whether a change to this chain can call for other rules in Docker's.
pub(crate) fn depends_on(table: &str, chain: &str) -> bool {
    table == TABLE && [DOCKER_CHAIN, UFW_CHAIN_V4, UFW_CHAIN_V6].contains(&chain)
}

/// Docker's chain in the family of one pod range.
struct DockerChain {
    family: &'static str,
    pods: IpNet,
    listing: String,
}

impl DockerChain {
    /// Returns `None` on a host without Docker.
    async fn read(nft: &Nft, pods: &IpNet) -> Result<Option<Self>, NftError> {
        let family = header(Family::of(&pods.addr()));
        let listing = nft.list_chain(&format!("{family} {TABLE} {DOCKER_CHAIN}")).await?;
        Ok(listing.map(|listing| Self { family, pods: pods.trunc(), listing }))
    }

    /// Returns the handle of the first rule with this start and verdict. Counter values lie between the two.
    fn find(&self, start: &str, verdict: &str) -> Option<&str> {
        let mut rules = self.listing.lines().filter_map(|line| line.trim().split_once(" # handle "));
        rules.find(|(rule, _)| rule.starts_with(start) && rule.ends_with(verdict)).map(|(_, handle)| handle)
    }

    /// Adds or deletes the rule that accepts packets whose `saddr` or `daddr` is a pod's.
    async fn set_rule(&self, nft: &Nft, side: &str, is_wanted: bool) -> Result<(), NftError> {
        let chain = format!("{} {TABLE} {DOCKER_CHAIN}", self.family);
        // With a counter and no set, iptables can also display the rule.
        let rule = format!("{} {side} {} counter", self.family, self.pods);

        let command = match (self.find(&rule, "accept"), is_wanted) {
            (Some(handle), false) => format!("delete rule {chain} handle {handle}\n"),
            // The administrator's rules come first. Older versions of Docker end the chain with a return.
            (None, true) => match self.find("counter", "return").or_else(|| self.find("return", "return")) {
                Some(handle) => format!("insert rule {chain} position {handle} {rule} accept\n"),
                None => format!("add rule {chain} {rule} accept\n"),
            },
            _ => return Ok(()),
        };
        nft.run(&command).await.map(drop)
    }
}

impl Nft {
    /// Undoes the effect of Docker's forwarding policy on pods. Does nothing on a host without Docker.
    pub(super) async fn admit_through_docker(&self, all_pods: &[IpNet]) -> Result<(), NftError> {
        for pods in all_pods {
            let Some(chain) = DockerChain::read(self, pods).await? else { continue };
            chain.set_rule(self, "saddr", true).await?;

            // Docker's chain runs before ufw's, so accepting packets to pods here would open every Service. ufw has
            // this chain only while it is enabled, and accepts replies itself.
            let ufw = if pods.addr().is_ipv4() { UFW_CHAIN_V4 } else { UFW_CHAIN_V6 };
            let has_ufw = self.list_chain(&format!("{} {TABLE} {ufw}", chain.family)).await?.is_some();
            chain.set_rule(self, "daddr", !has_ufw).await?;
        }
        Ok(())
    }

    /// Removes the rules for pods from Docker's chain, when the machine leaves the cluster.
    ///
    /// # Errors
    /// See [`NftError`].
    pub async fn leave_docker(&self, all_pods: &[IpNet]) -> Result<(), NftError> {
        for pods in all_pods {
            let Some(chain) = DockerChain::read(self, pods).await? else { continue };
            chain.set_rule(self, "saddr", false).await?;
            chain.set_rule(self, "daddr", false).await?;
        }
        Ok(())
    }
}
