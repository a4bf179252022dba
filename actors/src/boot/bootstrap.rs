//! Bootstraps a single-node cluster.

use std::time::Duration;

use membership_core::token::{DEFAULT_TTL_SECONDS, NEVER_EXPIRES, TokenRecord};
use membership_core::{Cluster, Member, features, keys, member};
use net_cluster::ca::Profile;
use net_cluster::seal::SealKey;
use net_cluster::{BootstrapToken, Token};
use node_base::config::Config;
use node_base::config::member::{first_member, node_name};
use node_base::data_dir::marker::NodeMarker;
use node_base::data_dir::{CLUSTER_KEY, MEMBERSHIP_VERSION, Membership};
use node_base::handles::local_volumes::{DEFAULT_BACKUPS, RECORDS};
use node_base::handles::network::peer;
use node_base::handles::{Store, request_id, unix_now};
use node_base::secrets::Secrets;
use tokio::time::timeout;
use tracing::info;

use super::ranges::{self, Ranges};
use super::{Booted, Origin, Resources, StartError, start_member, token_record};

/// Time allowed for a new cluster to elect its only member and commit its initial state.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// Bootstraps a cluster. `member.json` is written last, so after an interruption the next start bootstraps again over
/// the leftovers. The cluster accepts `bootstrap_token` until it is revoked. Without one, it gets a new token.
pub(super) async fn bootstrap(
    resources: Resources<'_>,
    bootstrap_token: Option<BootstrapToken>,
) -> Result<(Booted, Origin), StartError> {
    let Resources { config, data_dir, identity, .. } = &resources;
    let name = node_name(config)?;
    config.check_bootstrap()?;
    let ranges = ranges::for_new_cluster(config)?;
    info!(pods = ?ranges.pods, services = ?ranges.services, "creating a cluster with these ranges");

    data_dir.begin_attempt()?;
    let cluster = cluster(config, ranges);
    let secrets = Secrets::create(&cluster.id, clock::system())?;
    let key = SealKey::random(&mut rand::rng());

    // The key must be on disk before the secrets that it encrypts are committed.
    data_dir.save_key(CLUSTER_KEY, &key.to_bytes())?;

    let first = first_member(config, identity, &cluster, &name);
    let profile = Profile::Node { cluster: cluster.id.clone(), id: identity.id(), name: name.clone() };
    let certificate =
        secrets.node.issue_for(&profile, identity.key(), clock::system(), net_cluster::ca::CA_VALIDITY)?;
    let membership = Membership {
        version: MEMBERSHIP_VERSION,
        cluster: cluster.id.clone(),
        incarnation: cluster.incarnation,
        name,
        certificate,
        authority: secrets.node.certificate().to_vec(),
        members: vec![peer(&first)],
        removed: Vec::new(),
    };
    let booted = start_member(resources, &membership, Some(key.clone())).await?;

    let authority = secrets.node.fingerprint();
    let (record, origin) = if let Some(token) = bootstrap_token {
        let record = token_record(&token.join_token(&authority), unix_now(), 0, false);
        (TokenRecord { expires: NEVER_EXPIRES, ..record }, Origin::Joined)
    } else {
        let token = Token::create(&authority, &mut rand::rng());
        (token_record(&token, unix_now(), DEFAULT_TTL_SECONDS, false), Origin::Bootstrapped(token))
    };

    let sealed = secrets.seal(&key);
    let commit = commit_initial_state(&booted.store, &cluster, &first, &sealed, &record);
    match timeout(BOOTSTRAP_TIMEOUT, commit).await {
        Ok(committed) => committed.map_err(StartError::Bootstrap)?,
        Err(elapsed) => return Err(StartError::Bootstrap(elapsed.into())),
    }

    booted.node.data_dir.save_membership(&membership)?;
    booted.node.data_dir.end_attempt()?;
    NodeMarker::write(&booted.node.config.data_dir, &membership);
    Ok((booted, origin))
}

fn cluster(config: &Config, ranges: Ranges) -> Cluster {
    Cluster {
        id: format!("{:016x}", rand::random::<u64>()),
        incarnation: 0,
        pod_ranges: ranges.pods,
        service_ranges: ranges.services,
        node_prefix: config.node_prefix,
        domain: config.domain.clone(),
        quic_overlay: true,
    }
}

async fn commit_initial_state(
    store: &Store,
    cluster: &Cluster,
    first: &Member,
    sealed: &[(&str, Vec<u8>)],
    token: &TokenRecord,
) -> Result<(), supervisor::Error> {
    store.raft.initialize().await?;

    let mut command = membership_core::bootstrap(cluster, first, sealed, request_id());
    command.ops.extend([features::set_level(features::AUTOMATIC), features::report(first.id, features::NEWEST)]);
    command.ops.push(member::put(format!("{RECORDS}{DEFAULT_BACKUPS}").into(), &true));
    command.ops.push(member::put(keys::token(&token.id), token));

    store.propose(command).await
}
