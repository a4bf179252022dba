//! Tests the server over real TLS sockets, with HTTP/1.1 and HTTP/2 and an in-memory store.

#![allow(clippy::unwrap_used, reason = "test helpers may panic")]

mod advisories;
mod aggregation;
mod audit;
mod authorization;
mod backups;
mod bodies;
mod cluster;
mod custom;
mod external_auth;
mod faulty;
mod hardening;
mod identity;
mod key_exchange;
mod limits;
mod load_balancers;
mod mock;
mod monitoring;
mod own_objects;
mod pod_security;
mod policies;
mod protobuf;
mod proxy;
mod replay;
mod responses;
mod revocation;
mod routes;
mod shutdown;
mod streams;
mod tenants;
mod upstream;
mod watches;
mod webhooks;
mod wire;
