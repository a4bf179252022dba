//! The audit log. The policy decides what is recorded about a request, and [`backends`] delivers the events.
//!
//! See <https://kubernetes.io/docs/tasks/debug/debug-cluster/audit/>.

pub(crate) mod action;
pub(crate) mod backends;
pub(crate) mod backup_hook;
pub(crate) mod sign_in;

use std::net::IpAddr;

use api::kinds::Kind;
use api::kinds::token::TOKEN_REVIEW;
use api_json::{Value, json};
use auth::Attributes;
use auth::audit::{Level, Stage, Treatment};

use crate::object;
use crate::request::audit_trail::{AuditTrail, Caller, MAX_BODY_BYTES, Origin, ResponseStatus};
use crate::request::head::{Head, Session};
use crate::request::{Body, Object, Payload, Reply, Request, attributes, decode};
use crate::state::ServerState;
use crate::status::ApiError;

/// Maximum number of addresses taken from a request's headers.
const MAX_FORWARDED: usize = 8;

/// Returns how the audit policy records a request, or `None` if auditing is off or the policy omits the request.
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
    let peer = session.client.map(|address| address.to_canonical());
    let caller = Caller::of(request.user, peer);

    let mut forwarded = forwarded_addresses(head);
    let mut addresses = Vec::new();
    if let Some(peer) = peer {
        // As upstream, a user controls every address except the last.
        if !caller.is_anonymous() {
            addresses = std::mem::take(&mut forwarded);
        }
        addresses.push(peer);
        addresses.dedup();
    }

    // With another request's ID, an event would pass for a stage of that request.
    let new_id = (caller.is_anonymous() && head.headers.contains_key("audit-id")).then(object::uid);

    let origin = Origin {
        caller,
        id: new_id.as_ref().unwrap_or(&head.audit_id),
        uri: head.uri.path_and_query().map_or("/", |uri| uri.as_str()),
        user_agent: head.text(http::header::USER_AGENT).unwrap_or_default(),
        addresses: &addresses,
        received: head.received,
    };
    let trail = AuditTrail::new(&shared.audit.events, treatment, request, &origin);

    if new_id.is_some() {
        trail.annotate("mesh.dev/claimed-audit-id", || head.audit_id.clone());
    }
    if !forwarded.is_empty() {
        let texts: Vec<String> = forwarded.iter().map(IpAddr::to_string).collect();
        trail.annotate("mesh.dev/claimed-source-ips", || texts.join(","));
    }
    trail
}

fn forwarded_addresses(head: &Head) -> Vec<IpAddr> {
    let lists = ["x-forwarded-for", "x-real-ip"].into_iter().filter_map(|name| head.text(name));
    let addresses = lists.flat_map(|list| list.split(',')).filter_map(|address| address.trim().parse().ok());
    addresses.take(MAX_FORWARDED).collect()
}

/// Starts the record of a request from a controller, the scheduler or a kubelet. `query` is appended to its URI.
pub(crate) async fn begin_internal(shared: &ServerState, request: &mut Request, query: &str) {
    let attributes = attributes::attributes(&request.user, Some(request.verb), &request.target, &request.query);
    let Some(treatment) = treatment(shared, &attributes).await else { return };

    // Any client can make a node review a token, by sending one to the kubelet's port.
    let caller = match request.target.kind.is(&TOKEN_REVIEW) {
        true => Caller::Anonymous(None),
        false => Caller::Authenticated,
    };

    let id = object::uid();
    let uri = request.target.path() + query;
    let origin =
        Origin { caller, id: &id, uri: &uri, user_agent: &request.user_agent, addresses: &[], received: request.now };
    let trail = AuditTrail::new(&shared.audit.events, treatment, &attributes, &origin);
    trail.record(Stage::RequestReceived);
    request.lifetime = request.lifetime.clone().holding(trail.guard());
    request.audit = trail;
}

/// Records the body of an authorized request.
pub(crate) fn record_request(request: &Request) {
    request.audit.set_request(|| match &request.body {
        Body::Encoded(bytes) if bytes.is_empty() => Some(Value::Null),
        // `None` means that the body is too large to record.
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

    if let Payload::Object(Object::Served(review)) = &reply.payload
        && kind.is(&TOKEN_REVIEW)
        && review["status"]["authenticated"] == true
    {
        trail.lift_limits();
    }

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
                    "kind": format!("{}List", kind.kind()), "apiVersion": kind.api_version(),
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
    json!({ "metadata": {}, "status": "Failure", "reason": reason, "message": message, "code": error.code() })
}
