//! The contents of `transfers.yaml`.

use std::collections::BTreeMap;

use cluster::SeededRng;
use serde::Deserialize;

use super::backend::{GRPC, HTTP1};
use crate::ingress::case::{Class, Ingress, PathType, Protocol, Rule};
use crate::ingress::fixtures::{MARKER_SET, domain};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Catalog {
    pub(super) sites: BTreeMap<String, Site>,
    pub(super) scenarios: Vec<Scenario>,
}

/// An Ingress with a host of its own.
#[derive(Deserialize)]
pub(super) struct Site {
    pub(super) class: Class,
    #[serde(default)]
    grpc: bool,
    #[serde(flatten)]
    ingress: Ingress,
}

/// What a client and a backend do.
#[derive(Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Scenario {
    pub(super) name: String,
    pub(super) sites: Vec<String>,
    pub(super) protocols: Vec<Protocol>,
    /// By default, POST with an upload and GET without one.
    pub(super) method: Option<String>,
    pub(super) headers: BTreeMap<String, String>,
    pub(super) upload: Option<Script>,
    pub(super) download: Script,
    /// Whether the backend responds before it reads the upload.
    pub(super) duplex: bool,
    /// The number of clients. The backend responds to none until all their requests have arrived.
    pub(super) clients: Option<usize>,
    /// Facts that Mesh must show, whatever the reference does.
    pub(super) expect: BTreeMap<String, String>,
}

/// How a body is sent and read.
#[derive(Clone, Copy, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Script {
    pub(super) pieces: usize,
    /// The size of each piece.
    pub(super) bytes: usize,
    /// The seconds between two pieces.
    pub(super) every: u64,
    pub(super) framing: Framing,
    pub(super) end: End,
    pub(super) reader: Reader,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Framing {
    Length,
    /// Chunks in HTTP/1.1, and frames without a `Content-Length` in HTTP/2.
    Chunked,
    /// An HTTP/1.0 response, which ends with its connection.
    Close,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum End {
    Complete,
    Trailers,
    /// The sender fails instead of sending its last piece.
    Abort,
    /// The sender keeps the body open.
    Never,
}

/// The reader pauses `pauses` times for `seconds`, each time after another `bytes`.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct Reader {
    pub(super) pauses: usize,
    pub(super) seconds: u64,
    pub(super) bytes: usize,
    /// Whether a client stops its whole connection, as curl does. A browser stops only the HTTP/2 stream.
    pub(super) blocks: bool,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            pieces: 1,
            bytes: 100,
            every: 0,
            framing: Framing::Length,
            end: End::Complete,
            reader: Reader::default(),
        }
    }
}

impl Script {
    pub(super) fn length(self) -> usize {
        self.pieces * self.bytes
    }
}

impl Scenario {
    /// Enlarges the pieces by up to a half.
    pub(super) fn with_random_sizes(&self, rng: &mut SeededRng) -> Self {
        let mut scenario = self.clone();
        for script in scenario.upload.iter_mut().chain([&mut scenario.download]) {
            script.bytes += rng.below(script.bytes as u64 / 2 + 1) as usize;
        }
        scenario
    }
}

impl Catalog {
    pub(super) fn ingresses(&self, class: Class) -> Vec<Ingress> {
        let ingress = |(name, site): (&String, &Site)| {
            let backend = if site.grpc { GRPC } else { HTTP1 };
            let rule = Rule { host: host(name), path: "/".to_owned(), path_type: PathType::Prefix, backend };
            Ingress { rules: vec![rule], tls: true, ..site.ingress.clone() }
        };
        self.sites.iter().filter(|(_, site)| site.class == class).map(ingress).collect()
    }
}

pub(super) fn host(site: &str) -> String {
    format!("{site}.{}", domain(MARKER_SET))
}
