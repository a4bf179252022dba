//! Describes this node as a member of a cluster, from its settings.

use membership_core::{Cluster, Member, Role};
use net_cluster::Identity;

use super::Config;

/// The hostname cannot be the node's name.
#[derive(Debug, thiserror::Error)]
#[error("the hostname {0:?} is not a valid node name; choose a name with --name")]
pub struct NameError(String);

/// Returns the configured name, or else the hostname in lower case.
pub fn node_name(config: &Config) -> Result<String, NameError> {
    if !config.name.is_empty() {
        return Ok(config.name.clone());
    }

    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().to_lowercase();
    let usable = api::names::dns1123_subdomain(&host).is_empty();
    if usable { Ok(host) } else { Err(NameError(host)) }
}

/// Returns this node's record as the only member of a new or restored cluster.
pub fn first_member(config: &Config, identity: &Identity, cluster: &Cluster, name: &str) -> Member {
    Member {
        id: identity.id(),
        name: name.into(),
        key: identity.fingerprint(),
        addresses: config.addresses(),
        api_addresses: config.api_addresses(),
        pod_addresses: config.pod_addresses(),
        role: Role::Voter,
        voter: config.voter.unwrap_or_default(),
        zone: config.zone.clone(),
        pod_ranges: membership_core::first_pod_ranges(cluster),
        leaving: false,
        reachability: Default::default(),
        labels: config.labels.clone(),
    }
}
