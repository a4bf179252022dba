//! Rotates the cluster's CAs and keys without downtime: the node, API and front-proxy CAs, the ServiceAccount signing
//! key, and the cluster key that encrypts them.
//!
//! [`begin`] adds new ones next to the old. Voters then trust both, sign tokens with the new key and publish both CAs.
//! Kubelets renew their pods' tokens, and the leader renews those in Secrets. API servers keep their certificates from
//! the old CA, and join tokens pin the old node CA, until [`finish`] removes it. Finishing is rejected while
//! [`blockers`] finds anything that still depends on the old ones.
//!
//! In between, an old credential can obtain a new one. [`replace_now`] has no such period, and interrupts clients instead.

pub mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::kinds::pod::POD;
use api::meta;
use api_views::{ObjectMeta, Pod};
use apiserver::object;
use auth::token::Signer;
use futures::future::join_all;
use membership_core::trust::{Authorities, Rotation, put_secret};
use membership_core::{NodeId, Role, features, keys, member, token, trust};
use net_cluster::rpc::{Handlers, Json, Nothing};
use net_cluster::seal::SealKey;
use net_cluster::{Endpoint, declare_calls};
use node_base::handles::{ClusterKey, LocalApi, Members, Store, unix_now};
use serde::{Deserialize, Serialize};
use store::{Guard, Op, View};
use supervisor::Error;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::usage::Usage;
use crate::cluster_key::{self, SECRET};
use crate::{Unavailable, token_secrets};
use node_base::secrets::{NAMES, NEXT, Secrets, sealed};

/// Time allowed for new CAs to propagate, in seconds. API servers check every 10 s, and kubelets renew tokens and files
/// within a minute.
pub const PROPAGATION_SECONDS: i64 = 180;

/// Timeout of a request to another voter.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long [`finish`] waits for the voters to save the next cluster key.
const KEY_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval for querying the voters during that wait.
const KEY_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum names listed per blocker. The rest are counted.
const MAX_NAMES: usize = 5;

/// The reason why a rotation step failed.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// Some members do not support rotation.
    #[error("not all members support CA rotation: upgrade each of them to this release first")]
    Level,
    /// A rotation is already in progress.
    #[error("a CA rotation is already in progress: see `mesh rotate status`")]
    InProgress,
    /// No rotation is in progress.
    #[error("no CA rotation is in progress, so any earlier one has finished: start one with `mesh rotate begin`")]
    NotStarted,
    /// The old CAs or keys are still in use.
    #[error("the old CAs and keys are still needed:\n{}\nresolve these first, or use --force to cut off their access", list(.0))]
    StillInUse(Vec<String>),
    /// [`replace_now`] was interrupted after its first step.
    #[error("old credentials are rejected, but the cluster key is not replaced yet: repeat the command")]
    Unfinished(#[source] Box<Self>),
    /// The cluster could not be read or written.
    #[error(transparent)]
    Cluster(#[from] Error),
}

/// Why the next cluster key is not on enough disks.
#[derive(Debug, thiserror::Error)]
enum NextKeyError {
    #[error("this voter has not saved the next cluster key: see its log")]
    NotSaved,
    #[error("a majority of the voters does not have the next cluster key yet: start them first")]
    NoMajority,
}

/// The handles for the steps of a rotation.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
    pub api: LocalApi,
    pub cluster_key: ClusterKey,
}

fn list(blockers: &[String]) -> String {
    blockers.iter().map(|blocker| format!("- {blocker}")).collect::<Vec<_>>().join("\n")
}

/// Adds new CAs and keys next to the old ones.
///
/// # Errors
/// See [`RotationError`].
pub async fn begin(handles: &Handles) -> Result<(), RotationError> {
    let (view, key) = view_and_key(handles).await?;
    if features::level(&view) < features::TRUST {
        return Err(RotationError::Level);
    }
    if trust::rotation(&view).is_some() {
        return Err(RotationError::InProgress);
    }

    let ops = stage(&create_secrets(&view)?, &key, unix_now());
    handles.store.write(vec![Guard::Absent(keys::ROTATION.into()), unchanged(&view)], ops).await?;
    info!("CA rotation started: the old and new CAs are both trusted");
    Ok(())
}

