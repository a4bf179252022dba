//! A thread for what others take for a sign of death where it is late: however much a node has to do, it is alive. Main function: [`urgent`].

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

/// One for the whole process; nothing where no more threads are to be had.
static URGENT: LazyLock<Option<Runtime>> =
    LazyLock::new(|| Builder::new_multi_thread().worker_threads(1).thread_name("urgent").enable_all().build().ok());

/// Where signs of life are sent from. Only what is short may run there.
pub(crate) fn urgent() -> Handle {
    URGENT.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}
