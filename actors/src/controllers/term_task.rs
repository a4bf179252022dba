//! A task that the leader runs for the length of its term.

use node_base::handles::threads;
use tokio::task::JoinSet;
use tracing::Instrument;

/// Dropping it aborts the task.
pub(crate) struct TermTask {
    term: u64,
    task: JoinSet<()>,
}

impl TermTask {
    /// Starts `work` on the runtime for bulk work.
    pub(crate) fn spawn(term: u64, work: impl Future<Output = ()> + Send + 'static) -> Self {
        let mut task = JoinSet::new();
        task.spawn_on(work.in_current_span(), &threads::bulk());
        Self { term, task }
    }

    /// Returns whether the task was started in `term`, and has neither returned nor panicked.
    pub(crate) fn is_running_in(&mut self, term: u64) -> bool {
        // A finished task stays in the set until it is joined.
        self.task.try_join_next();
        self.term == term && !self.task.is_empty()
    }
}
