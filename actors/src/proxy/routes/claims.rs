//! The stored form of host claims, and the leader's work to keep it current.

use std::collections::BTreeMap;
use std::time::Duration;

use ingress_core::claims::{Claim, Grant};
use ingress_core::registry::Registry;
use membership_core::member::{decode, put};
use node_base::handles::{HOST_CLAIMS, Store, WriteRejected};
use store::{Guard, Key, Op, Record};
use tokio::time::{Instant, timeout};
use tracing::warn;

/// Written once, after the claims that existed before the upgrade. From then on ownership is enforced, and workers that join need
/// permission to serve.
pub(super) const ENFORCED: &str = "mesh/ingress";

/// How long a claim outlives its last object, so that deleting and re-creating an Ingress does not give its host away.
const RELEASE_DELAY: Duration = Duration::from_secs(30);

/// Records in one transaction, of about 1 KiB each at most.
const BATCH: usize = 256;

/// How long a write may hold up the publishing of routes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) fn read(record: &Record) -> Option<(Claim, Grant)> {
    decode(record)
}

fn key(Claim { host, claimant }: &Claim) -> Key {
    let gateway = claimant.gateway.as_ref().map(|name| format!("{},{}", name.namespace, name.name)).unwrap_or_default();
    format!("{HOST_CLAIMS}{host},{},{},{gateway}", claimant.namespace, u8::from(claimant.listener)).into()
}

/// Stores granted claims and releases unused ones, while this node leads.
#[derive(Debug, Default)]
pub(super) struct ClaimWriter {
    unused_since: BTreeMap<Claim, Instant>,
}

impl ClaimWriter {
    /// Writes one batch. Returns whether anything was left to do, in which case the caller tries again later.
    pub(super) async fn write(&mut self, store: &Store, registry: &Registry) -> bool {
        let (mut guards, ops) = self.plan(registry, Instant::now());
        if !ops.is_empty()
            && let Some(term) = store.leading()
        {
            guards.push(Guard::Term(term));
            let written =
                timeout(WRITE_TIMEOUT, store.write(guards, ops)).await.unwrap_or_else(|late| Err(late.into()));

            // A failed precondition means that an earlier write has not been read back yet, or that another node is the
            // leader.
            if let Err(error) = written
                && !error.is::<WriteRejected>()
            {
                warn!(%error, "failed to store host claims");
            }
        }

        !registry.is_enforced() || !registry.unstored().is_empty() || !registry.unused().is_empty()
    }

    /// Returns one transaction that stores new claims and deletes those that have been unused for [`RELEASE_DELAY`].
    fn plan(&mut self, registry: &Registry, now: Instant) -> (Vec<Guard>, Vec<Op>) {
        self.unused_since.retain(|claim, _| registry.unused().contains(claim));
        for claim in registry.unused() {
            self.unused_since.entry(claim.clone()).or_insert(now);
        }

        let expired = self.unused_since.iter().filter(|(_, since)| now >= **since + RELEASE_DELAY);
        let puts = registry.unstored().iter().map(|granted| put(key(&granted.0), granted));
        let deletions = expired.map(|(claim, _)| Op::Delete(key(claim)));
        let mut ops: Vec<Op> = puts.chain(deletions).take(BATCH).collect();
        if registry.is_enforced() {
            return (Vec::new(), ops);
        }

        // Enforcement starts with the batch that stores the last of the existing claims.
        if registry.unstored().len() <= BATCH {
            ops.push(put(ENFORCED.into(), &api_json::json!({})));
        }
        (vec![Guard::Absent(ENFORCED.into())], ops)
    }
}

#[cfg(test)]
mod tests {
    use ingress_core::claims::{Claimant, Sharing};
    use ingress_core::{Name, Source};

    use super::*;

    fn claim(number: usize) -> Claim {
        Claim { host: format!("{number}.test"), claimant: Claimant { namespace: "a".into(), ..Claimant::default() } }
    }

    #[test]
    fn enforces_ownership_only_after_existing_claims_are_stored() {
        let mut registry = Registry::default();
        let mut writer = ClaimWriter::default();
        let claims = (0..=BATCH).map(|number| (claim(number), Grant::default())).collect();
        let object = ingress_core::gateway::Key { plural: "ingresses", name: Name::new("a", "web") };
        registry.set(object, Some(Source { claims, ..Source::default() }), 1);
        for (count, is_last) in [(BATCH, false), (2, true)] {
            registry.resolve();
            let (_, ops) = writer.plan(&registry, Instant::now());
            let enforces = ops.iter().any(|op| matches!(op, Op::Put { key, .. } if &**key == ENFORCED));
            assert_eq!((ops.len(), enforces), (count, is_last));
            for (claim, grant) in registry.unstored().to_vec().into_iter().take(BATCH) {
                assert!(grant.legacy);
                registry.set_stored(claim, Some(grant));
            }
        }
    }

    #[test]
    fn releases_unused_claim_after_delay() {
        let mut registry = Registry::default();
        let mut writer = ClaimWriter::default();
        let start = Instant::now();
        registry.set_policy(Sharing::default(), true);
        registry.set_stored(claim(1), Some(Grant::default()));
        registry.resolve();
        assert_eq!(writer.plan(&registry, start).1, []);
        let released = Op::Delete("mesh-ingress/hosts/1.test,a,0,".into());
        assert_eq!(writer.plan(&registry, start + RELEASE_DELAY).1, [released]);
    }
}
