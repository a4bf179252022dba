//! The table of targets.

mod backups;
mod body;
mod credentials;
mod disk;
mod expressions;
mod host_files;
mod http;
mod http2;
mod images;
mod ingress_requests;
mod monitoring;
mod names;
mod nodes;
mod outgoing;
mod replica;
mod routes;
mod s3;
mod settings;
mod streams;

use crate::Target;

/// Every target.
pub const TARGETS: &[Target] = &[
    http::PATH,
    http::ACCEPT,
    http::SELECTORS,
    http::CONTINUE,
    http2::FRAMES,
    http2::HEADER_BLOCK,
    credentials::CERTIFICATE,
    credentials::TOKEN,
    credentials::IMPERSONATION,
    body::JSON,
    body::YAML,
    body::PROTOBUF,
    body::PATCHES,
    streams::SPDY,
    nodes::FRAMES,
    nodes::JOIN,
    nodes::JOIN_TOKEN,
    nodes::PODS_PACKETS,
    nodes::NOTES,
    nodes::SOCKET_ROW,
    nodes::NEIGHBOUR_MESSAGE,
    nodes::RULESET_NOTIFICATION,
    nodes::ANNOUNCEMENT,
    nodes::GOSSIP_RECORD,
    nodes::GOSSIP_FRAME,
    nodes::ROUTED,
    nodes::JOIN_DETAILS,
    names::PACKET,
    names::API_ADDRESS,
    names::IMAGE,
    names::CONTAINER_FILES,
    images::ARCHIVE,
    images::MANIFEST,
    images::NAME,
    outgoing::REGISTRY,
    outgoing::REGISTRIES_FILE,
    outgoing::PROXY,
    settings::DURATION,
    settings::GO_DURATION,
    settings::ACCESS,
    settings::ID_TOKEN,
    settings::TAINT,
    settings::COREFILE,
    settings::BACKUP,
    settings::RECOVERY_KEY,
    s3::RESPONSE,
    backups::LABELS,
    replica::ROUND,
    ingress_requests::HOST,
    ingress_requests::PATH,
    ingress_requests::REWRITE,
    ingress_requests::STREAM,
    routes::ANNOTATIONS,
    routes::MIDDLEWARE,
    routes::REGEX,
    routes::SOURCE,
    expressions::EXPRESSION,
    expressions::REGEXP,
    expressions::JSON_PATH,
    expressions::STRING_FORMATS,
    host_files::RESOLV_CONF,
    host_files::MOUNT_TABLE,
    disk::LOG,
    disk::COMMAND,
    monitoring::METRICS,
    monitoring::JOURNAL,
    monitoring::QUERIES,
];

/// Converts strings to inputs.
fn texts(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}

/// Converts arbitrary bytes to text, lossily.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a future that only reads bytes already in memory.
fn wait<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.expect("a runtime without drivers").block_on(future)
}
