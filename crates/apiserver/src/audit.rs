//! The audit log. The policy decides what is recorded about a request, and [`backends`] delivers the events.
//!
//! See <https://kubernetes.io/docs/tasks/debug/debug-cluster/audit/>.

pub(crate) mod backends;
pub(crate) mod backup_hook;

use std::net::IpAddr;

use api::kinds::Kind;
use api_json::{Value, json};
use auth::Attributes;
use auth::audit::{Level, Stage, Treatment};

use crate::object;
use crate::request::audit_trail::{AuditTrail, MAX_BODY_BYTES, Origin, ResponseStatus};
use crate::request::head::{Head, Session};
use crate::request::{Body, Object, Payload, Reply, Request, attributes, decode};
use crate::state::ServerState;
use crate::status::ApiError;

/// Maximum number of addresses taken from a request's headers.
const MAX_FORWARDED: usize = 8;

async fn treatment(shared: &ServerState, request: &Attributes<'_>) -> Option<Treatment> {
    let treatment = shared.access.audit.get(shared).await?.policy.evaluate(request);
    (treatment.level != Level::None).then_some(treatment)
}

/// Starts the record of an HTTP request.
pub(crate) async fn begin(
    shared: &ServerState,
    session: &Session,
    head: &Head,
    request: &Attributes<'_>,
) -> AuditTrail {
    let Some(treatment) = treatment(shared, request).await else { return AuditTrail::default() };
    let origin = Origin {
        id: &head.audit_id,
        uri: head.uri.path_and_query().map_or("/", |uri| uri.as_str()),
        user_agent: head.text(http::header::USER_AGENT).unwrap_or_default(),
        addresses: &source_addresses(session, head),
        received: head.received,
    };
    AuditTrail::new(&shared.audit.events, treatment, request, &origin)
}

/// As upstream, the client controls every address except the last, which is that of the connection.
fn source_addresses(session: &Session, head: &Head) -> Vec<IpAddr> {
    let named = ["x-forwarded-for", "x-real-ip"].into_iter().filter_map(|name| head.text(name));
    let named = named.flat_map(|list| list.split(',')).filter_map(|address| address.trim().parse().ok());
    let mut addresses: Vec<IpAddr> = named.take(MAX_FORWARDED).collect();
    addresses.extend(session.client.map(|address| address.to_canonical()));
    addresses.dedup();
    addresses
}

/// Starts the record of a request from a controller, the scheduler or a kubelet. `query` is appended to its URI.
pub(crate) async fn begin_internal(shared: &ServerState, request: &mut Request, query: &str) {
    let attributes = attributes::attributes(&request.user, Some(request.verb), &request.target, &request.query);
    let Some(treatment) = treatment(shared, &attributes).await else { return };

    let id = object::uid();
    let uri = request.target.path() + query;
    let origin = Origin { id: &id, uri: &uri, user_agent: &request.user_agent, addresses: &[], received: request.now };
    let trail = AuditTrail::new(&shared.audit.events, treatment, &attributes, &origin);
    trail.record(Stage::RequestReceived);
    request.lifetime = request.lifetime.clone().holding(trail.guard());
    request.audit = trail;
}

/// Records the body of an authorized request.
pub(crate) fn record_request(request: &Request) {
    request.audit.set_request(|| match &request.body {
        Body::Encoded(bytes) if bytes.is_empty() => Some(Value::Null),
        Body::Encoded(bytes) if bytes.len() > MAX_BODY_BYTES => None,
        _ => Some(decode::parse(request).unwrap_or_default()),
    });
}

/// Records a successful reply.
pub(crate) fn record_reply(trail: &AuditTrail, kind: &Kind, reply: &Reply) {
    if trail.level() == Level::None {
        return;
    }
    record_code(trail, reply.code);
    // The name of a new object can be generated.
    if let (201, Payload::Object(Object::Stored(record))) = (reply.code, &reply.payload) {
        trail.identify(&json!({ "metadata": { "name": object::name_of(&record.key) } }));
    }
    trail.set_response(|| match &reply.payload {
        Payload::Object(Object::Stored(record)) => Some(object::served(kind, record)),
        Payload::Object(Object::Served(value)) => Some(value.clone()),
        Payload::List(list) => {
            let size: usize = list.records.iter().map(|record| record.body.rendered_bound()).sum();
            let items = list.records.iter().map(|record| object::served(kind, record));
            (size <= MAX_BODY_BYTES).then(|| {
                json!({
                    "kind": format!("{}List", kind.kind), "apiVersion": kind.api_version(),
                    "metadata": { "resourceVersion": list.revision.0.to_string() }, "items": items.collect::<Vec<_>>(),
                })
            })
        }
        Payload::Watch(_) => Some(Value::Null),
    });
}

/// Records a response's status code.
pub(crate) fn record_code(trail: &AuditTrail, code: u16) {
    trail.set_status(|| ResponseStatus::Code(code));
}

/// Records an error response.
pub(crate) fn record_error(trail: &AuditTrail, error: &ApiError) {
    trail.set_status(|| ResponseStatus::Failure(status(error)));
    trail.set_response(|| Some(error.to_json()));
}

/// Returns the `responseStatus` of an error.
pub(crate) fn status(error: &ApiError) -> Value {
    let api::status::Status { reason, message, .. } = &*error.status;
    let message = &message[..message.floor_char_boundary(4096)];
    json!({ "metadata": {}, "status": "Failure", "reason": reason, "message": message, "code": error.code() })
}
