//! Sends this node's requests about leases to the voters and to witnesses.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, select_ok};
use net_cluster::{Endpoint, NodeId};
use node_base::handles::{Members, Store};
use supervisor::Error;
use tokio::time::{sleep, timeout};

use super::messages::{LeaseRefs, Purpose, Rulings, VOLUME_LEASE, VoterRequest, WITNESS_LEASE, WitnessGrants};
use super::server;
use crate::inventory::member_id;

/// The timeout for all voters together, and for a witness. The shortest lease has time for several rounds of both.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The delay after which the next voter is called too. A dead voter costs only this, and a slow one can still respond.
const STAGGER: Duration = Duration::from_millis(500);

/// Sends this node's requests about leases to other members.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct LeaseClient {
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
}

impl LeaseClient {
    /// Returns the first response of a voter that has a quorum.
    pub(super) async fn call_voters(&self, purpose: Purpose, leases: &LeaseRefs) -> Result<Rulings, Error> {
        let mut voters = self.members.nearest_voters(&self.endpoint);
        if self.members.peers.load().voters().any(|voter| voter.id == self.members.local_id) {
            voters.insert(0, self.members.local_id);
        }
        if voters.is_empty() {
            return Err("no voter is known".into());
        }

        let request = VoterRequest { purpose, leases: leases.clone() };
        let mut calls = Vec::new();
        for (position, voter) in (0..).zip(voters) {
            calls.push(self.call_voter(voter, STAGGER * position, &request).boxed());
        }

        let (rulings, _) =
            timeout(TIMEOUT, select_ok(calls)).await.map_err(|_| "no voter with a quorum responded")??;
        Ok(rulings)
    }

    async fn call_voter(&self, voter: NodeId, delay: Duration, request: &VoterRequest) -> Result<Rulings, Error> {
        sleep(delay).await;
        if voter == self.members.local_id {
            return server::decide(&self.store, voter, request).await;
        }

        Ok(VOLUME_LEASE.call(&self.endpoint, voter, request).await??)
    }

    /// Calls each lease's witness. One that does not respond grants nothing.
    pub(super) async fn call_witnesses(&self, leases: &LeaseRefs) -> WitnessGrants {
        let mut by_witness: BTreeMap<&str, LeaseRefs> = BTreeMap::new();
        for (handle, held) in leases {
            if let Some(witness) = &held.terms.witness {
                by_witness.entry(witness).or_default().insert(handle.clone(), held.clone());
            }
        }

        let mut calls = Vec::new();
        for (witness, leases) in &by_witness {
            calls.push(timeout(TIMEOUT, self.call_witness(witness, leases)));
        }

        join_all(calls).await.into_iter().filter_map(|response| response.ok()?.ok()).flatten().collect()
    }

    async fn call_witness(&self, witness: &str, leases: &LeaseRefs) -> Result<WitnessGrants, Error> {
        let id = member_id(&self.members, witness)?;
        let mut grants = WITNESS_LEASE.call(&self.endpoint, id, leases).await?;

        // A member cannot renew a lease that has another witness.
        grants.retain(|handle| leases.contains_key(handle));
        Ok(grants)
    }
}
