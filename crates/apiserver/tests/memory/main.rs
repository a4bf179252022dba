//! Tests the API through the in-process client and an in-memory store, without sockets, disk or other nodes.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod additions;
mod bounds;
mod cluster;
mod defaults;
mod deleted_nodes;
mod device_claims;
mod evictions;
mod exposure;
mod pipeline;
mod pods;
mod quotas;
mod services;
mod storage;
mod tolerations;
mod watches;
mod workloads;
