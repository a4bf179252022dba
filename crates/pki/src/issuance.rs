//! Records credentials as they are issued, and deletes obsolete records.

mod sessions;

use std::collections::BTreeSet;
use std::time::Duration;

use apiserver::credentials::issued::{self, AuthorityIds, Credential};
use membership_core::member;
use store::{Op, View};

/// Maximum number of records, at about 600 bytes each. They are exempt from the storage quota.
const RECORDS_MAX: usize = 50_000;

/// Maximum number of records that one transaction deletes or revokes.
pub(crate) const BATCH_MAX: usize = 1000;

/// How long a record outlives its credential. A clock that is ahead must not delete one that is still needed.
const RETENTION: Duration = Duration::from_secs(86_400);

/// No further credential can be recorded.
#[derive(Debug, thiserror::Error)]
#[error("the cluster has {RECORDS_MAX} unexpired credentials: wait until some expire, or rotate the CAs")]
pub struct TooManyCredentials;

/// Returns the Unix time before which a credential must have expired for its record to be deleted.
pub(crate) fn cutoff() -> i64 {
    let timeline = clock::timeline();
    timeline.ago(timeline.safe_age(RETENTION)).as_second()
}

/// Returns the operations that record a credential and delete a batch of obsolete records. A new dashboard session may
/// also displace others. `trusted` must not be older than `view`.
///
/// # Errors
/// Fails if there are too many records.
pub fn record(view: &View, trusted: &AuthorityIds, credential: &Credential) -> Result<Vec<Op>, TooManyCredentials> {
    let recorded = issued::all(view);
    let obsolete = issued::obsolete(&recorded, trusted, cutoff());
    if recorded.len() - obsolete.len() >= RECORDS_MAX {
        return Err(TooManyCredentials);
    }

    let deleted = obsolete.iter().filter(|old| old.id != credential.id).take(BATCH_MAX);
    let displaced = sessions::displaced(&recorded, credential, clock::unix_seconds());
    let deleted: BTreeSet<&String> = deleted.copied().chain(displaced).map(|old| &old.id).collect();

    let mut ops: Vec<_> = deleted.into_iter().map(|id| Op::Delete(issued::key(id))).collect();
    ops.push(member::put(issued::key(&credential.id), credential));
    Ok(ops)
}
