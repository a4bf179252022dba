//! The settings and connections of one run of the command.

use std::collections::BTreeSet;
use std::sync::Arc;

use import_core::Options;

use crate::Console;
use crate::cluster::Cluster;

/// The user's choices.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The objects to move, and where to.
    pub options: Options,
    /// The names of the risks that do not prevent a stop.
    pub accept: BTreeSet<String>,
    /// How far to go.
    pub goal: Goal,
    /// The image of the pods that copy volumes. It needs `sh`, `sleep`, `uname`, `dd` and `chmod`.
    pub helper_image: String,
}

/// The point at which a run stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// After the plan is checked and printed.
    Plan,
    /// After the volumes are copied ahead. The source keeps running.
    Copy,
    /// After the workloads are ready in Mesh.
    Move,
}

pub(crate) struct Session {
    pub(crate) source: Cluster,
    pub(crate) target: Cluster,
    pub(crate) settings: Settings,
    pub(crate) console: Arc<dyn Console>,
    pub(crate) run_id: String,
}

impl Session {
    pub(crate) fn say(&self, text: impl AsRef<str>) {
        self.console.print(text.as_ref());
    }
}

/// Returns a random identifier that is valid in names and labels.
pub(crate) fn new_run_id() -> String {
    format!("{:08x}", uuid::Uuid::new_v4().as_fields().0)
}
