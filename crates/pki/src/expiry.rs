//! Deletes expired join tokens, and the records of expired credentials and of their revocations. Runs on the leader.

use std::time::Duration;

use apiserver::credentials::issued::{self, AuthorityIds};
use futures::future::BoxFuture;
use membership_core::{keys, token};
use node_base::handles::{ClusterKey, Store};
use node_base::secrets::Secrets;
use store::{Guard, Op, View};
use supervisor::{Error, Next, Rules, Work};

use crate::issuance::{self, BATCH_MAX};
use crate::revocation;

const PERIOD: Duration = Duration::from_secs(600);

/// Returns the supervision settings for [`Expiry`].
pub fn rules() -> Rules<()> {
    Rules { name: "credential-expiry", deadline: Duration::from_secs(60), resync: Some((PERIOD, vec![()])) }
}

/// The actor that deletes them.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Expiry {
    pub store: Store,
    pub cluster_key: ClusterKey,
}

impl Expiry {
    async fn delete(&self) -> Result<Next, Error> {
        let Some(term) = self.store.leading() else { return Ok(Next::Done) };
        let Some(key) = self.cluster_key.get() else { return Ok(Next::Done) };
        if clock::timeline().is_in_doubt() {
            return Ok(Next::Done);
        }

        let view = self.store.view().await?;
        let mut ops = deletions(&view, &Secrets::open(&view, &key)?.authority_ids(), issuance::cutoff());
        ops.extend(revocation::delete_expired(&view));
        ops.truncate(BATCH_MAX);
        if ops.is_empty() {
            return Ok(Next::Done);
        }

        // A user may have been revoked again since the view was taken.
        let mut guards = vec![Guard::Term(term)];
        guards.extend(ops.iter().filter_map(|op| match op {
            Op::Delete(key) => Some(Guard::Unchanged(key.clone(), view.get(key)?.modified)),
            _ => None,
        }));
        self.store.write(guards, ops).await?;
        Ok(Next::After(Duration::ZERO))
    }
}

impl Work for Expiry {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.delete())
    }
}

/// Returns the deletions of the join tokens and records that expired before `cutoff`.
fn deletions(view: &View, trusted: &AuthorityIds, cutoff: i64) -> Vec<Op> {
    let tokens = token::tokens(view).into_iter().filter(|token| token.expires < cutoff);
    let mut ops: Vec<Op> = tokens.map(|token| Op::Delete(keys::token(&token.id))).collect();

    let recorded = issued::all(view);
    ops.extend(issued::obsolete(&recorded, trusted, cutoff).iter().map(|old| Op::Delete(issued::key(&old.id))));
    ops
}

#[cfg(test)]
mod tests {
    use membership_core::member;
    use membership_core::token::{NEVER_EXPIRES, TokenRecord};
    use store::{Command, Freshness, MemoryStorage, RequestId, Storage};

    use super::*;

    #[tokio::test]
    async fn only_tokens_that_expired_before_the_cutoff_are_deleted() {
        let put = |id: &str, expires| {
            let record = TokenRecord {
                id: id.into(),
                secret_hash: String::new(),
                created: 0,
                expires,
                once: false,
                worker: false,
                used_by: None,
            };
            member::put(keys::token(id), &record)
        };
        let storage = MemoryStorage::default();
        let ops = vec![put("old", 99), put("recent", 100), put("bootstrap", NEVER_EXPIRES)];
        storage.apply(&Command { request: RequestId(1), guards: Vec::new(), ops });

        let view = storage.read(Freshness::Any).await.unwrap();
        assert_eq!(deletions(&view, &AuthorityIds::new(), 100), [Op::Delete(keys::token("old"))]);
    }
}
