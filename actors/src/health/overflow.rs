//! Fetches the content that did not fit into a member's gossip section. The webhook must know every problem.

use std::time::Duration;

use futures::future::join_all;
use membership::NodeId;
use net_cluster::calls::HEALTH;
use net_cluster::{Channel, Endpoint};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::time::timeout;

use super::list::MemberHealth;
use super::summary::OMITTED;
use super::{HealthList, PROBE_TIMEOUT};
use crate::handles::problems::Problem;
use crate::requests;

/// Maximum size of a request, in bytes.
const REQUEST_BYTES_MAX: usize = 64;

/// Maximum number of a member's own problems that are accepted. It exceeds the pods and volumes that a node can have.
const OWN_PROBLEMS_MAX: usize = 2000;

/// How long after its start a voter may not yet list the route problems that must last for a minute.
const WARM_UP: Duration = Duration::from_secs(100);

/// The request of the [`HEALTH`] call. **Stable wire format.**
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Section {
    Own,
    Cluster,
    Ledger,
}

/// Serves the [`HEALTH`] call.
pub(crate) async fn serve(health: &HealthList, mut channel: Channel) -> Result<(), Error> {
    let request = timeout(PROBE_TIMEOUT, channel.receive_within(REQUEST_BYTES_MAX)).await??.unwrap_or_default();
    let response = encode(health, serde_json::from_slice(&request)?)?;

    channel.send(&response).await?;
    Ok(channel.finish().await?)
}

fn encode(health: &HealthList, section: Section) -> serde_json::Result<Vec<u8>> {
    match section {
        Section::Own => serde_json::to_vec(&health.problems.own()),
        Section::Cluster => serde_json::to_vec(&*health.problems.in_state.lock()),
        Section::Ledger => Ok(health.problems.webhook_ledger.lock().clone()),
    }
}

/// Fetches complete sections.
pub(super) struct Fetcher<'a> {
    pub(super) health: &'a HealthList,
    pub(super) endpoint: &'a Endpoint,
    /// Whether to call other members. If not, only this node's sections are available.
    pub(super) may_call: bool,
}

impl Fetcher<'_> {
    /// Returns `None` if the member is starting, does not respond, or runs release 0.3.0.
    pub(super) async fn fetch<T: DeserializeOwned>(&self, member: NodeId, section: Section) -> Option<T> {
        if member == self.health.members.local_id {
            return serde_json::from_slice(&encode(self.health, section).ok()?).ok();
        }
        if !self.may_call {
            return None;
        }

        let request = serde_json::to_vec(&section).ok()?;
        timeout(PROBE_TIMEOUT, requests::call(self.endpoint, member, HEALTH, &request)).await.ok()?.ok()
    }

    /// Replaces the lists that were cut short. A list that cannot be fetched keeps its [`OMITTED`] entry.
    pub(super) async fn complete(&self, members: &mut [MemberHealth]) {
        let running = members.iter_mut().filter(|health| health.is_running());
        let fetches: Vec<_> = running.map(|health| self.complete_own(health)).collect();
        join_all(fetches).await;

        self.complete_cluster(members).await;
    }

    async fn complete_own(&self, health: &mut MemberHealth) {
        if let Some(summary) = &mut health.summary
            && is_cut_short(&summary.problems)
            // Boxed, so that the members without an overflow allocate little.
            && let Some(problems) = Box::pin(self.fetch(health.member.id, Section::Own)).await
        {
            summary.problems = problems;
            summary.problems.truncate(OWN_PROBLEMS_MAX);
        }
    }

    /// All voters find the same problems, so the list of one is enough.
    async fn complete_cluster(&self, members: &mut [MemberHealth]) {
        let voters = members.iter_mut().filter(|health| health.is_voter() && health.is_running());
        let overflowing = voters.filter(|health| is_cut_short(&health.cluster_problems));
        let source = overflowing.max_by_key(|health| health.member.id == self.health.members.local_id);

        let Some(source) = source else { return };
        let Some(problems) = self.fetch::<Vec<Problem>>(source.member.id, Section::Cluster).await else { return };
        source.cluster_problems.extend(problems);

        if self.health.node.started_at.elapsed() >= WARM_UP {
            for health in members {
                health.cluster_problems.retain(|problem| problem.subject != OMITTED);
            }
        }
    }
}

fn is_cut_short(problems: &[Problem]) -> bool {
    problems.iter().any(|problem| problem.subject == OMITTED)
}