/// Replaces the CAs and keys in one write, including those of a rotation in progress.
///
/// # Errors
/// See [`RotationError`].
pub async fn replace_now(handles: &Handles) -> Result<(), RotationError> {
    let (view, key) = view_and_key(handles).await?;
    if features::level(&view) < features::TRUST {
        return Err(RotationError::Level);
    }

    // The next cluster key must reach several disks before it encrypts anything. An ordinary rotation does that, with
    // the same new CAs on both sides.
    let secrets = create_secrets(&view)?;
    let now = unix_now();
    let mut ops = activate(&view, &secrets, &key, now);
    ops.extend(stage(&secrets, &key, now));

    handles.store.write(vec![unchanged(&view)], ops).await?;
    info!("replaced the CAs: all earlier credentials are rejected");

    finish(handles, true).await.map_err(|error| RotationError::Unfinished(error.into()))
}

fn create_secrets(view: &View) -> Result<Secrets, Error> {
    let cluster = member::cluster(view).ok_or(Unavailable::ClusterRecord)?;
    Ok(Secrets::create(&cluster.id, clock::system())?)
}

/// Returns the operations that start a rotation to `next` and to a new cluster key.
fn stage(next: &Secrets, key: &SealKey, started_at: i64) -> Vec<Op> {
    let mut ops = vec![member::put(keys::ROTATION.into(), &Rotation { started_at })];
    ops.extend(next.seal_as_next(key).into_iter().map(|(name, sealed)| put_secret(&name, sealed)));

    let name = format!("{NEXT}{SECRET}");
    let successor = SealKey::random(&mut rand::rng()).to_bytes();
    ops.push(put_secret(&name, sealed(key, &name, &successor)));
    ops
}

/// Returns the operations that make `secrets` the current ones.
fn activate(view: &View, secrets: &Secrets, key: &SealKey, since: i64) -> Vec<Op> {
    let authorities = Authorities { node: secrets.node.fingerprint(), since };
    let mut ops = vec![member::put(keys::AUTHORITIES.into(), &authorities)];
    ops.extend(secrets.seal(key).into_iter().map(|(name, sealed)| put_secret(name, sealed)));

    // Join tokens pin the old CA, so they are no longer usable.
    ops.extend(token::tokens(view).into_iter().map(|token| Op::Delete(keys::token(&token.id))));
    ops
}

/// Removes the old CAs and keys. With `force`, does so even if they are still in use.
///
/// # Errors
/// See [`RotationError`].
pub async fn finish(handles: &Handles, force: bool) -> Result<(), RotationError> {
    let (view, key) = view_and_key(handles).await?;
    let next = Secrets::open(&view, &key).map_err(Error::from)?.next.ok_or(RotationError::NotStarted)?;
    let successor = SealKey::from_bytes(cluster_key::successor(&view, &key)?.ok_or(RotationError::NotStarted)?);
    wait_for_next_key(handles, &view, &key_hash(&successor)).await?;

    // This follows the wait, during which a user may have connected or a voter may have failed.
    if !force {
        let blockers = blockers(handles).await?.ok_or(RotationError::NotStarted)?;
        if !blockers.is_empty() {
            return Err(RotationError::StillInUse(blockers));
        }
    }

    // A join token may have been created in the meantime.
    let mut ops = activate(&handles.store.view().await?, &next.secrets, &successor, next.started);
    ops.push(Op::Delete(keys::ROTATION.into()));
    ops.extend(without_next());

    handles.store.write(vec![unchanged_at(&view, keys::ROTATION), unchanged(&view)], ops).await?;
    info!(force, "CA rotation finished: the old CAs were removed");
    Ok(())
}

