//! Streams each voter's list of unreachable members to the non-voters. Nothing is sent while the list stays the same.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use net_cluster::calls::UNREACHABLE_MEMBERS;
use net_cluster::{Channel, Dial, Endpoint, NodeId, Protocol};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tracing::debug;

use super::legacy;
use crate::handles::Members;

/// The request for all future reports. Release 0.2.0 sends an empty frame for each report instead.
const SUBSCRIBE: &[u8] = &[1];

/// Maximum request size, in bytes.
const REQUEST_MAX: usize = 1 << 10;

/// Minimum interval between reports in a large cluster, where each change goes to as many as a thousand members.
const LARGE_CLUSTER_PAUSE: Duration = Duration::from_secs(4);

/// Pause before a failed stream is opened again.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Sent as JSON, which may gain fields. An empty frame means no change.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Report {
    #[serde(rename = "silent")]
    unreachable: BTreeSet<NodeId>,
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
    pub(super) fn set(&mut self, members: &Members, endpoint: &Endpoint, voters: &BTreeSet<NodeId>) {
        self.tasks.retain(|voter, _| voters.contains(voter));
        self.reports.send_if_modified(|reports| {
            let before = reports.len();
            reports.retain(|voter, _| voters.contains(voter));
            reports.len() != before
        });

        for voter in voters {
            let task = self.tasks.entry(*voter).or_default();
            if task.is_empty() {
                task.spawn(follow(members.clone(), endpoint.clone(), *voter, self.reports.clone()));
            }
        }
    }
}

async fn follow(members: Members, endpoint: Endpoint, voter: NodeId, reports: watch::Sender<Reports>) {
    loop {
        if let Err(error) = subscribe(&members, &endpoint, voter, &reports).await {
            debug!(%voter, %error, "lost a voter's reports of unreachable members");
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn subscribe(
    members: &Members,
    endpoint: &Endpoint,
    voter: NodeId,
    reports: &watch::Sender<Reports>,
) -> Result<(), Error> {
    let (mut responses, mut requests) = endpoint.open(voter, Protocol::Rpc, UNREACHABLE_MEMBERS).await?.split();
    requests.send(SUBSCRIBE).await?;

    let receive = async {
        while let Some(frame) = responses.receive().await? {
            if !frame.is_empty() {
                let report: Report = serde_json::from_slice(&frame)?;
                reports.send_modify(|reports| drop(reports.insert(voter, report.unreachable)));
            }
        }
        Ok(())
    };

    tokio::select! {
        outcome = receive => outcome,
        Err(error) = legacy::poll(members, endpoint, voter, &mut requests) => Err(error),
    }
}

/// Handles [`UNREACHABLE_MEMBERS`].
pub(crate) async fn serve(members: &Members, mut channel: Channel) -> Result<(), Error> {
    let mut reporter =
        Reporter { members, live: members.liveness.live(), peer_changes: members.peers.changes(), sent: None };

    while let Some(request) = channel.receive_within(REQUEST_MAX).await? {
        if request == SUBSCRIBE {
            return reporter.push(channel).await;
        }
        channel.send(&reporter.next_frame()?.unwrap_or_default()).await?;
    }
    Ok(())
}

/// The voter's side of one stream.
struct Reporter<'a> {
    members: &'a Members,
    live: watch::Receiver<BTreeSet<NodeId>>,
    peer_changes: watch::Receiver<u64>,
    sent: Option<Report>,
}

impl Reporter<'_> {
    async fn push(mut self, mut channel: Channel) -> Result<(), Error> {
        loop {
            if let Some(frame) = self.next_frame()? {
                channel.send(&frame).await?;
            }
            if super::is_large(&self.members.peers.load()) {
                sleep(LARGE_CLUSTER_PAUSE).await;
            }

            tokio::select! {
                changed = self.live.changed() => changed?,
                changed = self.peer_changes.changed() => changed?,
                // A subscriber sends nothing more, so this is the end of the stream.
                _ = channel.receive_within(REQUEST_MAX) => return Ok(()),
            }
            // Waiting for the change has marked it as seen.
            self.live.mark_changed();
        }
    }

    /// Returns the encoded report, unless the caller already has it.
    fn next_frame(&mut self) -> Result<Option<Vec<u8>>, Error> {
        if self.sent.is_some() && !self.live.has_changed()? && !self.peer_changes.has_changed()? {
            return Ok(None);
        }

        self.peer_changes.mark_unchanged();
        let live = self.live.borrow_and_update();
        let report = Report { unreachable: self.members.peers.load().ids().filter(|id| !live.contains(id)).collect() };
        if self.sent.as_ref() == Some(&report) {
            return Ok(None);
        }

        Ok(Some(serde_json::to_vec(self.sent.insert(report))?))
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
