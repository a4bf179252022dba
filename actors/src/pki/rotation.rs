//! Replaces the cluster's authorities while everything runs: those of nodes, of the API and of front proxies, the key of
//! ServiceAccount tokens, and the cluster key that seals them all. Main functions: [`begin`], [`finish`], [`needs`].
//!
//! [`begin`] puts new ones beside the old. Voters trust both, sign tokens by the new key, and tell clients of both authorities;
//! kubelets renew the tokens of their pods, the leader those in Secrets. API servers keep their certificates of the old
//! authority, and join tokens pin the old one of nodes, until [`finish`] drops it. That is refused while something is known to
//! live by the old ones.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use api::kinds::{pod::POD, read::items, read::text};
use api::meta;
use apiserver::credentials::client_certificates::Seen;
use apiserver::object;
use auth::token::Signer;
use futures::future::join_all;
use membership::trust::{Authorities, Rotation, put_secret};
use membership::{NodeId, features, keys, member, token, trust};
use net_cluster::seal::SealKey;
use net_cluster::{Dial, Protocol, calls};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use store::{Guard, Op, View};
use tokio::time::timeout;
use tracing::{info, warn};

use crate::context::{Context, unix_now};
use crate::pki::cluster_key::SECRET;
use crate::pki::secret_tokens;
use crate::pki::secrets::{NAMES, NEXT, Secrets, sealed};
use supervisor::Error;

/// How long everything has to hear of new authorities, in seconds: API servers look every 10 s, kubelets renew tokens and files
/// within a minute.
pub const HEARD_SECONDS: i64 = 180;

/// How long another voter may take to answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);

/// Names told of one reason; the others are counted.
const NAMES_TOLD: usize = 5;

/// Why authorities are not replaced.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    /// Not all members would understand.
    #[error("not all members know how authorities are replaced: run this release on each of them first")]
    Level,
    /// There are new ones already.
    #[error("authorities are being replaced already: `mesh rotate status` tells how far that is")]
    UnderWay,
    /// There are no new ones.
    #[error("no authorities are being replaced: begin with `mesh rotate begin`")]
    Idle,
    /// Something lives by the old ones.
    #[error("the old authorities are still needed:\n{}\nhelp these first, or end them with --force", list(.0))]
    Needed(Vec<String>),
    /// The cluster could not be read or written.
    #[error(transparent)]
    Cluster(#[from] Error),
}

fn list(needs: &[String]) -> String {
    needs.iter().map(|need| format!("- {need}")).collect::<Vec<_>>().join("\n")
}

/// Puts new authorities beside the old.
///
/// # Errors
/// [`RotationError`].
pub async fn begin(context: &Context) -> Result<(), RotationError> {
    let (view, key) = held(context).await?;
    if features::level(&view) < features::TRUST {
        return Err(RotationError::Level);
    }
    if trust::rotation(&view).is_some() {
        return Err(RotationError::UnderWay);
    }
    let cluster = member::cluster(&view).ok_or_else(|| Error::from("the cluster is not founded here"))?;
    let next = Secrets::create(&cluster.id, clock::system()).map_err(Error::from)?;
    let successor = SealKey::random(&mut rand::rng()).to_bytes();
    let mut ops = vec![member::put(keys::ROTATION.into(), &Rotation { begun: unix_now() })];
    ops.extend(next.seal_as_next(&key).into_iter().map(|(name, sealed)| put_secret(&name, sealed)));
    let name = format!("{NEXT}{SECRET}");
    ops.push(put_secret(&name, sealed(&key, &name, &successor)));
    context.write(vec![Guard::Absent(keys::ROTATION.into()), unchanged(&view)], ops).await?;
    info!("new authorities are trusted beside the old");
    Ok(())
}

/// Drops the old authorities. `force`: also where something lives by them.
///
/// # Errors
/// [`RotationError`].
pub async fn finish(context: &Context, force: bool) -> Result<(), RotationError> {
    let needs = needs(context).await?.ok_or(RotationError::Idle)?;
    if !force && !needs.is_empty() {
        return Err(RotationError::Needed(needs));
    }
    let (view, key) = held(context).await?;
    let next = Secrets::open(&view, &key).map_err(Error::from)?.next.ok_or(RotationError::Idle)?;
    let successor =
        key.successor().ok_or_else(|| Error::from("this voter has not heard of the next cluster key yet"))?;
    let others = ask_voters(context).await;
    // Sealed under a key that few disks hold, the secrets could be lost with them.
    let holders = 1 + others.values().flatten().filter(|known| known.has_successor).count();
    if holders * 2 <= others.len() + 1 {
        return Err(Error::from("most voters have not heard of the next cluster key yet: start them first").into());
    }
    let now = Authorities { node: next.secrets.node.fingerprint(), since: next.begun };
    let mut ops = vec![Op::Delete(keys::ROTATION.into()), member::put(keys::AUTHORITIES.into(), &now)];
    ops.extend(next.secrets.seal(&successor).into_iter().map(|(name, sealed)| put_secret(name, sealed)));
    ops.extend(without_next());
    // They pin the old authority: no joiner could use them.
    ops.extend(token::tokens(&view).into_iter().map(|token| Op::Delete(keys::token(&token.id))));
    context.write(vec![unchanged_at(&view, keys::ROTATION), unchanged(&view)], ops).await?;
    info!(force, "the old authorities are dropped");
    Ok(())
}

