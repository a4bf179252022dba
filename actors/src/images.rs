//! Distributes image blobs between members (ADR 105). `layers` shares the layers of public images within a site.
//! `push` accepts images through the API, `replication` keeps their blobs on every voter, and `pull` fetches them.

mod blobs;
pub(crate) mod layers;
pub(crate) mod peers;
pub(crate) mod pull;
pub(crate) mod push;
pub(crate) mod records;
pub(crate) mod replication;
mod tracker;
mod transfer;

use net_cluster::Endpoint;

use crate::handles::{LocalNode, Members, Store};

/// The handles for storing, replicating and pulling pushed images.
#[derive(Clone, Debug)]
pub(crate) struct Handles {
    pub(crate) node: LocalNode,
    pub(crate) store: Store,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
}
