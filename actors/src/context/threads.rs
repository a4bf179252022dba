//! Threads beside a node's own runtime, so that what may take long does not hold up what must not be late. Main functions: [`urgent`], [`bulk`].
//!
//! Each is there once for the whole process, from its first use on. Where no more threads are to be had, it is the caller's runtime.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

type Threads = LazyLock<Option<Runtime>>;

static URGENT: Threads = LazyLock::new(|| start(Builder::new_multi_thread().worker_threads(1).thread_name("urgent")));

static BULK: Threads = LazyLock::new(|| start(Builder::new_multi_thread().thread_name("bulk")));

/// Where signs of life are sent from: however much a node has to do, it is alive. Only what is short may run there.
pub(crate) fn urgent() -> Handle {
    handle(&URGENT)
}

/// Where a leader decides. One look at all pods of a large cluster takes seconds, and a leader that does not answer for so long is replaced, by one
/// that begins with the same look.
pub(crate) fn bulk() -> Handle {
    handle(&BULK)
}

fn start(builder: &mut Builder) -> Option<Runtime> {
    builder.enable_all().build().ok()
}

fn handle(threads: &Threads) -> Handle {
    threads.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}
