//! The actor that renews this node's leases, keeps the watchdog running and reports fenced volumes.

use std::sync::Arc;
use std::time::Duration;

use container_runtime::watchdog;
use node_base::handles::LocalNode;
use node_base::handles::problems::{Problem, Problems, VOLUME_FENCE, VOLUME_LEASE};
use supervisor::Error;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::messages::{LeaseRefs, Purpose};
use super::table::LeaseError;
use super::{LeaseClient, LeaseTable};

/// The pause between rounds while there are leases. A round sends nothing unless a renewal is due.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// The name of the problems, and of their source.
const CHECK: &str = VOLUME_FENCE;

/// The actor that renews this node's leases.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Renewer {
    pub node: LocalNode,
    pub problems: Arc<Problems>,
    pub table: Arc<LeaseTable>,
    pub client: LeaseClient,
}

impl Renewer {
    /// Never returns.
    pub async fn run(self) {
        tokio::join!(self.keep_renewing(), self.keep_recording_pledges());
    }

    /// Hands this node's pledges to the voters as soon as they have a quorum, so that the volumes can fail over again.
    async fn keep_recording_pledges(&self) {
        let witness = &self.table.witness;

        while !witness.is_closed() {
            match self.record_pledges().await {
                Ok(()) => witness.pledged.notified().await,
                Err(error) => {
                    debug!(%error, "failed to record this node's pledges as a witness");
                    sleep(ROUND_INTERVAL).await;
                }
            }
        }
    }

    async fn record_pledges(&self) -> Result<(), Error> {
        let pledges = self.table.blocking(|table| Ok(table.witness.pledges()?)).await?;
        if pledges.is_empty() {
            return Ok(());
        }

        self.client.record_pledges(&pledges).await?;
        Ok(self.table.blocking(move |table| Ok(table.witness.release(&pledges)?)).await?)
    }

    /// Renews the leases in rounds, and idles while there are none.
    async fn keep_renewing(&self) {
        loop {
            // The watchdog comes first, because a renewal can take seconds.
            let maintained = self.table.blocking(LeaseTable::maintain).await;
            let result = self.renew().await.and(maintained);
            self.report(result.as_ref().err());

            let accepted = self.table.accepted.notified();
            if result.is_ok() && self.table.leases().is_empty() {
                accepted.await;
            } else {
                let _ = timeout(ROUND_INTERVAL, accepted).await;
            }
        }
    }

    /// Renews all leases in one call if any is due.
    async fn renew(&self) -> Result<(), LeaseError> {
        let sent = watchdog::now();
        if !self.table.is_renewal_due(sent) {
            return Ok(());
        }

        let leases = self.table.leases();
        match self.client.call_voters(Purpose::Renew, &leases).await {
            Ok(rulings) => {
                self.table.blocking(move |table| table.apply_rulings(&leases, sent, &rulings)).await?;
                // A grant shows that the witness is back, and ends its pledge.
                self.renew_by_witnesses(self.table.pledged()).await
            }
            Err(error) => {
                debug!(%error, "no voter renewed the volume leases; calling their witnesses");
                self.renew_by_witnesses(leases).await
            }
        }
    }

    async fn renew_by_witnesses(&self, leases: LeaseRefs) -> Result<(), LeaseError> {
        let sent = watchdog::now();
        let grants = self.client.request_renewals(&leases).await;
        if grants.is_empty() {
            return Ok(());
        }

        self.table.blocking(move |table| table.apply_grants(&leases, sent, &grants)).await
    }

    fn report(&self, error: Option<&LeaseError>) {
        let node = &self.node.name;

        let mut problems = Vec::new();
        for volume in self.table.fenced(watchdog::now()) {
            let message = format!("the pods of volume {volume} are stopped, because {node} could not renew its lease");
            problems.push(Problem::fail(CHECK, message, fence_fix(node, &volume)).about(volume));
        }
        for volume in self.table.running_out(watchdog::now()) {
            let message =
                format!("the pods of volume {volume} are about to be stopped, because {node} cannot renew its lease");
            problems.push(Problem::fail(VOLUME_LEASE, message, fence_fix(node, &volume)).about(volume));
        }
        if let Some(error) = error {
            let fix = format!("check the data and state directories of {node}, and restart mesh there");
            problems.push(Problem::fail(CHECK, format!("volume leases do not work: {error}"), fix));
        }

        let previous = self.problems.of(CHECK);
        for problem in problems.iter().filter(|problem| !previous.contains(problem)) {
            warn!(fix = problem.suggested_fix, "{}", problem.message);
        }
        if problems.is_empty() && !previous.is_empty() {
            info!("no volume waits for its lease any more");
        }

        self.problems.set(CHECK, problems);
    }
}

fn fence_fix(node: &str, volume: &str) -> String {
    format!(
        "reconnect {node} to the voters; only if no other node can be running these pods, run `mesh volume unfence \
         {volume}` on {node}"
    )
}
