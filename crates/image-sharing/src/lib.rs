//! Distributes image blobs between members (ADR 027). `layers` shares the layers of public images within a site.
//! `push` accepts images through the API, `replication` keeps their blobs on every voter, and `pull` fetches them.
//! `install` puts an image on every node.

mod blobs;
pub mod install;
pub mod layers;
pub mod peers;
pub mod pull;
pub mod push;
pub mod records;
pub mod replication;
mod tracker;
mod transfer;

use net_cluster::Endpoint;
use node_base::handles::{LocalNode, Members, Store};

/// The handles for storing, replicating and pulling pushed images.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct Handles {
    pub node: LocalNode,
    pub store: Store,
    pub members: Members,
    pub endpoint: Endpoint,
}
