//! Encodes `audit.k8s.io/v1` Events.
//!
//! Every audited request pays for this, so the fields are written straight into one buffer, and those that all stages
//! share are written once. See <https://kubernetes.io/docs/reference/config-api/apiserver-audit.v1/#audit-k8s-io-v1-Event>.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::meta;
use api_json::{Value, write_string};
use auth::Attributes;
use auth::audit::{Level, Stage};
use jiff::Timestamp;
use jiff::fmt::temporal::DateTimePrinter;
use monitoring_logs::audit::truncate::{MAX_TEXT_BYTES, MAX_VERB_BYTES, truncated};
use serde::Serialize;

use super::Caller;

/// Maximum length of an authenticated request's URI. It contains the command of an exec, so this is more than the
/// server accepts over HTTP, and more than the largest backup hook needs.
const MAX_URI_BYTES: usize = 1 << 20;

/// Maximum length of each text in an anonymous client's event. A valid name fits.
const MAX_ANONYMOUS_BYTES: usize = 256;

/// Maximum length of an error message, which can repeat parts of the request.
const MAX_MESSAGE_BYTES: usize = 4096;

/// Most events at the Metadata level fit in a buffer of this size.
const USUAL_BYTES: usize = 1024;

/// The fields of `objectRef` that an object's metadata can supply.
const IDENTIFIERS: [&str; 3] = ["name", "uid", "resourceVersion"];

const INFALLIBLE: &str = "writing into memory does not fail";

/// The facts about a request that authorization does not look at.
pub(crate) struct Origin<'a> {
    pub(crate) caller: Caller,
    pub(crate) id: &'a str,
    pub(crate) uri: &'a str,
    pub(crate) user_agent: &'a str,
    pub(crate) addresses: &'a [IpAddr],
    pub(crate) received: Timestamp,
}

/// An event's `responseStatus`.
#[derive(Debug)]
pub(crate) enum ResponseStatus {
    Code(u16),
    Failure(Value),
}

/// What is known about a request so far.
#[derive(Debug, Default)]
pub(crate) struct Event {
    pub(super) caller: Caller,
    /// The JSON of the fields that cannot change. For a resource request, it ends inside `objectRef`.
    start: Json,
    /// Which of the [`IDENTIFIERS`] are in `start`, or `None` if there is no `objectRef`.
    identified: Option<[bool; 3]>,
    pub(crate) impersonated_user: Option<Value>,
    pub(crate) response_status: Option<ResponseStatus>,
    pub(super) request_object: Option<Value>,
    pub(super) response_object: Option<Value>,
    /// Whether the request was authorized, and why.
    pub(super) decision: Option<(bool, String)>,
    pub(crate) annotations: BTreeMap<String, String>,
}

