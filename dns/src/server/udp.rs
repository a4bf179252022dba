//! Serves DNS over UDP.
//!
//! Each socket has a thread that blocks on it, so a batch of queries takes two system calls and never waits for a busy
//! runtime (ADR 144). Only queries for an upstream server become tasks.

use std::io;
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, Shutdown, SockaddrStorage, recvfrom, sendto, shutdown};
use tokio::runtime::Handle;
use tracing::debug;

use super::Shared;
use super::batch::{PACKET_MAX, Queries, Responses};
use super::message::Question;
use super::resolve::{self, PendingQuery};
use super::respond::{Outcome, respond};

/// Delay after a socket error or a panic, so that a persistent one does not spin.
const PAUSE: Duration = Duration::from_millis(10);

/// Maximum queries answered while stopping. A socket's default buffer holds a few hundred.
const DRAIN_MAX: usize = 16_384;

/// Serves one socket. Dropping it waits until the queued queries are answered.
#[derive(Debug)]
pub(super) struct Listener {
    worker: Weak<Worker>,
    thread: Option<JoinHandle<()>>,
}

/// The state of a socket's thread. Others hold it weakly, so that the address is released when the thread exits.
#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    socket: UdpSocket,
    stopping: AtomicBool,
}

impl Listener {
    /// Starts a thread for a blocking socket. Upstream queries run on the caller's runtime.
    pub(super) fn start(shared: Arc<Shared>, socket: UdpSocket) -> io::Result<Self> {
        let worker = Arc::new(Worker { shared, socket, stopping: AtomicBool::new(false) });
        let weak = Arc::downgrade(&worker);
        let runtime = Handle::current();

        let thread = thread::Builder::new().name("dns".into()).spawn(move || {
            let _context = runtime.enter();

            // A panic costs one batch of queries, not the node's DNS. The panic hook has already reported it.
            while catch_unwind(AssertUnwindSafe(|| worker.run())).is_err() && !worker.is_stopping() {
                thread::sleep(PAUSE);
            }
        })?;
        Ok(Self { worker: weak, thread: Some(thread) })
    }

    /// Stops the thread. Forwarded queries can send their responses until the result is dropped.
    pub(super) fn finish(self) -> Option<Arc<Worker>> {
        self.worker.upgrade()
    }

    /// Stops accepting queries. The thread exits after it has answered the queued ones.
    pub(super) fn close(&self) {
        let Some(worker) = self.worker.upgrade() else { return };
        let socket = &worker.socket;

        // A connected socket receives nothing more from clients, so a server that shares the address gets all new queries.
        if let Err(error) = socket.local_addr().and_then(|local| socket.connect(local)) {
            debug!(%error, "cannot divert new DNS queries");
        }
        worker.stopping.store(true, Ordering::Release);

        // This wakes the thread, even if Linux returns ENOTCONN. Queued packets remain readable.
        let _ = shutdown(socket.as_raw_fd(), Shutdown::Read);
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.close();
        if let Some(thread) = self.thread.take() {
            // The panic hook has already reported a panic.
            let _ = thread.join();
        }
    }
}

impl Worker {
    /// Answers batches of queries until the listener closes, and then those that are still queued.
    fn run(self: &Arc<Self>) {
        let mut queries = Queries::new();
        let mut responses = Responses::new();
        let mut watched = progress::WatchedThread::new("dns");

        while !self.is_stopping() {
            match queries.receive(&self.socket) {
                Ok(()) | Err(Errno::EINTR) => {}
                Err(error) => {
                    debug!(%error, "cannot receive a DNS packet");
                    thread::sleep(PAUSE);
                }
            }

            let _busy = watched.busy();
            for (packet, client) in queries.iter() {
                // The socket's shutdown reads as an empty packet.
                if packet.is_empty() && self.is_stopping() {
                    continue;
                }
                self.handle(packet, client, &mut responses);
            }
            self.flush(&mut responses);
        }

        self.drain(&mut responses);
    }

    /// Answers the queries that are still queued.
    ///
    /// During an upgrade, two servers share the address. A query that the kernel gave to the old one would be lost when
    /// its socket closes, and most clients wait 5 s before they repeat it.
    fn drain(self: &Arc<Self>, responses: &mut Responses) {
        let mut buffer = vec![0; PACKET_MAX];
        for _ in 0..DRAIN_MAX {
            // A socket that is shut down and empty returns no sender.
            let Ok((length, Some(client))) = recvfrom(self.socket.as_raw_fd(), &mut buffer) else { return };
            self.handle(&buffer[..length], &client, responses);
            self.flush(responses);
        }
    }

    fn flush(&self, responses: &mut Responses) {
        self.shared.metrics.dropped.inc_by(responses.send(&self.socket));
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Queues the response to a packet in `responses`, unless the packet is dropped or forwarded upstream.
    fn handle(self: &Arc<Self>, packet: &[u8], client: &SockaddrStorage, responses: &mut Responses) {
        let Shared { zone, forwarder, metrics, .. } = &*self.shared;
        metrics.requests.inc();

        let response = responses.next_buffer();
        match zone.with(|zone| respond(zone, forwarder, packet, response)) {
            Outcome::Local => {
                metrics.local.inc();
            }
            Outcome::Cached | Outcome::Rejected => {}
            Outcome::Dropped => {
                metrics.dropped.inc();
                return;
            }
            Outcome::Forward(query) => {
                let (question, pending) = *query;
                return self.forward(question, pending, *client);
            }
        }

        metrics.count_response(response);
        responses.push(*client);
    }

    /// Resolves a query upstream in a new task, which sends the response. Responds with SERVFAIL if the server is
    /// stopping or has too many such queries.
    fn forward(self: &Arc<Self>, question: Question, pending: PendingQuery, client: SockaddrStorage) {
        if self.is_stopping() {
            // This makes the client repeat its query at once.
            return self.send_failure(&question, &client);
        }

        let Ok(permit) = self.shared.forwards.clone().try_acquire_owned() else {
            self.shared.metrics.dropped.inc();
            return self.send_failure(&question, &client);
        };

        let shared = self.shared.clone();
        let worker = Arc::downgrade(self);
        tokio::spawn(async move {
            let mut cancelled = shared.cancel_forwards.subscribe();
            let message = tokio::select! {
                message = resolve::resolve_upstream(&shared, &question, pending) => message,
                _ = cancelled.wait_for(|cancelled| *cancelled) => question.reply(ResponseCode::ServFail),
            };

            if let Some(worker) = worker.upgrade() {
                worker.send(&question.encode(message, question.udp_limit()), &client);
            }
            drop(permit);
        });
    }

    fn send_failure(&self, question: &Question, client: &SockaddrStorage) {
        let failure = question.reply(ResponseCode::ServFail);
        self.send(&question.encode(failure, question.udp_limit()), client);
    }

    /// Drops the response if the send buffer is full, like any lost packet.
    fn send(&self, response: &[u8], client: &SockaddrStorage) {
        self.shared.metrics.count_response(response);
        if sendto(self.socket.as_raw_fd(), response, client, MsgFlags::MSG_DONTWAIT).is_err() {
            self.shared.metrics.dropped.inc();
        }
    }
}
