//! The key that seals the cluster's secrets, on the disks of voters. Main function: [`keep`].
//!
//! While it is replaced, its successor lies in the store, sealed under it: each voter writes that down beside the present key, so
//! that it is on many disks before anything is sealed under it alone. A voter that was down all the while has neither: it asks
//! another one, which knows it by its own key and by its role.

use std::io::ErrorKind;

use membership::keys;
use net_cluster::seal::SealKey;
use net_cluster::{Dial, Protocol, calls};
use store::View;
use tokio::time::timeout;
use tracing::{debug, info};

use crate::context::Context;
use crate::home::{CLUSTER_KEY, Home, HomeError, KeyBytes};
use crate::pki::secrets::{NEXT, Secrets};
use supervisor::Error;

/// Name of the successor's file.
const SUCCESSOR: &str = "cluster.key.next";

/// Name of the secret that is the successor.
pub(crate) const SECRET: &str = "cluster-key";

/// How long another voter may take to answer.
const ANSWER_LIMIT: std::time::Duration = std::time::Duration::from_secs(5);

/// What the disk holds.
///
/// # Errors
/// [`HomeError`].
pub(crate) fn load(home: &Home) -> Result<Option<SealKey>, HomeError> {
    let successor = home.key(SUCCESSOR)?;
    Ok(home.key(CLUSTER_KEY)?.map(|key| SealKey::from_bytes(key).succeeded_by(successor)))
}

/// Writes the key first: whenever this is cut short, one of the two opens the secrets.
pub(crate) fn save(home: &Home, key: &SealKey) -> Result<(), HomeError> {
    if home.key(CLUSTER_KEY)? != Some(key.to_bytes()) {
        home.save_key(CLUSTER_KEY, &key.to_bytes())?;
    }
    let Some(successor) = key.successor() else {
        let path = home.path(SUCCESSOR);
        return match std::fs::remove_file(&path) {
            Err(source) if source.kind() != ErrorKind::NotFound => Err(HomeError::Io { path, source }),
            _ => Ok(()),
        };
    };
    home.save_key(SUCCESSOR, &successor.to_bytes())
}

/// Brings this voter's key to what the store says, and returns it.
///
/// # Errors
/// Where no key at hand opens the secrets, and no other voter has one that does.
pub(crate) async fn keep(context: &Context, view: &View, held: SealKey) -> Result<SealKey, Error> {
    let key = match Secrets::key_of(view, &held) {
        Some(key) => key,
        None => fetch(context, view).await?,
    };
    let kept = key.succeeded_by(successor(view, &key)?);
    if kept != held {
        save(&context.home, &kept)?;
        context.cluster_key.send_replace(Some(kept.clone()));
        info!(
            replaced = kept.to_bytes() != held.to_bytes(),
            successor = kept.successor().is_some(),
            "cluster key kept"
        );
    }
    Ok(kept)
}

fn successor(view: &View, key: &SealKey) -> Result<Option<KeyBytes>, Error> {
    let at = keys::secret(&format!("{NEXT}{SECRET}"));
    let Some(record) = view.get(&at) else { return Ok(None) };
    let bytes = key.open(&at, &record.body.head)?;
    Ok(Some(bytes.try_into().map_err(|_| "the cluster key's successor is no key")?))
}

/// Takes the key from another voter, if it opens what this node's state holds.
async fn fetch(context: &Context, view: &View) -> Result<SealKey, Error> {
    let peers = context.peers.load();
    for voter in peers.voters().filter(|peer| peer.id != context.id()) {
        let asked = async {
            let mut channel = context.endpoint.open(voter.id, Protocol::Rpc, calls::GIVE_KEY).await?;
            channel.finish().await?;
            let key = channel.receive().await?.ok_or("it gives none")?;
            Ok::<_, Error>(SealKey::from_bytes(key.as_ref().try_into()?))
        };
        match timeout(ANSWER_LIMIT, asked).await {
            Ok(Ok(key)) if Secrets::key_of(view, &key).is_some() => return Ok(key),
            answer => {
                debug!(voter = voter.name, error = ?answer.map(|answer| answer.err()), "no cluster key from there")
            }
        }
    }
    Err("this voter's cluster key opens the cluster's secrets no more, and no other voter has given it the present one"
        .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_holds_the_key_and_its_successor() {
        let dir = tempfile::tempdir().unwrap();
        let home = Home::open(dir.path()).unwrap();
        assert_eq!(load(&home).unwrap(), None);
        let (old, new) = (SealKey::from_bytes([1; 32]), SealKey::from_bytes([2; 32]));
        for key in [old.clone(), old.succeeded_by(Some([2; 32])), new] {
            save(&home, &key).unwrap();
            assert_eq!(load(&home).unwrap(), Some(key));
        }
        assert!(!home.path(SUCCESSOR).exists());
    }
}