/// Waits until this voter and a majority have saved the next cluster key, which each does shortly after [`begin`]. If
/// only a few disks held the key, losing them would lose the secrets.
async fn wait_for_next_key(handles: &Handles, view: &View, hash: &str) -> Result<(), Error> {
    let deadline = Instant::now() + KEY_TIMEOUT;
    loop {
        let others = query_voters(handles, view).await;
        let local = VoterStatus::local(&handles.api, &handles.cluster_key);

        match next_key_is_durable(&local, &others, hash) {
            Err(_) if Instant::now() < deadline => sleep(KEY_POLL_INTERVAL).await,
            result => return Ok(result?),
        }
    }
}

/// Succeeds if this voter and a majority of all voters have saved the key with this `hash`.
fn next_key_is_durable(
    local: &VoterStatus,
    others: &BTreeMap<String, Option<VoterStatus>>,
    hash: &str,
) -> Result<(), NextKeyError> {
    if !local.holds(hash) {
        return Err(NextKeyError::NotSaved);
    }

    let holders = 1 + others.values().flatten().filter(|status| status.holds(hash)).count();
    if holders * 2 <= others.len() + 1 {
        return Err(NextKeyError::NoMajority);
    }
    Ok(())
}

fn key_hash(key: &SealKey) -> String {
    auth::certificate::id(&key.to_bytes())
}

/// Returns the operations that delete the staged next secrets, and the record of who has used them.
pub fn without_next() -> impl Iterator<Item = Op> {
    let secrets = NAMES.into_iter().chain([SECRET]).map(|name| keys::secret(&format!("{NEXT}{name}")));
    secrets.chain([keys::CREDENTIAL_USAGE.into()]).map(Op::Delete)
}

/// Describes what still depends on the old CAs. Returns `None` if no rotation is in progress.
///
/// # Errors
/// Fails if this node's state cannot be read.
pub async fn blockers(handles: &Handles) -> Result<Option<Vec<String>>, Error> {
    let view = handles.store.view().await?;
    let Some(rotation) = trust::rotation(&view) else { return Ok(None) };

    let statuses = query_voters(handles, &view).await;
    let mut usage = Usage::stored(&view);
    usage.merge(&Usage::local(&handles.api));
    for status in statuses.values().flatten() {
        usage.merge(&status.seen);
    }

    let now = unix_now();
    let mut blockers = Vec::new();
    let seconds_left = rotation.started_at + PROPAGATION_SECONDS - now;
    if seconds_left > 0 {
        blockers.push(format!("the new CAs are still propagating to nodes and pods: {seconds_left} s more"));
    }

    let unresponsive = statuses.iter().filter(|(_, status)| status.is_none()).map(|(name, _)| name.clone());
    blockers.extend(named(
        "voters do not respond, and may have clients with old credentials (start them, or `mesh remove` them)",
        unresponsive,
    ));

    let tokens = token::tokens(&view).into_iter().filter(|token| token.usable(now)).map(|token| token.id);
    blockers.extend(named("join tokens pin the old node CA (`mesh token revoke`)", tokens));

    blockers.extend(named(
        "users last connected with old credentials (`mesh kubeconfig` creates new ones)",
        usage.outdated_users().map(str::to_owned),
    ));

    blockers.extend(named(
        "Secrets hold tokens signed with the old key (re-signed within a minute; recreate immutable ones)",
        old_tokens(&handles.cluster_key, &view)?.into_iter(),
    ));

    let users = usage.users().collect();
    blockers.extend(named(
        "pods use the API and started before the new CA was published (`kubectl rollout restart`)",
        pods_to_restart(&view, &users, rotation.started_at).into_iter(),
    ));
    Ok(Some(blockers))
}

