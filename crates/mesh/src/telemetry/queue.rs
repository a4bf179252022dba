//! Writes the log on a thread of its own, so that a hung disk or an unread pipe blocks no other thread.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use std::{mem, thread};

use parking_lot::{Condvar, Mutex};

/// Lines are dropped while this many bytes wait, which is several thousand lines.
const QUEUED_BYTES_MAX: usize = 1 << 20;

/// The log lines that are not written yet.
#[derive(Debug, Default)]
pub(super) struct LogQueue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<u8>,
    dropped_lines: u64,
    is_writing: bool,
}

impl LogQueue {
    pub(super) fn start(mut output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());

        let shared = queue.clone();
        thread::Builder::new().name("log".into()).spawn(move || {
            loop {
                // There is nowhere to report the error, because the log itself is what failed.
                let _ = output.write_all(&shared.next_batch());
            }
        })?;

        Ok(queue)
    }

    /// Marks the previous batch as written, waits for more lines, and takes them with a note about any dropped ones.
    fn next_batch(&self) -> Vec<u8> {
        let mut state = self.state.lock();
        state.is_writing = false;
        self.changed.notify_all();

        self.changed.wait_while(&mut state, |state| state.lines.is_empty());
        state.is_writing = true;

        let mut batch = mem::take(&mut state.lines);
        let dropped = mem::take(&mut state.dropped_lines);
        if dropped > 0 {
            batch.extend(format!("warning: {dropped} log lines were dropped while the output was blocked\n").bytes());
        }
        batch
    }

    /// Waits until all lines are written, or the timeout has passed.
    pub(super) fn drain(&self, timeout: Duration) {
        let is_pending = |state: &mut State| state.is_writing || !state.lines.is_empty();
        self.changed.wait_while_for(&mut self.state.lock(), is_pending, timeout);
    }
}

/// The subscriber writes each line with one call.
impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.lines.len() < QUEUED_BYTES_MAX {
            state.lines.extend_from_slice(line);
        } else {
            state.dropped_lines += 1;
        }

        self.changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_output_drops_lines_and_counts_them() {
        let queue = LogQueue::default();
        for _ in 0..5 {
            (&queue).write_all(&vec![b'\n'; QUEUED_BYTES_MAX / 2]).unwrap();
        }

        let batch = queue.next_batch();
        assert!(batch[QUEUED_BYTES_MAX..].starts_with(b"warning: 3 log lines were dropped"));

        (&queue).write_all(b"next\n").unwrap();
        assert_eq!(queue.next_batch(), b"next\n");
    }
}
