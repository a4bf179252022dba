//! Tests the server over real TLS sockets, with HTTP/1.1 and HTTP/2 and an in-memory store.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod aggregation;
mod answers;
mod bodies;
mod cluster;
mod custom;
mod endings;
mod faulty;
mod identity;
mod limits;
mod monitoring;
mod pod_security;
mod policies;
mod protobuf;
mod proxy;
mod replay;
mod rights;
mod routes;
mod streams;
mod watches;
mod webhooks;
mod wire;
