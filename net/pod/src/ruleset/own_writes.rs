//! Remembers the `nft` processes through which this process writes, so that their notifications can be ignored.
//!
//! A notification names the netlink port of its sender, and the kernel gives a process's first socket its process ID.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How many processes are remembered. The notifications of a forgotten one only cause a needless check.
const PROCESSES_MAX: usize = 256;

/// After this time, a process ID may belong to another program.
const LIFETIME: Duration = Duration::from_secs(10);

static WRITERS: Mutex<VecDeque<Writer>> = Mutex::new(VecDeque::new());

struct Writer {
    pid: u32,
    started: Instant,
}

/// Records a process. Call this before it receives its input.
pub(crate) fn record(pid: u32) {
    let mut writers = WRITERS.lock();
    writers.truncate(PROCESSES_MAX - 1);
    writers.push_front(Writer { pid, started: Instant::now() });
}

pub(super) fn contains(port: u32) -> bool {
    WRITERS.lock().iter().any(|writer| writer.pid == port && writer.started.elapsed() < LIFETIME)
}