/// Returns the Secrets whose tokens are signed with the old key.
fn old_tokens(cluster_key: &ClusterKey, view: &View) -> Result<Vec<String>, Error> {
    let key = cluster_key.get().ok_or(Unavailable::ClusterKey)?;
    let Some(next) = Secrets::open(view, &key)?.next else { return Ok(Vec::new()) };

    let signer = Signer::from_pem(&next.secrets.tokens.to_pem(), "")?;
    let secrets = token_secrets::signed_by_others(view, &signer);
    Ok(secrets.iter().map(|secret| qualified_name(secret.metadata())).collect())
}

fn pods_to_restart(view: &View, users: &BTreeSet<&str>, started: i64) -> Vec<String> {
    let prefix = object::prefix(&POD, "");
    let pods = view.range(&prefix, None).map(|record| Pod::from(object::decode(record)));

    pods.filter(|pod| reads_old_authority(pod, users, started)).map(|pod| qualified_name(pod.metadata())).collect()
}

fn qualified_name(metadata: &ObjectMeta) -> String {
    format!("{}/{}", metadata.namespace(), metadata.name())
}

/// Describes a blocker with its first few names. Returns `None` if there are none.
fn named(what: &str, names: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<String> = names.collect();
    if names.is_empty() {
        return None;
    }

    let (listed, rest) = names.split_at(names.len().min(MAX_NAMES));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    Some(format!("{what}: {}{more}", listed.join(", ")))
}

/// Returns whether the pod runs as one of `users` and has a container that started before its CA bundle included the
/// new CA. Most clients read the bundle only once, and some their token too.
fn reads_old_authority(pod: &Pod, users: &BTreeSet<&str>, started: i64) -> bool {
    let account = match pod.spec().service_account_name() {
        "" => "default",
        name => name,
    };
    let user = auth::user::service_account_name(pod.metadata().namespace(), account);
    if !users.contains(user.as_str()) {
        return false;
    }

    let is_before = |time: &str, limit: i64| meta::parse_time(time).is_some_and(|time| time.as_second() < limit);
    if !is_before(pod.metadata().creation_timestamp(), started + 1) {
        return false;
    }

    // Assume that the kubelet has updated the bundle after half of the propagation time.
    let bundle_updated = started + PROPAGATION_SECONDS / 2;
    let mut containers = pod.status().container_statuses().iter().chain(pod.status().init_container_statuses());
    containers.any(|container| is_before(container.state().running().started_at(), bundle_updated))
}

declare_calls! {
    /// Requests the callee's view of the CA rotation.
    ROTATION = Rpc 0x183 for Voters: Nothing => Json<VoterStatus>;
}

/// Serves `ROTATION`.
pub fn register(api: LocalApi, cluster_key: ClusterKey, handlers: &Handlers) {
    handlers.unary(ROTATION, (api, cluster_key), |(api, cluster_key), _, ()| async move {
        Ok(VoterStatus::local(&api, &cluster_key))
    });
}

/// One voter's view of a rotation in progress. Sent as JSON, which may gain fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct VoterStatus {
    /// Whether its disk holds the next cluster key.
    has_successor: bool,
    /// The hash of that key, which may still be that of a superseded rotation.
    successor_hash: Option<String>,
    /// The users that have connected to its API server.
    seen: Usage,
}

impl VoterStatus {
    fn holds(&self, hash: &str) -> bool {
        self.has_successor && self.successor_hash.as_deref() == Some(hash)
    }

    fn local(api: &LocalApi, cluster_key: &ClusterKey) -> Self {
        let successor = cluster_key.get().and_then(|key| key.successor());
        Self {
            has_successor: successor.is_some(),
            successor_hash: successor.as_ref().map(key_hash),
            seen: Usage::local(api),
        }
    }
}

/// Queries the other voters in `view`, and returns their statuses by name. A voter that does not respond maps to `None`.
async fn query_voters(handles: &Handles, view: &View) -> BTreeMap<String, Option<VoterStatus>> {
    let members = handles.members.in_view(view);
    let voters = members.iter().filter(|member| member.role == Role::Voter && member.id != handles.members.local_id);

    let queries = voters.map(|voter| async {
        let response = query_voter(&handles.endpoint, voter.id).await;
        if let Err(error) = &response {
            warn!(voter = voter.name, %error, "failed to query this voter for users of the old CAs");
        }
        (voter.name.clone(), response.ok())
    });
    join_all(queries).await.into_iter().collect()
}