/// Takes away what lies beside the secrets in force.
pub(crate) fn without_next() -> impl Iterator<Item = Op> {
    NAMES.into_iter().chain([SECRET]).map(|name| Op::Delete(keys::secret(&format!("{NEXT}{name}"))))
}

/// Why the old authorities cannot be dropped yet, for people; `None` where they have no successors.
///
/// # Errors
/// Where this node's state cannot be read.
pub async fn needs(context: &Context) -> Result<Option<Vec<String>>, Error> {
    let view = context.view().await?;
    let Some(rotation) = trust::rotation(&view) else { return Ok(None) };
    let mut told = ask_voters(context).await;
    told.insert(context.id(), Some(Known::here(context)));
    let now = unix_now();
    let mut needs = Vec::new();
    let left = rotation.begun + HEARD_SECONDS - now;
    if left > 0 {
        needs.push(format!("nodes and pods are still hearing of the new ones: {left} s more"));
    }
    let tokens = token::tokens(&view).into_iter().filter(|token| token.usable(now)).map(|token| token.id);
    needs.extend(named("join tokens pin the old authority of nodes (`mesh token revoke`)", tokens));
    let seen = merged(told.values().flatten());
    let behind = seen.iter().filter(|(_, seen)| seen.old > seen.new).map(|(user, _)| user.clone());
    needs.extend(named("users came with old credentials last (`mesh kubeconfig` makes new ones)", behind));
    needs.extend(named(
        "Secrets hold tokens of the old key (signed anew within a minute; make immutable ones anew)",
        old_tokens(context, &view)?.into_iter(),
    ));
    let users = seen.keys().map(String::as_str).collect();
    let pods = object::prefix(&POD, "");
    let pods = view.range(&pods, None).map(|record| object::decode(record));
    let pods = pods.filter(|pod| reads_old_authority(pod, &users, rotation.begun));
    let pods = pods.map(|pod| format!("{}/{}", meta::namespace(&pod), meta::name(&pod)));
    needs.extend(named(
        "pods use the API and began before the new authority was told (`kubectl rollout restart`)",
        pods,
    ));
    Ok(Some(needs))
}

/// Secrets whose tokens end with the old key.
fn old_tokens(context: &Context, view: &View) -> Result<Vec<String>, Error> {
    let key = context.cluster_key.borrow().clone().ok_or("this node holds no secrets of the cluster")?;
    let Some(next) = Secrets::open(view, &key)?.next else { return Ok(Vec::new()) };
    let signer = Signer::from_pem(&next.secrets.tokens.to_pem(), "")?;
    let secrets = secret_tokens::signed_by_others(view, &signer);
    Ok(secrets.iter().map(|secret| format!("{}/{}", meta::namespace(secret), meta::name(secret))).collect())
}

fn named(what: &str, names: impl Iterator<Item = String>) -> Option<String> {
    let names: Vec<String> = names.collect();
    let more = names.len().saturating_sub(NAMES_TOLD);
    let told = names[..names.len() - more].join(", ");
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!names.is_empty()).then(|| format!("{what}: {told}{more}"))
}

/// Whether a pod of one of these users has a container that began before its file of authorities had the new one. Most clients
/// read it once.
fn reads_old_authority(pod: &Value, users: &BTreeSet<&str>, begun: i64) -> bool {
    let account = Some(text(pod, "/spec/serviceAccountName")).filter(|name| !name.is_empty()).unwrap_or("default");
    let user = auth::user::service_account_name(meta::namespace(pod), account);
    let before = |time: &str, limit: i64| meta::parse_time(time).is_some_and(|at| at.as_second() < limit);
    let began = |status: &Value| text(status, "/state/running/startedAt").to_owned();
    users.contains(user.as_str())
        && before(text(pod, "/metadata/creationTimestamp"), begun + 1)
        && items(pod, "/status/containerStatuses")
            .iter()
            .any(|status| before(&began(status), begun + HEARD_SECONDS / 2))
}

