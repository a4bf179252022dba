//! Asks the members what they take this node's pod addresses for, before those are reused (ADR 137). Until such a
//! *survey*, a released address is *quarantined*. A member that does not respond is *fenced*: it cannot reach the pods
//! that reuse those addresses.
//!
//! A survey runs when half of the free addresses are quarantined, and while a fenced member is reachable. An idle
//! cluster therefore sends nothing.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use ipnet::IpNet;
use kubelet::network::NetworkHandle;
use net_cluster::rpc::{Handlers, Json, Nothing};
use net_cluster::{Endpoint, NodeId, declare_calls};
use net_pod::dataplane::{DataplaneCommand, LinkError, Report, connect};
use net_pod::pod::{Fences, Ipam, References, Survey};
use node_base::handles::problems::{Problem, Problems};
use node_base::handles::{LocalNode, Members, PodPaths};
use supervisor::Error;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::build;

/// The first feature level whose members respond. Earlier ones are never fenced, because the fence could not end.
const RESPONDING_LEVEL: u32 = 6;

/// A member that has not responded by then is fenced, and asked again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// The same limit for asking again, which no new pod waits for.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

const CONCURRENT_CALLS: usize = 32;

/// Bounds of the backoff between surveys that leave work undone.
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// Maximum size of a response in bytes, enough for a hundred Services on each of 250 pods.
const RESPONSE_MAX: usize = 4 << 20;

/// Keeps members' requests from taking all connections of the data plane's socket.
static REQUESTS: Semaphore = Semaphore::const_new(2);

declare_calls! {
    /// Returns what the callee takes each address in the caller's pod ranges for.
    POD_REFERENCES = Rpc 0x050 for Members: Nothing => Json<References, RESPONSE_MAX>;
}

#[derive(Debug, thiserror::Error)]
enum SurveyError {
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("the data plane has not applied its Services and policies")]
    NotApplied,
    #[error("the member is not in the membership feed")]
    UnknownMember,
}

/// Surveys the other members about this node's addresses.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct AddressSurveyor {
    pub node: LocalNode,
    pub members: Members,
    pub endpoint: Endpoint,
    pub paths: PodPaths,
    pub problems: Arc<Problems>,
}

impl AddressSurveyor {
    /// Runs the surveys for one connection to the data plane.
    pub(super) async fn run(&self, network: &NetworkHandle) -> Result<Infallible, Error> {
        network.subscribe().wait_for(Option::is_some).await?;
        let Some(ipam) = network.ipam() else { return std::future::pending().await };
        request(&self.node, DataplaneCommand::Fences(ipam.fences())).await?;

        let mut paths = self.paths.subscribe();
        let mut delay = RETRY_FIRST;
        loop {
            paths.mark_unchanged();
            if self.has_work(&ipam)
                && let Err(error) = self.survey(&ipam).await
            {
                warn!(%error, "cannot check which pod addresses can be reused; retrying");
            }

            let must_retry = self.has_work(&ipam);
            let is_stuck = must_retry && delay == RETRY_MAX;
            self.problems.set("fences", if is_stuck { self.problem(&ipam) } else { None });

            // Surveys are at least this far apart. The rest of the backoff can be cut short.
            sleep(RETRY_FIRST).await;
            delay = tokio::select! {
                () = sleep(delay - RETRY_FIRST), if must_retry => (delay * 2).min(RETRY_MAX),
                () = ipam.running_low() => RETRY_FIRST,
                Ok(()) = paths.changed() => RETRY_FIRST,
            };
        }
    }

    fn has_work(&self, ipam: &Ipam) -> bool {
        !ipam.due_for_survey().is_empty() || !self.reachable(&ipam.fences()).is_empty()
    }

    /// Returns the fenced members that have a working pod path.
    fn reachable(&self, fences: &Fences) -> BTreeSet<NodeId> {
        let paths = self.paths.borrow();
        let is_alive = |member: &NodeId| paths.as_ref().and_then(|paths| paths.get(member)) == Some(&true);

        fences.keys().copied().filter(is_alive).collect()
    }

