//! Joins a cluster through one of its members.

use std::net::SocketAddr;
use std::time::Duration;

use membership_core::reachability::is_private;
use net_cluster::wire::{JoinRejection, JoinRequest, JoinResponse};
use net_cluster::{Identity, JoinError, Joined, Peer, Token};
use node_base::config::Config;
use node_base::config::member::node_name;
use node_base::data_dir::{DataDir, IDENTITY, MEMBERSHIP_VERSION, Membership};
use node_base::handles::network::JoinedNetwork;
use tracing::info;

use super::ranges::RangesError;
use super::{StartError, check_feature_level};

/// How long a joining node retries while the cluster is busy.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a joining node retries while no member responds. That is long enough for a member's restart.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an existing member that is told to join again waits for confirmation.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Requests membership in the cluster.
pub(super) async fn join(
    config: &Config,
    data_dir: &DataDir,
    identity: &Identity,
    addresses: &[SocketAddr],
    token: &Token,
    replace: bool,
) -> Result<Membership, StartError> {
    let name = node_name(config)?;
    let request = JoinRequest { replace, ..request(config, token, &name) };
    // A node without pods installs no routes, so only its advertised addresses matter.
    let networks = if config.pods { node_base::host_networks::read().map_err(RangesError::from)? } else { Vec::new() };

    info!(?addresses, "joining");
    let attempt = |time_limit| {
        net_cluster::join(identity, token, addresses, request.clone(), &networks, clock::system(), time_limit)
    };

    // Hundreds of simulated nodes can keep their one process from responding.
    let contact_timeout = if config.machine.is_some() { JOIN_TIMEOUT } else { CONTACT_TIMEOUT };
    let outcome = match attempt(contact_timeout).await {
        // These errors show that a member is there, so it is worth waiting longer than for a wrong address.
        Err(JoinError::Refused(JoinRejection::Busy { .. }) | JoinError::Broken(_) | JoinError::NoResponse) => {
            attempt(JOIN_TIMEOUT).await
        }
        outcome => outcome,
    };

    let joined = match outcome {
        Ok(joined) => joined,
        Err(error @ JoinError::Unreachable { .. }) => return Err(StartError::Unreachable(error)),
        Err(JoinError::Refused(JoinRejection::Busy { .. })) => return Err(StartError::ClusterBusy),
        Err(JoinError::Refused(JoinRejection::Removed(_))) => {
            // A removed ID is rejected forever, so the next attempt needs a new identity.
            data_dir.discard(IDENTITY)?;
            return Err(StartError::RemovedWhileJoining);
        }
        Err(error) => return Err(error.into()),
    };
    let response = save_network(data_dir, joined)?;
    check_feature_level(response.feature_level)?;

    // An interrupted join may have been admitted under another name.
    let admitted = response.members.iter().find(|member| member.id == identity.id());
    let name = admitted.map_or(name, |member| member.name.clone());

    info!(cluster = %response.cluster, already = response.already, "joined");
    Ok(membership(response, name))
}

/// Confirms that this node is still a member. If no member responds, the stored membership is used.
pub(super) async fn rejoin(
    config: &Config,
    data_dir: &DataDir,
    identity: &Identity,
    addresses: &[SocketAddr],
    token: &Token,
    saved: Membership,
) -> Result<Membership, StartError> {
    // None of the given names could be resolved.
    if addresses.is_empty() {
        return Ok(saved);
    }

    let cluster = Some(saved.cluster.clone());
    let request = JoinRequest { cluster, ..request(config, token, &saved.name) };
    match net_cluster::join(identity, token, addresses, request, &[], clock::system(), REJOIN_TIMEOUT).await {
        Ok(joined) => Ok(membership(save_network(data_dir, joined)?, saved.name)),
        Err(rejection @ JoinError::Refused(JoinRejection::Removed(_) | JoinRejection::OtherCluster { .. })) => {
            Err(rejection.into())
        }
        Err(error) => {
            info!(%error, "could not confirm membership; continuing with the stored one");
            Ok(saved)
        }
    }
}

/// Saves what this node needs to reach a voter across NATs, and returns the rest.
fn save_network(data_dir: &DataDir, joined: Joined) -> Result<JoinResponse, StartError> {
    let Joined { response, barriers, entry, dialed } = joined;
    if barriers.is_empty() {
        return Ok(response);
    }

    // `entry` is the key of the member that this node reached at the address `dialed`.
    let forwarded_entry = match response.members.iter().find(|member| Some(member.key) == entry) {
        Some(member) if is_port_forward(dialed, member) => Some((member.id, dialed)),
        _ => None,
    };
    JoinedNetwork { barriers, entry: forwarded_entry }.save(data_dir)?;
    Ok(response)
}

/// Returns whether `dialed` reached a member whose record has only other, private addresses.
fn is_port_forward(dialed: SocketAddr, member: &Peer) -> bool {
    !dialed.ip().is_loopback() && member.addresses.iter().all(|address| is_private(address.ip()) && *address != dialed)
}

fn request(config: &Config, token: &Token, name: &str) -> JoinRequest {
    JoinRequest {
        api_addresses: config.api_addresses(),
        zone: Some(config.zone.clone()).filter(|zone| !zone.is_empty()),
        voter: config.voter.unwrap_or_default(),
        labels: config.labels.clone(),
        ..JoinRequest::new(token, name, config.addresses())
    }
}

fn membership(response: JoinResponse, name: String) -> Membership {
    Membership {
        version: MEMBERSHIP_VERSION,
        cluster: response.cluster,
        incarnation: response.incarnation,
        name,
        certificate: response.certificate,
        authority: response.authority,
        members: response.members,
        removed: response.removed,
    }
}