/// What a voter knows of a replacement that is under way. JSON, whose fields may grow.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Known {
    /// Whether its disk holds the next cluster key.
    has_successor: bool,
    /// Users, and when they last came with old and with new credentials (Unix seconds).
    seen: BTreeMap<String, (i64, i64)>,
}

impl Known {
    pub(crate) fn here(context: &Context) -> Self {
        let seen = context.api.borrow().as_ref().map(|serving| serving.server.seen()).unwrap_or_default();
        Self {
            has_successor: context.cluster_key.borrow().as_ref().is_some_and(|key| key.successor().is_some()),
            seen: seen.into_iter().map(|(user, seen)| (user, (seen.old, seen.new))).collect(),
        }
    }
}

/// When each user last came to any of the voters with what.
fn merged<'a>(told: impl Iterator<Item = &'a Known>) -> HashMap<String, Seen> {
    let mut all: HashMap<String, Seen> = HashMap::new();
    for (user, (old, new)) in told.flat_map(|known| &known.seen) {
        let seen = all.entry(user.clone()).or_default();
        *seen = Seen { old: seen.old.max(*old), new: seen.new.max(*new) };
    }
    all
}

/// The other voters' answers; `None` where one gives none.
async fn ask_voters(context: &Context) -> BTreeMap<NodeId, Option<Known>> {
    let peers = context.peers.load();
    let voters = peers.voters().filter(|peer| peer.id != context.id());
    let asked = voters.map(|voter| async {
        let exchange = async {
            let mut channel = context.endpoint.open(voter.id, Protocol::Rpc, calls::ROTATION).await?;
            channel.finish().await?;
            let answer = channel.receive().await?.ok_or("it does not tell")?;
            Ok::<Known, Error>(serde_json::from_slice(&answer)?)
        };
        let answer = timeout(ANSWER_LIMIT, exchange).await.unwrap_or_else(|late| Err(late.into()));
        let answer = answer.inspect_err(
            |error| warn!(voter = voter.name, %error, "it is not known who needs the old authorities there"),
        );
        (voter.id, answer.ok())
    });
    join_all(asked).await.into_iter().collect()
}

async fn held(context: &Context) -> Result<(View, SealKey), Error> {
    let view = context.view().await?;
    let key = context.cluster_key.borrow().clone().ok_or("this node holds no secrets of the cluster")?;
    Ok((view, key))
}

/// Of two that replace authorities at once, one wins.
fn unchanged(view: &View) -> Guard {
    unchanged_at(view, &keys::secret(NAMES[0]))
}

fn unchanged_at(view: &View, key: &str) -> Guard {
    match view.get(key) {
        Some(record) => Guard::Unchanged(key.into(), record.modified),
        None => Guard::Present(key.into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_user_is_behind_until_he_comes_with_something_new_to_any_voter() {
        let known = |seen: &[(&str, (i64, i64))]| Known {
            has_successor: true,
            seen: seen.iter().map(|(user, seen)| ((*user).to_owned(), *seen)).collect(),
        };
        let told = [known(&[("ann", (10, 0)), ("bob", (10, 0))]), known(&[("ann", (0, 11))])];
        let merged = merged(told.iter());
        assert_eq!(merged["ann"], Seen { old: 10, new: 11 });
        assert!(merged["bob"].old > merged["bob"].new);
    }

    #[test]
    fn pods_that_use_the_api_must_begin_anew() {
        let pod = |created: &str, began: &str| {
            json!({
                "metadata": { "namespace": "ns", "name": "p", "creationTimestamp": created },
                "spec": {},
                "status": { "containerStatuses": [{ "state": { "running": { "startedAt": began } } }] },
            })
        };
        let (begun, users) = (3600, BTreeSet::from(["system:serviceaccount:ns:default"]));
        let rows = [
            ("from before", "1970-01-01T00:10:00Z", "1970-01-01T00:10:01Z", true),
            ("its container began anew since", "1970-01-01T00:10:00Z", "1970-01-01T01:30:00Z", false),
            ("made since", "1970-01-01T01:00:05Z", "1970-01-01T01:00:06Z", false),
        ];
        for (what, created, began, expected) in rows {
            assert_eq!(reads_old_authority(&pod(created, began), &users, begun), expected, "{what}");
            assert!(!reads_old_authority(&pod(created, began), &BTreeSet::new(), begun), "{what}, without the API");
        }
    }

    #[test]
    fn many_names_are_counted() {
        let names = |count: usize| (0..count).map(|number| number.to_string());
        assert_eq!(named("x", names(0)), None);
        assert_eq!(named("x", names(5)).unwrap(), "x: 0, 1, 2, 3, 4");
        assert_eq!(named("x", names(7)).unwrap(), "x: 0, 1, 2, 3, 4 and 2 more");
    }
}
