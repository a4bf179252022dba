//! A mock of a public registry with one image. It listens on every node's loopback interface and counts requests.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::Value;
use testkit::image::Image;

use super::{listen, unpack};

/// The node-local listen address.
const ADDRESS: &str = "127.0.0.1:5004";

/// How long a node's request for the configuration waits for the other nodes.
const GATHER_TIMEOUT: Duration = Duration::from_secs(20);

/// A running mock. It is stopped on drop.
#[derive(Debug)]
pub struct CountingRegistry {
    listeners: Vec<Arc<TcpListener>>,
    state: Arc<State>,
}

/// The number of requests for each part of the image.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestCounts {
    /// Requests for the manifest.
    pub manifests: usize,
    /// Requests for the configuration.
    pub configs: usize,
    /// Requests for a layer.
    pub layers: usize,
}

#[derive(Debug)]
struct State {
    blobs: PathBuf,
    manifest: String,
    config: String,
    nodes: usize,
    counts: Mutex<RequestCounts>,
    counted: Condvar,
}

impl CountingRegistry {
    /// The reference of the image.
    pub const IMAGE: &str = "127.0.0.1:5004/public/app:1";

    /// Starts the mock in these network namespaces. It holds back the configuration until every node has requested it,
    /// so that all nodes need the layer at the same moment.
    ///
    /// # Errors
    /// Fails if the image cannot be written or an address is in use.
    pub fn start(dir: &Path, namespaces: &[String], image: Image) -> Result<Self> {
        let (blobs, manifest) = unpack(&dir.join("counting-registry"), image)?;
        let parsed: Value = serde_json::from_slice(&fs::read(blobs.join(&manifest))?)?;
        let config = parsed["config"]["digest"].as_str().context("no configuration")?.replace("sha256:", "");
        let (counts, counted) = Default::default();
        let state = Arc::new(State { blobs, manifest, config, nodes: namespaces.len(), counts, counted });
        let mut registry = Self { listeners: Vec::new(), state };
        for namespace in namespaces {
            let listener = Arc::new(listen(namespace, ADDRESS)?);
            let state = registry.state.clone();
            registry.listeners.push(listener.clone());
            // The thread ends when the listener is shut down.
            std::thread::spawn(move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    state.handle(&stream).unwrap_or_else(|error| println!("registry mock: {error:#}"));
                }
            });
        }
        Ok(registry)
    }

    /// Returns the requests so far.
    pub fn counts(&self) -> RequestCounts {
        *self.state.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for CountingRegistry {
    fn drop(&mut self) {
        for listener in &self.listeners {
            // It may have stopped already.
            let _ = nix::sys::socket::shutdown(listener.as_raw_fd(), nix::sys::socket::Shutdown::Both);
        }
    }
}

impl State {
    fn handle(&self, mut stream: &TcpStream) -> Result<()> {
        let lines = BufReader::new(stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let path = head.first().and_then(|line| line.split(' ').nth(1)).context("an empty request")?;
        let blob = path.split_once("/blobs/sha256:").map(|(_, digest)| digest);
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        match blob {
            None => counts.manifests += 1,
            Some(digest) if digest == self.config => counts.configs += 1,
            Some(_) => counts.layers += 1,
        }
        self.counted.notify_all();
        let is_early = |counts: &mut RequestCounts| blob == Some(&self.config) && counts.configs < self.nodes;
        drop(self.counted.wait_timeout_while(counts, GATHER_TIMEOUT, is_early));
        let body = fs::read(self.blobs.join(blob.unwrap_or(&self.manifest)))?;
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len())?;
        Ok(stream.write_all(&body)?)
    }
}