    /// Asks the members about the quarantined addresses, sends the resulting fences to the data plane, and frees the
    /// addresses that can be reused. If none could be freed, asks only the fenced members that are reachable.
    async fn survey(&self, ipam: &Arc<Ipam>) -> Result<(), Error> {
        let quarantined = ipam.due_for_survey();
        let local = local_references(&self.node, ipam.ranges()).await?;

        let feed = self.members.feed.get().ok_or(SurveyError::UnknownMember)?;
        let responding = feed.features.iter().filter(|(_, level)| *level >= RESPONDING_LEVEL).map(|(id, _)| *id);
        let members: BTreeSet<_> =
            responding.filter(|id| *id != self.node.id() && feed.member(*id).is_some()).collect();

        let mut survey = Survey::new(&quarantined, ipam.fences(), &local);
        survey.fences.retain(|member, _| members.contains(member));

        let is_retry = survey.reusable.is_empty();
        let callees = if is_retry { self.reachable(&survey.fences) } else { members };
        let limit = if is_retry { RETRY_TIMEOUT } else { RESPONSE_TIMEOUT };

        let calls = callees.into_iter().map(|member| async move { (member, self.call(member, limit).await) });
        let mut responses = stream::iter(calls).buffer_unordered(CONCURRENT_CALLS);
        while let Some((member, response)) = responses.next().await {
            let response = response.inspect_err(|error| debug!(%member, %error, "no response about pod addresses"));
            survey.record(member, response.ok().as_ref());
        }

        if !survey.fences.keys().eq(ipam.fences().keys()) {
            info!(members = ?survey.fences.keys(), "the set of members that are fenced from reused pod addresses changed");
        }

        // The data plane must enforce the fences before `conclude` makes the addresses available.
        request(&self.node, DataplaneCommand::Fences(survey.fences.clone())).await?;
        ipam.conclude(survey);

        let ipam = ipam.clone();
        Ok(tokio::task::spawn_blocking(move || ipam.save()).await??)
    }

    async fn call(&self, member: NodeId, limit: Duration) -> Result<References, Error> {
        let exchange = async {
            let (mut sender, mut receiver) = self.endpoint.open_unpooled(member, POD_REFERENCES).await?;
            sender.send(&()).await?;
            Ok(receiver.receive().await?)
        };

        timeout(limit, exchange).await?
    }

    /// Describes the first reachable member that is fenced from a running pod.
    fn problem(&self, ipam: &Ipam) -> Option<Problem> {
        let in_use: BTreeSet<_> = ipam.attached().into_values().flatten().collect();
        let mut fences = ipam.fences();
        fences.retain(|_, fenced| !fenced.is_disjoint(&in_use));

        let member = self.reachable(&fences).pop_first()?;
        let name = self.members.peers.load().get(member)?.name.clone();

        let message =
            format!("{name} cannot reach some new pods on {}, because its endpoints may be old", self.node.name);
        let fix = format!("run `mesh check` on {name}: it needs its control process, a voter and free disk space");
        Some(Problem::fail("pod addresses", message, fix))
    }
}

/// Serves other members' surveys of their pod addresses.
pub fn register(node: LocalNode, members: Members, runs_pods: bool, handlers: &Handlers) {
    handlers.unary(POD_REFERENCES, (node, members), move |(node, members), caller, ()| async move {
        let feed = members.feed.get();
        let member = feed.as_ref().and_then(|feed| feed.member(caller)).ok_or(SurveyError::UnknownMember)?;
        if !runs_pods {
            return Ok(References::new());
        }

        let _permit = timeout(RESPONSE_TIMEOUT, REQUESTS.acquire()).await??;
        Ok(local_references(&node, member.pod_ranges.clone()).await?)
    });
}

async fn local_references(node: &LocalNode, ranges: Vec<IpNet>) -> Result<References, SurveyError> {
    match request(node, DataplaneCommand::ListReferences(ranges)).await? {
        Report::References(Some(references)) => Ok(references),
        _ => Err(SurveyError::NotApplied),
    }
}

async fn request(node: &LocalNode, command: DataplaneCommand) -> Result<Report, LinkError> {
    connect(&node.config.state_dir, build()).await?.request(command).await
}
