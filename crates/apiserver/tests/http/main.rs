//! The server as clients meet it: real TLS on a real socket, HTTP/1.1 and HTTP/2, over a store in memory.

#![allow(clippy::unwrap_used, reason = "a test's helpers may fail loudly")]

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
