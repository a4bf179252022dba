//! Wakes the actors that own nftables rules when another program changes them.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dataplane::state::DataPlaneState;
use net_pod::ruleset::{Part, RulesetMonitor};
use supervisor::Handle;
use tokio::time::sleep;

/// The delay before subscribing again after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The name under which `mesh status` shows a failure.
const ERROR: &str = "nftables notifications";

/// The actors that own the rules.
#[derive(Clone)]
pub(crate) struct Owners {
    pub(crate) state: Arc<DataPlaneState>,
    pub(crate) policies: Handle<()>,
    pub(crate) services: Handle<()>,
}

impl Owners {
    /// Follows the ruleset. Never returns.
    pub(crate) async fn follow(self) {
        loop {
            let Err(error) = self.forward_changes().await;
            self.state.set_error(ERROR, Some(error.to_string()));
            sleep(RETRY_DELAY).await;
        }
    }

    async fn forward_changes(&self) -> io::Result<Infallible> {
        let monitor = RulesetMonitor::open();
        // Anything may have changed while there was no subscription.
        Part::ALL.into_iter().for_each(|part| self.wake(part));

        let mut monitor = monitor?;
        self.state.set_error(ERROR, None);
        loop {
            monitor.changed().await?.into_iter().for_each(|part| self.wake(part));
        }
    }

    fn wake(&self, part: Part) {
        self.state.suspect_rules.lock().insert(part);

        match part {
            Part::Policies => self.policies.refresh(()),
            Part::Services | Part::Strays | Part::Docker => self.services.refresh(()),
        }
    }
}
