//! Long-lived connections. They use no TCP keepalive, so a client that only listens depends on getting a reset.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{Clients, TIMEOUT, connect};
use crate::agent::{ECHO_PORT, FEED_INTERVAL, FEED_PORT};
use crate::observations::Attempt;
use crate::pods::Pod;
use crate::setup::app_of;
use crate::{Backend, Client, Target};

/// A connection without data for this long has stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The client gives up after this many timeouts in a row. That is well after a reset is due.
const STALLS_MAX: u32 = 15;

impl Clients {
    /// Opens a connection, and records its state until it ends.
    pub(super) async fn hold_connection(&self, client: &Client, backend: &Backend, pod: &Pod) {
        let talks = matches!(client.target, Target::Talking(_));
        let address = self.deployed.service(&app_of(backend), if talks { ECHO_PORT } else { FEED_PORT });

        let sent = self.recorder.now();
        let connected = timeout(TIMEOUT, connect(&pod.namespace(), address)).await;
        let Ok(Ok(mut stream)) = connected else {
            return self.recorder.record_attempt(client, sent, Attempt::Failed("cannot connect".into()));
        };

        let mut stalls = 0;
        loop {
            let sent = self.recorder.now();
            let received = timeout(STALL_TIMEOUT, exchange(&mut stream, talks)).await;
            stalls = if received.is_err() { stalls + 1 } else { 0 };

            let attempt = match received {
                _ if !pod.is_running() => Attempt::NotRunning,
                // The outer result is the timeout's. Within it, zero bytes or an error mean that the connection ended.
                Ok(Ok(0) | Err(_)) => Attempt::Reset,
                Ok(Ok(_)) => Attempt::Succeeded,
                Err(_) if stalls >= STALLS_MAX => Attempt::Abandoned,
                Err(_) => Attempt::Failed("stalled".into()),
            };

            let has_ended = attempt.ends_connection() || attempt == Attempt::NotRunning;
            self.recorder.record_attempt(client, sent, attempt);
            if has_ended {
                return;
            }

            if talks && stalls == 0 {
                sleep(FEED_INTERVAL).await;
            }
        }
    }
}

/// Returns the number of bytes received.
async fn exchange(stream: &mut TcpStream, talks: bool) -> io::Result<usize> {
    if talks {
        stream.write_all(b".").await?;
    }
    stream.read(&mut [0; 256]).await
}
