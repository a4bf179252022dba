//! Tracks which users still connect with old credentials during a rotation.
//!
//! Each API server observes its own clients, in memory. The voters copy their observations to the store, so that a
//! restart or the replacement of a voter does not make a user look as if it had never connected.

use std::collections::BTreeMap;
use std::time::Duration;

use membership_core::{keys, member};
use node_base::handles::{LocalApi, Store};
use serde::{Deserialize, Serialize};
use store::{Guard, View};
use supervisor::Error;
use tokio::time::timeout;
use tracing::info;

use super::unchanged_at;
use crate::cluster_key::SECRET;
use node_base::secrets::NEXT;

/// Maximum number of users in the stored record, which is rewritten whole. Further ones are tracked only in memory.
const STORED_USERS_MAX: usize = 4096;

/// Timeout for writing the record. The caller has more urgent work, and tries again.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);

/// When a user last authenticated with old and with new credentials, in Unix seconds. Encoded as `[old, new]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct LastUse(i64, i64);

impl LastUse {
    fn was_old(self) -> bool {
        let Self(old, new) = self;
        old > new
    }

    fn latest(self, other: Self) -> Self {
        Self(self.0.max(other.0), self.1.max(other.1))
    }
}

/// The users that have connected during a rotation. **Stable stored and wire format.**
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Usage(BTreeMap<String, LastUse>);

impl Usage {
    /// Returns what this node's API server has observed since it started.
    pub(super) fn local(api: &LocalApi) -> Self {
        let usages = api.borrow().as_ref().map(|serving| serving.server.credential_usage()).unwrap_or_default();
        Self(usages.into_iter().map(|(user, usage)| (user, LastUse(usage.old, usage.new))).collect())
    }

    /// Returns the record of the current rotation.
    pub(super) fn stored(view: &View) -> Self {
        let Some(next_key) = view.get(&next_key()) else { return Self::default() };

        // Release 0.4.0 finishes a rotation without deleting the record.
        let record = view.get(keys::CREDENTIAL_USAGE).filter(|record| record.modified > next_key.modified);
        record.and_then(|record| member::decode(record)).unwrap_or_default()
    }

    pub(super) fn merge(&mut self, other: &Self) {
        for (user, last_use) in &other.0 {
            let known = self.0.entry(user.clone()).or_default();
            *known = known.latest(*last_use);
        }
    }

    pub(super) fn users(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns the users that last connected with old credentials.
    pub(super) fn outdated_users(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, last_use)| last_use.was_old()).map(|(user, _)| user.as_str())
    }

    /// Returns this record with `observed` added, or `None` if only times would change.
    fn updated(&self, observed: &Self) -> Option<Self> {
        let mut updated = self.clone();
        updated.merge(observed);

        let mut capacity = STORED_USERS_MAX.saturating_sub(self.0.len());
        updated.0.retain(|user, _| {
            if self.0.contains_key(user) {
                return true;
            }
            let fits = capacity > 0;
            capacity = capacity.saturating_sub(1);
            fits
        });

        let is_same = updated.users().eq(self.users()) && updated.outdated_users().eq(self.outdated_users());
        (!is_same).then_some(updated)
    }
}

/// Returns the key of a record that is written exactly once in each rotation.
fn next_key() -> store::Key {
    keys::secret(&format!("{NEXT}{SECRET}"))
}

/// Adds this voter's observations to the stored record. Does nothing outside a rotation.
///
/// # Errors
/// Fails without a quorum, or if another voter has just written the record. The next call then repeats the work.
pub async fn save(store: &Store, api: &LocalApi) -> Result<(), Error> {
    let view = store.view().await?;
    if view.get(&next_key()).is_none() {
        return Ok(());
    }
    let Some(updated) = Usage::stored(&view).updated(&Usage::local(api)) else { return Ok(()) };

    let is_unchanged = match view.get(keys::CREDENTIAL_USAGE) {
        Some(record) => Guard::Unchanged(keys::CREDENTIAL_USAGE.into(), record.modified),
        None => Guard::Absent(keys::CREDENTIAL_USAGE.into()),
    };
    let guards = vec![is_unchanged, unchanged_at(&view, &next_key())];
    let ops = vec![member::put(keys::CREDENTIAL_USAGE.into(), &updated)];
    timeout(WRITE_TIMEOUT, store.write(guards, ops)).await??;

    info!(outdated = updated.outdated_users().count(), "recorded the users that have connected during the CA rotation");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(json: &str) -> Usage {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn user_blocks_until_new_credentials_reach_any_voter() {
        let mut merged = usage(r#"{"ann":[10,0],"bob":[10,0]}"#);
        merged.merge(&usage(r#"{"ann":[0,11]}"#));

        assert_eq!(serde_json::to_string(&merged).unwrap(), r#"{"ann":[10,11],"bob":[10,0]}"#);
        assert_eq!(merged.outdated_users().collect::<Vec<_>>(), ["bob"]);
    }

    #[test]
    fn record_is_written_only_for_a_new_user_or_a_change_of_credentials() {
        let stored = usage(r#"{"ann":[10,0]}"#);
        for (observed, expected) in [
            ("{}", None),
            (r#"{"ann":[20,0]}"#, None),
            (r#"{"ann":[0,20]}"#, Some(r#"{"ann":[10,20]}"#)),
            (r#"{"bob":[0,20]}"#, Some(r#"{"ann":[10,0],"bob":[0,20]}"#)),
        ] {
            assert_eq!(stored.updated(&usage(observed)), expected.map(usage), "{observed}");
        }
    }

    #[test]
    fn full_record_keeps_its_users() {
        let full = Usage((0..STORED_USERS_MAX).map(|number| (format!("u{number}"), LastUse(1, 0))).collect());

        assert_eq!(Usage::default().updated(&full).as_ref(), Some(&full));
        assert_eq!(full.updated(&usage(r#"{"ann":[10,0]}"#)), None);
    }
}