async fn query_voter(endpoint: &Endpoint, voter: NodeId) -> Result<VoterStatus, Error> {
    Ok(timeout(REQUEST_TIMEOUT, ROTATION.call(endpoint, voter, &())).await??)
}

async fn view_and_key(handles: &Handles) -> Result<(View, SealKey), Error> {
    let view = handles.store.view().await?;
    // Just after a rotation, the key in use is still held as the successor.
    let key = handles.cluster_key.get().and_then(|held| Secrets::key_of(&view, &held));
    Ok((view, key.ok_or(Unavailable::ClusterKey)?))
}

/// Returns a precondition that lets only one of two concurrent rotations succeed.
fn unchanged(view: &View) -> Guard {
    unchanged_at(view, &keys::secret(NAMES[0]))
}

/// Returns a guard that fails unless the key exists and is as it is in `view`.
pub fn unchanged_at(view: &View, key: &str) -> Guard {
    match view.get(key) {
        Some(record) => Guard::Unchanged(key.into(), record.modified),
        None => Guard::Present(key.into()),
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn key_of_a_superseded_rotation_does_not_count() {
        for (status, expected) in [
            (r#"{"hasSuccessor":true,"successorHash":"new"}"#, true),
            (r#"{"hasSuccessor":true,"successorHash":"old"}"#, false),
            (r#"{"hasSuccessor":true}"#, false),
            (r#"{"hasSuccessor":false}"#, false),
        ] {
            assert_eq!(serde_json::from_str::<VoterStatus>(status).unwrap().holds("new"), expected, "{status}");
        }
    }

    #[test]
    fn pods_using_api_must_restart() {
        let pod = |created: &str, began: &str| {
            json!({
                "metadata": { "namespace": "ns", "name": "p", "creationTimestamp": created },
                "spec": {},
                "status": { "containerStatuses": [{ "state": { "running": { "startedAt": began } } }] },
            })
        };
        let started = 3600;
        let users = BTreeSet::from(["system:serviceaccount:ns:default"]);
        let rows = [
            ("created before the rotation", "1970-01-01T00:10:00Z", "1970-01-01T00:10:01Z", true),
            ("container restarted after the rotation began", "1970-01-01T00:10:00Z", "1970-01-01T01:30:00Z", false),
            ("created after the rotation began", "1970-01-01T01:00:05Z", "1970-01-01T01:00:06Z", false),
        ];
        for (what, created, began, expected) in rows {
            assert_eq!(reads_old_authority(&pod(created, began).into(), &users, started), expected, "{what}");
            assert!(
                !reads_old_authority(&pod(created, began).into(), &BTreeSet::new(), started),
                "{what}, without the API"
            );
        }
    }

    #[test]
    fn sidecar_from_before_the_rotation_blocks() {
        let pod = json!({
            "metadata": { "namespace": "ns", "creationTimestamp": "1970-01-01T00:10:00Z" },
            "status": { "initContainerStatuses": [{ "state": { "running": { "startedAt": "1970-01-01T00:10:01Z" } } }] },
        });
        assert!(reads_old_authority(&pod.into(), &BTreeSet::from(["system:serviceaccount:ns:default"]), 3600));
    }

    #[test]
    fn counts_names_beyond_limit() {
        let names = |count: usize| (0..count).map(|number| number.to_string());
        assert_eq!(named("x", names(0)), None);
        assert_eq!(named("x", names(5)).unwrap(), "x: 0, 1, 2, 3, 4");
        assert_eq!(named("x", names(7)).unwrap(), "x: 0, 1, 2, 3, 4 and 2 more");
    }
}
