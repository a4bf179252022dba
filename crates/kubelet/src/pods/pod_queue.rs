//! The handle through which the kubelet's other actors request pod syncs.

use std::sync::{Arc, OnceLock};

use supervisor::Handle;

use crate::Uid;

/// Queues pod syncs. It exists before the actor that runs them, because that actor's own components need it.
#[derive(Clone, Debug, Default)]
pub struct PodQueue(Arc<OnceLock<Handle<Uid>>>);

impl PodQueue {
    /// Connects the queue to its actor. Until then, requests are dropped.
    pub(crate) fn connect(&self, actor: Handle<Uid>) {
        self.0.get_or_init(|| actor);
    }

    /// Queues a sync of a pod.
    pub(crate) fn wake(&self, uid: &str) {
        if let Some(actor) = self.0.get() {
            actor.refresh(uid.to_owned());
        }
    }

    /// Queues a sync of each of these pods.
    pub(crate) fn wake_each<'a>(&self, uids: impl IntoIterator<Item = &'a Uid>) {
        for uid in uids {
            self.wake(uid);
        }
    }
}
