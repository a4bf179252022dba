//! A Kubernetes API client that fails over to the next node after an error. It never retries a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::access::Access;
use crate::connection::{Answer, Connection};

/// The timeout after which a request's outcome is unknown.
const REQUEST_LIMIT: Duration = Duration::from_secs(5);

/// The pause after a failed request. Otherwise a node that refuses connections would be tried thousands of times per
/// second.
const PAUSE: Duration = Duration::from_millis(20);

/// A client that is connected to one node at a time.
#[derive(Debug)]
pub struct Api {
    access: Access,
    nodes: Arc<[SocketAddr]>,
    at: usize,
    connection: Option<Connection>,
}

impl Api {
    /// Creates a client that starts at node index `at`.
    pub fn new(access: Access, nodes: Arc<[SocketAddr]>, at: usize) -> Self {
        Self { access, at: at % nodes.len(), nodes, connection: None }
    }

    /// Sends one request.
    ///
    /// # Errors
    /// Fails if there is no response. The next request then goes to the next node.
    pub fn ask(&mut self, method: &str, path: &str, media: &str, body: &str) -> Result<Answer> {
        let server = self.nodes[self.at];
        let asked = self.connected(server, REQUEST_LIMIT);
        let asked = asked.and_then(|connection| connection.ask(method, path, media, body.as_bytes()));
        if asked.is_err() {
            self.move_on();
        }
        asked.with_context(|| format!("{method} {path} at {server}"))
    }

    /// Starts a stream. `idle_limit` is the maximum time between two lines.
    ///
    /// # Errors
    /// See [`Api::request`].
    pub fn follow(&mut self, path: &str, silence: Duration) -> Result<(Answer, Connection)> {
        let server = self.nodes[self.at];
        let followed = Connection::open(&self.access, server, silence)
            .and_then(|mut connection| Ok((connection.follow(path)?, connection)));
        if followed.is_err() {
            self.move_on();
        }
        followed.with_context(|| format!("GET {path} at {server}"))
    }

    /// Switches to the next node.
    pub fn move_on(&mut self) {
        self.connection = None;
        self.at = (self.at + 1) % self.nodes.len();
        // awaited: a node's recovery, which nothing signals
        std::thread::sleep(PAUSE);
    }

    fn connected(&mut self, server: SocketAddr, limit: Duration) -> Result<&mut Connection> {
        if self.connection.is_none() {
            self.connection = Some(Connection::open(&self.access, server, limit)?);
        }
        self.connection.as_mut().context("the connection is open")
    }
}
