//! A Kubernetes API client that fails over to the next node after an error. It never retries a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::access::Access;
use crate::connection::{Connection, HttpResponse};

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
    pub fn request(&mut self, method: &str, path: &str, media: &str, body: &str) -> Result<HttpResponse> {
        let server = self.nodes[self.at];
        let result = self.connected(server, REQUEST_LIMIT);
        let result = result.and_then(|connection| connection.request(method, path, media, body.as_bytes()));
        if result.is_err() {
            self.next_node();
        }
        result.with_context(|| format!("{method} {path} at {server}"))
    }

    /// Starts a stream. `idle_limit` is the maximum time between two lines.
    ///
    /// # Errors
    /// See [`Api::request`].
    pub fn follow(&mut self, path: &str, idle_limit: Duration) -> Result<(HttpResponse, Connection)> {
        let server = self.nodes[self.at];
        let followed = Connection::open(&self.access, server, idle_limit)
            .and_then(|mut connection| Ok((connection.follow(path)?, connection)));
        if followed.is_err() {
            self.next_node();
        }
        followed.with_context(|| format!("GET {path} at {server}"))
    }

    /// Switches to the next node.
    pub fn next_node(&mut self) {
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
