//! Connects the kubelet to the data plane directly, so that neither waits for a voter (ADR 137).

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use net_pod::dataplane::{DataplaneCommand, LinkError, Report, connect};
use tokio::time::sleep;

use crate::build;
use crate::feeder::kubelet_handles::KubeletHandles;

/// Minimum interval between readiness reports, because each lists all pods.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// Lets pods start once the data plane enforces the network policies, and then reports their readiness. Returns only
/// when the connection fails.
pub(super) async fn run(state_dir: &Path, kubelet: &KubeletHandles) -> Result<(), LinkError> {
    let mut link = connect(state_dir, build()).await?;

    // This has no timeout, because a node without saved policies waits for a voter.
    link.send(DataplaneCommand::AwaitPolicies).await?;
    if link.next().await? != Some(Report::Done) {
        return Err(LinkError::Closed);
    }
    kubelet.policies_enforced.send_replace(true);

    let mut readiness = kubelet.readiness.subscribe();
    loop {
        let pods: BTreeSet<_> = readiness.borrow_and_update().values().cloned().collect();
        link.send(DataplaneCommand::LocalPods(pods)).await?;

        sleep(REPORT_INTERVAL).await;
        readiness.changed().await.map_err(|_| LinkError::Closed)?;
    }
}
