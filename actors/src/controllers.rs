//! Runs the controllers on the leader. Decided by the crate `controllers`; here are their queues and their hands.
//!
//! Every node has a host per controller, which drops its keys while the node does not lead. A [`Feed`] fills the queues
//! for as long as it does: with the keys of what changes, and behind them every key there is. So becoming leader and starting
//! are one path, and a deposed leader's last writes are refused by the term they carry.

use std::sync::Arc;
use std::time::Duration;

use controllers::{CONTROLLERS, Controller, Key};

use crate::context::Context;
use supervisor::ActorSystem;
use supervisor::{Handle, Rules};

pub(crate) mod acme;
pub(crate) mod autoscaler;
pub(crate) mod certificate_requests;
pub mod event_expiry;
mod execute;
mod facts;
mod feed;
pub mod local_volumes;
mod resync;
mod run;
pub(crate) mod snapshot;

pub use feed::{Feed, feed_rules};
use run::Runner;
use snapshot::Decoded;

/// How long one key may take: a plan is bounded, and each of its writes waits for one commit.
const DEADLINE: Duration = Duration::from_secs(60);

/// Room for decoded objects: a Deployment of some thousand pods, which several controllers look at whenever one of them changes.
const DECODED_BYTES: usize = 16 << 20;

/// The controllers' queues.
#[derive(Clone, Debug)]
pub struct Queues {
    rows: Vec<(&'static Controller, Handle<Key>)>,
    objects: Arc<Decoded>,
}

impl Queues {
    /// Starts the controllers' hosts.
    pub fn start(system: &ActorSystem, context: &Arc<Context>) -> Self {
        let objects = Arc::new(Decoded::new(DECODED_BYTES));
        let host = |controller: &'static Controller| {
            let rules = Rules { name: controller.name, deadline: DEADLINE, resync: None };
            let (context, objects) = (context.clone(), objects.clone());
            let handle = system.host(rules, move || Runner::new(controller, context.clone(), objects.clone()));
            (controller, handle)
        };
        Self { rows: CONTROLLERS.iter().map(host).collect(), objects }
    }

    /// Wakes one key of a controller.
    pub(crate) fn refresh(&self, controller: &str, key: Key) {
        if let Some((_, handle)) = self.rows.iter().find(|(row, _)| row.name == controller) {
            handle.refresh(key);
        }
    }

    /// The hosts.
    pub fn hosts(&self) -> impl Iterator<Item = &Handle<Key>> {
        self.rows.iter().map(|(_, handle)| handle)
    }
}
