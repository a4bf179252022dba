//! Tells gossip which CA speaks for the cluster, and on a voter signs the committed decisions with it.

use std::time::Duration;

use membership_core::decisions::Decisions;
use membership_core::{KeyFingerprint, Role};
use net_cluster::key;
use node_base::secrets::Secrets;
use supervisor::Error;
use tokio::time::sleep;
use tracing::warn;

use super::Handles;

/// How long the other voters leave a change to the leader. Each would sign at its own revision, and cause another wave.
const FOLLOWER_DELAY: Duration = Duration::from_millis(300);

/// Pause after a failure, such as a cluster key that is being replaced.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Runs until it is dropped.
pub(super) async fn keep_signed(handles: &Handles) {
    let mut feeds = handles.members.feed.subscribe();
    let mut keys = handles.cluster_key.subscribe();
    let first_authority = issuer_of_own_certificate(handles);

    loop {
        let feed = feeds.borrow_and_update().clone();
        let rotated = feed.as_ref().and_then(|feed| feed.authorities).map(|authorities| authorities.node);
        if let Some(authority) = rotated.or(first_authority) {
            handles.gossip.trust(authority);
        }

        let role = feed.and_then(|feed| feed.member(handles.members.local_id).map(|member| member.role));
        let outcome = if role == Some(Role::Voter) { sign_changes(handles).await } else { Ok(()) };
        if let Err(error) = &outcome {
            warn!(%error, "failed to sign the membership for gossip; retrying");
        }

        // The handles keep both channels open.
        tokio::select! {
            _ = feeds.changed() => {}
            _ = keys.changed() => {}
            () = sleep(RETRY_DELAY), if outcome.is_err() => {}
        }
    }
}

/// Returns the node CA of a cluster that has never replaced it. The join token pinned it.
fn issuer_of_own_certificate(handles: &Handles) -> Option<KeyFingerprint> {
    match handles.node.data_dir.membership() {
        Ok(membership) => key::of_certificate(&membership?.authority),
        Err(error) => {
            warn!(%error, "cannot read the cluster's CA; taking the membership from the voters instead of gossip");
            None
        }
    }
}

/// Signs the committed membership with the node CA and announces it, unless gossip already has one that is as new. Also
/// does nothing while this voter lacks the cluster's record or its current key.
async fn sign_changes(handles: &Handles) -> Result<(), Error> {
    if handles.store.leading().is_none() {
        sleep(FOLLOWER_DELAY).await;
    }

    // The state holds only committed changes, so a voter that lags signs nothing false.
    let view = handles.store.view().await?;
    let Some(feed) = handles.members.feed_of(&view) else { return Ok(()) };
    let Some(decisions) = Decisions::of(&view, feed.settings_hash()) else { return Ok(()) };

    let known = handles.gossip.decided().borrow().clone();
    if known.latest().is_some_and(|latest| !decisions.supersedes(latest)) {
        return Ok(());
    }

    // A voter that lacks the current key requests it. `keep_signed` calls this again when the key changes.
    let Some(key) = handles.cluster_key.get().and_then(|key| Secrets::key_of(&view, &key)) else { return Ok(()) };
    Ok(handles.gossip.announce(&Secrets::open(&view, &key)?.node, decisions)?)
}
