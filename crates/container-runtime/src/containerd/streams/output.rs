//! The reading ends of a command's output FIFOs.
//!
//! The shim keeps each FIFO open, so a command whose caller has left gets no `SIGPIPE`. It would block once the FIFO is
//! full, so its output is discarded.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::unix::pipe;
use tokio::sync::{Semaphore, oneshot};
use tracing::warn;

/// Maximum streams whose output is being discarded. Each takes a file descriptor, and an idle shell never ends.
const DISCARDED_STREAMS_MAX: usize = 1024;

static DISCARDING: Semaphore = Semaphore::const_new(DISCARDED_STREAMS_MAX);

/// The caller's reader, which returns the FIFO when it is dropped.
pub(super) struct LentOutput(Option<Loan>);

struct Loan {
    fifo: pipe::Receiver,
    lender: oneshot::Sender<pipe::Receiver>,
}

/// Returns a reader for the caller, and a future that discards whatever the caller leaves unread.
pub(super) fn lend(fifo: pipe::Receiver) -> (LentOutput, impl Future<Output = ()>) {
    let (lender, returned) = oneshot::channel();
    let drained = async move {
        if let Ok(fifo) = returned.await {
            discard(fifo).await;
        }
    };

    (LentOutput(Some(Loan { fifo, lender })), drained)
}

/// Reads a FIFO to its end.
pub(super) async fn discard(mut fifo: pipe::Receiver) {
    // Most callers have read everything.
    if matches!(fifo.try_read(&mut [0]), Ok(0)) {
        return;
    }

    let Ok(_permit) = DISCARDING.try_acquire() else {
        warn!("too many commands run without a client; this one blocks if it writes much more");
        return;
    };

    // An error ends the stream too.
    let _ = tokio::io::copy(&mut fifo, &mut tokio::io::sink()).await;
}

impl AsyncRead for LentOutput {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match &mut self.0 {
            Some(loan) => Pin::new(&mut loan.fifo).poll_read(cx, buffer),
            None => Poll::Ready(Ok(())),
        }
    }
}

impl Drop for LentOutput {
    fn drop(&mut self) {
        if let Some(Loan { fifo, lender }) = self.0.take() {
            // The command may already have been deleted.
            let _ = lender.send(fifo);
        }
    }
}
