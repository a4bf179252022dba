//! Sends this node's requests about leases to the voters and to witnesses.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{join_all, select_ok};
use net_cluster::rpc::{Bincode, Call};
use net_cluster::{Endpoint, NodeId};
use node_base::handles::{Members, Store};
use supervisor::Error;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::messages::{
    LeaseRefs, Purpose, RECORD_PLEDGES, Rulings, VOLUME_LEASE, VoterRequest, WITNESS_LEASE, WITNESS_PLEDGE,
    WITNESS_STOPPING, WitnessGrants,
};
use super::server;
use crate::inventory::member_id;

/// The timeout for all voters together, and for a witness. The shortest lease has time for several rounds of both.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The delay after which the next voter is called too. A dead voter costs only this, and a slow one can still respond.
const STAGGER: Duration = Duration::from_millis(500);

type WitnessCall = Call<Bincode<LeaseRefs>, Bincode<WitnessGrants>>;

/// Sends this node's requests about leases to other members.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct LeaseClient {
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
}

impl LeaseClient {
    /// Returns the rulings of the first voter that has a quorum.
    pub(super) async fn call_voters(&self, purpose: Purpose, leases: &LeaseRefs) -> Result<Rulings, Error> {
        let request = &VoterRequest { purpose, leases: leases.clone() };

        self.first_response(|voter| async move {
            if voter == self.members.local_id {
                return server::decide(&self.store, voter, request).await;
            }
            Ok(VOLUME_LEASE.call(&self.endpoint, voter, request).await??)
        })
        .await
    }

    /// Returns once a voter has recorded this node's pledges.
    pub(super) async fn record_pledges(&self, pledges: &LeaseRefs) -> Result<(), Error> {
        self.first_response(|voter| async move {
            if voter == self.members.local_id {
                return server::record_pledges(&self.store, voter, pledges).await;
            }
            Ok(RECORD_PLEDGES.call(&self.endpoint, voter, pledges).await??)
        })
        .await
    }

    /// Calls the voters, nearest first, until one succeeds.
    async fn first_response<T, F: Future<Output = Result<T, Error>>>(
        &self,
        call: impl Fn(NodeId) -> F,
    ) -> Result<T, Error> {
        let mut voters = self.members.nearest_voters(&self.endpoint);
        if self.members.peers.load().voters().any(|voter| voter.id == self.members.local_id) {
            voters.insert(0, self.members.local_id);
        }
        if voters.is_empty() {
            return Err("no voter is known".into());
        }

        let mut calls = Vec::new();
        for (position, voter) in (0..).zip(voters) {
            let response = call(voter);
            calls.push(Box::pin(async move {
                sleep(STAGGER * position).await;
                response.await
            }));
        }

        let (response, _) =
            timeout(TIMEOUT, select_ok(calls)).await.map_err(|_| "no voter with a quorum responded")??;
        Ok(response)
    }

    /// Tells these nodes that their witness is stopping, and waits until they have its pledges.
    pub(super) async fn announce_stop(&self, owners: BTreeSet<NodeId>) {
        let announce = |owner: NodeId| async move {
            let response = timeout(TIMEOUT, WITNESS_STOPPING.call(&self.endpoint, owner, &())).await;
            debug!(?owner, ?response, "announced that the witness is stopping");
        };

        let reachable = owners.into_iter().filter(|owner| self.members.liveness.unreachable_for(*owner).is_none());
        join_all(reachable.map(announce)).await;
    }

    /// Returns the leases that their witnesses renew.
    pub(super) async fn request_renewals(&self, leases: &LeaseRefs) -> WitnessGrants {
        self.call_witnesses(WITNESS_LEASE, leases).await
    }

    /// Returns the leases that their witnesses pledge for.
    pub(super) async fn request_pledges(&self, leases: &LeaseRefs) -> WitnessGrants {
        self.call_witnesses(WITNESS_PLEDGE, leases).await
    }

    /// Calls each lease's witness. One that does not respond grants nothing.
    async fn call_witnesses(&self, call: WitnessCall, leases: &LeaseRefs) -> WitnessGrants {
        let mut by_witness: BTreeMap<&str, LeaseRefs> = BTreeMap::new();
        for (handle, held) in leases {
            if let Some(witness) = &held.terms.witness {
                by_witness.entry(witness).or_default().insert(handle.clone(), held.clone());
            }
        }

        let mut calls = Vec::new();
        for (witness, leases) in &by_witness {
            calls.push(timeout(TIMEOUT, self.call_witness(call, witness, leases)));
        }

        join_all(calls).await.into_iter().filter_map(|response| response.ok()?.ok()).flatten().collect()
    }

    async fn call_witness(&self, call: WitnessCall, witness: &str, leases: &LeaseRefs) -> Result<WitnessGrants, Error> {
        let id = member_id(&self.members, witness)?;
        let mut grants = call.call(&self.endpoint, id, leases).await?;

        // A member cannot renew a lease that has another witness.
        grants.retain(|handle| leases.contains_key(handle));
        Ok(grants)
    }
}