impl Event {
    /// Encodes the fields that the events of all stages share.
    pub(crate) fn new(level: Level, request: &Attributes<'_>, origin: &Origin<'_>) -> Self {
        let uri_limit = limit(origin.caller, MAX_URI_BYTES);
        let text_limit = limit(origin.caller, MAX_TEXT_BYTES);

        let mut json = Json(Vec::with_capacity(USUAL_BYTES));
        json.raw(r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1""#);
        json.key("level").serialize(&level);
        json.text("auditID", origin.id);
        json.key("requestURI").string(&truncated(origin.uri, uri_limit));
        json.key("verb").string(&truncated(request.verb, MAX_VERB_BYTES));
        json.user(request.user);
        if !origin.addresses.is_empty() {
            json.key("sourceIPs").serialize(&origin.addresses);
        }
        json.text("userAgent", &truncated(origin.user_agent, text_limit));
        json.key("requestReceivedTimestamp").time(origin.received);

        if request.is_resource {
            // `objectRef` stays open, so that fields can be added until `encode` closes it.
            json.key("objectRef").raw("{");
            for (key, text) in [
                ("resource", request.resource),
                ("namespace", request.namespace),
                ("name", request.name),
                ("apiGroup", request.group),
                ("apiVersion", request.version),
                ("subresource", request.subresource),
            ] {
                json.text(key, &truncated(text, text_limit));
            }
        }

        let identified = request.is_resource.then_some([!request.name.is_empty(), false, false]);
        Self { caller: origin.caller, start: json, identified, ..Self::default() }
    }

    /// Completes `objectRef` from an object's metadata.
    pub(super) fn identify(&mut self, object: &Value) {
        for (is_known, key) in self.identified.iter_mut().flatten().zip(IDENTIFIERS).filter(|(known, _)| !**known) {
            let text = truncated(meta::text(object, key), MAX_TEXT_BYTES);
            self.start.text(key, &text);
            *is_known = !text.is_empty();
        }
    }

    /// Passes the event of one stage to `consume`, as a line of JSON.
    pub(crate) fn encode(&mut self, stage: Stage, now: Timestamp, consume: impl FnOnce(&[u8])) {
        let json = &mut self.start;
        let length = json.0.len();

        if self.identified.is_some() {
            json.raw("}");
        }
        json.key("stage").serialize(&stage);
        json.key("stageTimestamp").time(now);
        json.value("impersonatedUser", self.impersonated_user.as_ref());
        match &mut self.response_status {
            Some(ResponseStatus::Code(code)) => {
                json.raw(r#","responseStatus":{"metadata":{},"code":"#);
                json.serialize(code);
                json.raw("}");
            }
            Some(ResponseStatus::Failure(status)) => {
                if let Some(Value::String(message)) = status.get_mut("message") {
                    *message = truncated(message, limit(self.caller, MAX_MESSAGE_BYTES)).into_owned();
                }
                json.value("responseStatus", Some(status));
            }
            None => {}
        }

        json.value("requestObject", self.request_object.as_ref());
        json.value("responseObject", self.response_object.as_ref());
        json.annotations(self.decision.as_ref(), &self.annotations);
        json.raw("}\n");

        consume(&json.0);
        // Keep only the start, which the events of later stages share.
        json.0.truncate(length);
    }
}

/// Returns the maximum length of a text: `authenticated`, or a small limit for an anonymous caller.
fn limit(caller: Caller, authenticated: usize) -> usize {
    if caller.is_anonymous() { MAX_ANONYMOUS_BYTES } else { authenticated }
}

/// JSON text that is being written.
#[derive(Debug, Default)]
struct Json(Vec<u8>);

impl Json {
    fn raw(&mut self, json: &'static str) {
        self.0.extend_from_slice(json.as_bytes());
    }

    /// Writes a comma, unless an object has just been opened.
    fn separate(&mut self) {
        if self.0.last() != Some(&b'{') {
            self.0.push(b',');
        }
    }

    fn key(&mut self, key: &'static str) -> &mut Self {
        self.separate();
        ["\"", key, "\":"].into_iter().for_each(|part| self.raw(part));
        self
    }

    fn string(&mut self, text: &str) {
        write_string(&mut self.0, text);
    }

    fn serialize(&mut self, value: &impl Serialize) {
        serde_json::to_writer(&mut self.0, value).expect(INFALLIBLE);
    }

    fn time(&mut self, time: Timestamp) {
        const MICROSECONDS: DateTimePrinter = DateTimePrinter::new().precision(Some(6));
        self.raw("\"");
        MICROSECONDS.print_timestamp(&time, &mut self.0).expect(INFALLIBLE);
        self.raw("\"");
    }

    /// Writes a field, unless its text is empty.
    fn text(&mut self, key: &'static str, text: &str) {
        if !text.is_empty() {
            self.key(key).string(text);
        }
    }

    fn value(&mut self, key: &'static str, value: Option<&Value>) {
        if let Some(value) = value {
            value.write_json(&mut self.key(key).0);
        }
    }

    fn user(&mut self, user: &auth::User) {
        self.key("user").raw("{");
        self.text("username", &user.name);
        self.text("uid", &user.uid);
        if !user.groups.is_empty() {
            self.key("groups").serialize(&user.groups);
        }
        if !user.extra.is_empty() {
            self.key("extra").serialize(&user.extra);
        }
        self.raw("}");
    }

    fn annotations(&mut self, decision: Option<&(bool, String)>, others: &BTreeMap<String, String>) {
        if decision.is_none() && others.is_empty() {
            return;
        }

        self.key("annotations").raw("{");
        if let Some((is_allowed, reason)) = decision {
            self.key("authorization.k8s.io/decision").string(if *is_allowed { "allow" } else { "forbid" });
            self.key("authorization.k8s.io/reason").string(&truncated(reason, MAX_TEXT_BYTES));
        }
        // An admission policy's name is the prefix of its keys, and must not let it replace the decision.
        for (key, text) in others.iter().filter(|(key, _)| !key.starts_with("authorization.k8s.io/")) {
            self.separate();
            self.string(key);
            self.raw(":");
            self.string(text);
        }
        self.raw("}");
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use auth::User;

    use super::*;

    fn encoded(event: &mut Event, stage: Stage) -> Value {
        let mut line = Vec::new();
        event.encode(stage, Timestamp::UNIX_EPOCH, |bytes| line = bytes.to_vec());
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        let (value, duplicates) = api::strict::parse(&line).expect("JSON");
        assert!(duplicates.is_empty());
        value
    }

    #[test]
    fn text_from_clients_stays_text_in_every_stage() {
        for text in ["plain", "{", "\"},\"verb\":\"get", "two\nlines\\", "größe\u{0}"] {
            let user = User { name: text.into(), groups: vec![text.into()], ..User::default() };
            let request = Attributes { is_resource: true, resource: text, ..Attributes::path(&user, text, "/") };
            let origin = Origin {
                caller: Caller::Authenticated,
                id: text,
                uri: text,
                user_agent: text,
                addresses: &[],
                received: Timestamp::UNIX_EPOCH,
            };
            let mut event = Event::new(Level::Metadata, &request, &origin);
            let time = "1970-01-01T00:00:00.000000Z";
            let mut expected = json!({
                "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "auditID": text,
                "requestURI": text, "verb": text, "user": { "username": text, "groups": [text] }, "userAgent": text,
                "objectRef": { "resource": text },
                "stage": "RequestReceived", "requestReceivedTimestamp": time, "stageTimestamp": time,
            });
            assert_eq!(encoded(&mut event, Stage::RequestReceived), expected);

            event.identify(&json!({ "metadata": { "uid": text } }));
            event.identify(&json!({ "metadata": { "name": text, "uid": "later" } }));
            (event.decision, event.response_status) = (Some((true, text.into())), Some(ResponseStatus::Code(201)));
            event.annotations.extend([text, "authorization.k8s.io/decision"].map(|key| (key.into(), text.into())));
            expected["stage"] = json!("ResponseComplete");
            expected["objectRef"] = json!({ "resource": text, "name": text, "uid": text });
            expected["responseStatus"] = json!({ "metadata": {}, "code": 201 });
            expected["annotations"] =
                json!({ "authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": text });
            expected["annotations"][text] = json!(text);
            assert_eq!(encoded(&mut event, Stage::ResponseComplete), expected);
        }
    }
}
