//! Streams each voter's list of unreachable members to the non-voters. Nothing is sent while the list stays the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::rpc::{Bincode, Handlers, Hold, Json, Many, Receiver, Sender, Then};
use net_cluster::{Endpoint, NodeId, declare_calls};
use node_base::handles::Members;
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;

/// The request for all future reports.
const SUBSCRIBE: u8 = 1;

/// Maximum request size, in bytes.
const REQUEST_MAX: usize = 1 << 10;

/// Minimum interval between reports in a large cluster, where each change goes to as many as a thousand members.
const LARGE_CLUSTER_PAUSE: Duration = Duration::from_secs(4);

/// Pause before a failed stream is opened again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

type Subscription = Then<Bincode<u8, REQUEST_MAX>, Hold>;

declare_calls! {
    /// Subscribes to the callee's list of unreachable members.
    UNREACHABLE_MEMBERS = Rpc 0x014 for Members: Subscription => Many<Json<Report>>;
}

/// Sent as JSON, which may gain fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Report {
    #[serde(rename = "silent")]
    unreachable: BTreeSet<NodeId>,
}

impl Report {
    fn of(members: &Members, live: &BTreeSet<NodeId>) -> Self {
        Self { unreachable: members.peers.load().ids().filter(|id| !live.contains(id)).collect() }
    }
}

/// The unreachable members according to each voter.
pub(super) type Reports = BTreeMap<NodeId, BTreeSet<NodeId>>;

/// This node's subscriptions, which end when it is dropped.
#[derive(Default)]
pub(super) struct Subscriptions {
    tasks: BTreeMap<NodeId, JoinSet<()>>,
    /// A report outlives a broken stream for as long as its voter stays reachable.
    pub(super) reports: watch::Sender<Reports>,
}

impl Subscriptions {
    /// Subscribes to exactly these voters.
    pub(super) fn set(&mut self, endpoint: &Endpoint, voters: &BTreeSet<NodeId>) {
        self.tasks.retain(|voter, _| voters.contains(voter));
        self.reports.send_if_modified(|reports| {
            let before = reports.len();
            reports.retain(|voter, _| voters.contains(voter));
            reports.len() != before
        });

        for voter in voters {
            let task = self.tasks.entry(*voter).or_default();
            if task.is_empty() {
                task.spawn(follow(endpoint.clone(), *voter, self.reports.clone()));
            }
        }
    }
}

async fn follow(endpoint: Endpoint, voter: NodeId, reports: watch::Sender<Reports>) {
    loop {
        if let Err(error) = subscribe(&endpoint, voter, &reports).await {
            debug!(%voter, %error, "lost a voter's reports of unreachable members");
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn subscribe(endpoint: &Endpoint, voter: NodeId, reports: &watch::Sender<Reports>) -> Result<(), Error> {
    let (sender, mut receiver) = UNREACHABLE_MEMBERS.open(endpoint, voter).await?;
    let _subscription = sender.send(&SUBSCRIBE).await?;

    while let Some(report) = receiver.receive().await? {
        reports.send_modify(|reports| drop(reports.insert(voter, report.unreachable)));
    }
    Ok(())
}

/// Serves [`UNREACHABLE_MEMBERS`].
pub(super) fn register(members: Members, handlers: &Handlers) {
    handlers.stream(UNREACHABLE_MEMBERS, members, |members, _, sender, receiver| serve(members, sender, receiver));
}

async fn serve(
    members: Members,
    mut sender: Sender<Many<Json<Report>>>,
    receiver: Receiver<Subscription>,
) -> Result<(), Error> {
    let (_, mut subscription) = receiver.receive().await?;

    let mut live = members.liveness.live();
    let mut peer_changes = members.peers.changes();
    let mut sent = None;

    loop {
        peer_changes.mark_unchanged();
        let report = Report::of(&members, &live.borrow_and_update());
        if sent.as_ref() != Some(&report) {
            sender.send(&report).await?;
            sent = Some(report);
        }

        if super::is_large(&members.peers.load()) {
            sleep(LARGE_CLUSTER_PAUSE).await;
        }

        tokio::select! {
            changed = live.changed() => changed?,
            changed = peer_changes.changed() => changed?,
            () = subscription.closed() => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stored_report_and_ignores_new_fields() {
        let report = Report { unreachable: BTreeSet::from([NodeId(7)]) };
        let stored = serde_json::to_string(&report).unwrap();
        assert_eq!(stored, r#"{"silent":["0000000000000007"]}"#);

        let later = stored.replace('}', r#","more":1}"#);
        assert_eq!(serde_json::from_str::<Report>(&later).unwrap(), report);
    }
}
