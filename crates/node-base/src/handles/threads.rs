//! Extra Tokio runtimes that keep long-running work from delaying time-critical work.
//!
//! Each is created once per process, on first use. If its threads cannot be started, the caller's runtime is used
//! instead.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

type Threads = LazyLock<Option<Runtime>>;

static URGENT: Threads = LazyLock::new(|| start("urgent", Builder::new_multi_thread().worker_threads(1)));

static BULK: Threads = LazyLock::new(|| start("bulk", &mut Builder::new_multi_thread()));

/// Returns the runtime for heartbeats, which must be sent however busy the node is. Run only short tasks on it.
pub fn urgent() -> Handle {
    handle(&URGENT)
}

/// Returns the runtime for the leader's controllers and scheduler. Scanning all pods of a large cluster takes seconds.
/// A leader that was unresponsive for that long would be replaced by one that starts the same scan.
pub fn bulk() -> Handle {
    handle(&BULK)
}

fn start(name: &'static str, builder: &mut Builder) -> Option<Runtime> {
    let runtime = builder.thread_name(name).enable_all().build().ok()?;
    runtime.spawn(progress::respond(name));
    Some(runtime)
}

fn handle(threads: &Threads) -> Handle {
    threads.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
}
