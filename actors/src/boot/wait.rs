//! Waits until a new machine with a `joinToken` has joined its cluster, or may create it. [`seeds::decide`] makes the
//! decisions.

use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use membership_core::KeyFingerprint;
use membership_core::seeds::{self, ProbeError, Seed, Step};
use net_cluster::join::probe::Prober;
use net_cluster::wire::JoinRejection;
use net_cluster::{BootstrapToken, Identity, JoinError, Token};
use node_base::config::Config;
use node_base::config::join::{JoinToken, host_and_port};
use node_base::config::member::node_name;
use node_base::data_dir::waiting::PublishedReason;
use node_base::data_dir::{DataDir, Membership};
use rand::seq::SliceRandom;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::info;

use super::{StartError, join};

/// The pause between two rounds of probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failed join. Most rejections last until an operator acts, and each is written to the audit log.
const JOIN_INTERVAL: Duration = Duration::from_secs(10);

/// Time limit for resolving one name. It lets the resolver try a second server.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(8);

/// How the wait has ended.
pub(super) enum Outcome {
    /// This machine has been admitted.
    Joined(Membership),
    /// This machine creates the cluster, which must accept this token.
    Create(BootstrapToken),
}

/// Waits without a time limit, because the other machines may boot at any time.
pub(super) async fn wait(
    config: &Config,
    data_dir: &DataDir,
    identity: &Arc<Identity>,
    socket: &UdpSocket,
    token: JoinToken,
) -> Result<Outcome, StartError> {
    let name = node_name(config)?;
    data_dir.mark_joining()?;
    data_dir.begin_attempt()?;

    let mut waiter = Waiter { config, data_dir, identity, reason: None, has_tried_to_join: false };
    waiter.set_reason(format!("contacting {}", config.join_addresses.join(", ")))?;

    match token {
        JoinToken::Regular(token) => waiter.join_with(&token).await,
        JoinToken::Bootstrap(token) => {
            let prober = Prober::new(identity.clone(), token.clone(), name, config.addresses(), clock::system())?;
            let (pledges, pledge) = watch::channel(data_dir.pledge()?);
            prober.respond_during(socket, pledge, waiter.join_or_create(&prober, token, pledges)).await?
        }
    }
}

struct Waiter<'a> {
    config: &'a Config,
    data_dir: &'a DataDir,
    identity: &'a Identity,
    reason: Option<(String, PublishedReason)>,
    has_tried_to_join: bool,
}

impl Waiter<'_> {
    /// Joins with a token that names its cluster, so no probe is needed.
    async fn join_with(&mut self, token: &Token) -> Result<Outcome, StartError> {
        loop {
            let addresses = self.resolve_all().await.concat();
            if addresses.is_empty() {
                self.set_reason(format!("{} cannot be resolved", self.config.join_addresses.join(", ")))?;
            } else if let Some(membership) = self.try_to_join(addresses, token, false).await? {
                return Ok(Outcome::Joined(membership));
            }
            sleep(JOIN_INTERVAL).await;
        }
    }

    async fn join_or_create(
        &mut self,
        prober: &Prober,
        token: BootstrapToken,
        pledges: watch::Sender<Option<KeyFingerprint>>,
    ) -> Result<Outcome, StartError> {
        loop {
            // Only a pledge that is on the disk is reported. An operator may also have deleted it.
            pledges.send_replace(self.data_dir.pledge()?);

            let resolved = self.resolve_all().await;
            let entries = self.config.join_addresses.iter().zip(&resolved);
            let seeds = join_all(entries.map(|(address, resolved)| probe(prober, address, resolved))).await;

            match seeds::decide(self.identity.fingerprint(), &seeds) {
                Step::Create => return Ok(Outcome::Create(token)),
                Step::Pledge(key) => {
                    self.data_dir.save_pledge(key)?;
                    info!(creator = seeds[0].address, %key, "allowed the first of joinAddresses to create the cluster");
                }
                Step::Wait(reason) => {
                    self.set_reason(reason.to_string())?;
                    sleep(PROBE_INTERVAL).await;
                }
                Step::Join { through, authority, replace } => {
                    let addresses = through.into_iter().flat_map(|index| resolved[index].clone()).collect();
                    match self.try_to_join(addresses, &token.join_token(&authority), replace).await? {
                        Some(membership) => return Ok(Outcome::Joined(membership)),
                        None => sleep(JOIN_INTERVAL).await,
                    }
                }
            }
        }
    }

    /// Returns `None` after a failure that time or a change in the cluster can fix.
    async fn try_to_join(
        &mut self,
        mut addresses: Vec<SocketAddr>,
        token: &Token,
        replace: bool,
    ) -> Result<Option<Membership>, StartError> {
        // Later attempts keep showing why the previous one failed.
        if !std::mem::replace(&mut self.has_tried_to_join, true) {
            self.set_reason("the cluster has not admitted this machine yet".into())?;
        }

        // The first member that responds may be cut off from the quorum.
        addresses.shuffle(&mut rand::rng());

        let reason = match join::join(self.config, self.data_dir, self.identity, &addresses, token, replace).await {
            Ok(membership) => return Ok(Some(membership)),
            Err(StartError::Join(error)) => explain(&error),
            Err(StartError::Unreachable(_)) => {
                format!("no member responds at {}", self.config.join_addresses.join(", "))
            }
            Err(StartError::ClusterBusy) => {
                "the cluster is busy or has no quorum; see `mesh status` on a member".into()
            }
            Err(error) => return Err(error),
        };
        self.set_reason(reason)?;
        Ok(None)
    }

    /// Returns the addresses of each entry of `joinAddresses`. Names may appear in DNS only when their machine boots.
    async fn resolve_all(&self) -> Vec<Vec<SocketAddr>> {
        let lookups = self.config.join_addresses.iter().map(|address| resolve(address));
        join_all(lookups).await.into_iter().map(Option::unwrap_or_default).collect()
    }

    fn set_reason(&mut self, reason: String) -> Result<(), StartError> {
        if self.reason.as_ref().is_some_and(|(current, _)| *current == reason) {
            return Ok(());
        }

        info!(reason, "waiting for the cluster");
        let published = self.data_dir.publish_reason(&reason)?;
        self.reason = Some((reason, published));
        Ok(())
    }
}

async fn resolve(address: &str) -> Option<Vec<SocketAddr>> {
    let found = timeout(RESOLVE_TIMEOUT, lookup_host(host_and_port(address)?)).await.ok()?.ok()?;
    Some(found.collect())
}

async fn probe(prober: &Prober, address: &str, resolved: &[SocketAddr]) -> Seed {
    let report = if resolved.is_empty() { Err(ProbeError::Unresolved) } else { prober.probe(resolved).await };
    Seed { address: address.into(), report }
}

/// Rewords the errors whose advice is meant for `mesh join`.
fn explain(error: &JoinError) -> String {
    match error {
        JoinError::Refused(JoinRejection::NameTaken { name, .. }) => format!(
            "another member has the name {name}. If that machine is permanently gone, run `mesh remove {name}` on a \
             member. Otherwise give this machine another name, and restart it"
        ),
        JoinError::Refused(JoinRejection::UnknownToken(id) | JoinRejection::ExpiredToken(id)) => format!(
            "token {id} was revoked, has expired or is unknown to the cluster. Set joinToken to a token from `mesh \
             token create`, and restart this node"
        ),
        JoinError::Broken(_) | JoinError::NoResponse => "the connection to a member failed during the join".into(),
        _ => error.to_string(),
    }
}
