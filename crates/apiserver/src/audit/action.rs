//! Audit events for actions that are not API requests, such as issuing a kubeconfig or admitting a node (ADR 133).
//!
//! They are recorded whenever auditing is on, because a policy written for Kubernetes has no rule for them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;

use auth::audit::{Level, Stage};
use auth::certificate::Certificate;
use auth::user::CREDENTIAL_ID;
use auth::{Attributes, User};
use http::StatusCode;
use monitoring_logs::audit::truncate::{MAX_TEXT_BYTES, truncated};

use crate::object;
use crate::request::audit_trail::{Caller, Event, Origin, ResponseStatus};
use crate::state::ServerState;

/// The API group of the events' resources, and the prefix of their annotations.
const GROUP: &str = "mesh.dev";

/// An action for the audit log. No part of it may be a secret.
#[derive(Clone, Debug)]
#[must_use]
pub struct AuditAction {
    verb: &'static str,
    resource: &'static str,
    namespace: String,
    name: String,
    user: User,
    impersonated: Option<User>,
    address: Option<IpAddr>,
    status: StatusCode,
    annotations: BTreeMap<String, String>,
}

impl AuditAction {
    /// Describes a successful action by an unauthenticated client. `name` may be empty.
    pub fn new(verb: &'static str, resource: &'static str, name: impl Display) -> Self {
        Self {
            verb,
            resource,
            namespace: String::new(),
            name: name.to_string(),
            user: User::default(),
            impersonated: None,
            address: None,
            status: StatusCode::OK,
            annotations: BTreeMap::new(),
        }
    }

    /// Sets the namespace of the object.
    pub fn in_namespace(self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), ..self }
    }

    /// Sets the authenticated user.
    pub fn by(self, user: User) -> Self {
        Self { user, ..self }
    }

    /// Sets the user that the authenticated user acts as.
    pub fn impersonating(self, impersonated: Option<User>) -> Self {
        Self { impersonated, ..self }
    }

    /// Sets the address of the client's connection.
    pub fn with_address(self, address: Option<IpAddr>) -> Self {
        Self { address: address.map(|address| address.to_canonical()), ..self }
    }

    /// Sets the outcome.
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    /// Sets the outcome to 200 or 500. An error's text is not recorded, because it can repeat a secret from the input.
    pub fn with_success(self, has_succeeded: bool) -> Self {
        self.with_status(if has_succeeded { StatusCode::OK } else { StatusCode::INTERNAL_SERVER_ERROR })
    }

    /// Adds the annotation `mesh.dev/KEY`.
    pub fn with(mut self, key: &str, value: impl Display) -> Self {
        self.annotations.insert(format!("{GROUP}/{key}"), truncated(&value.to_string(), MAX_TEXT_BYTES).into_owned());
        self
    }

    /// Describes a client certificate, given in DER. The events of its requests have the same credential ID.
    pub fn with_certificate(mut self, der: &[u8]) -> Self {
        let Ok(Certificate { user, not_after, .. }) = Certificate::read(der) else { return self };
        let id = user.extra.get(CREDENTIAL_ID).map(|ids| ids.concat()).unwrap_or_default();

        // Not truncated, because a long first group could then hide `system:masters`.
        self.annotations.insert(format!("{GROUP}/groups"), user.groups.join(","));
        self.name.clone_from(&user.name);
        self.with("credential-id", id).with("expires", jiff::Timestamp::from_second(not_after).unwrap_or_default())
    }

    /// Returns whether the client had no valid credentials.
    #[must_use]
    pub fn is_anonymous(&self) -> bool {
        self.caller().is_anonymous()
    }

    fn caller(&self) -> Caller {
        Caller::of(&self.user, self.address)
    }

    /// Returns the event as a line of JSON, with the current time.
    #[must_use]
    pub fn encode(self) -> Vec<u8> {
        let now = clock::now();
        let origin = Origin {
            caller: self.caller(),
            id: &object::uid(),
            uri: &format!("/mesh/v1/{}", self.resource),
            user_agent: "",
            addresses: self.address.as_slice(),
            received: now,
        };
        let attributes = Attributes::resource(&self.user, self.verb, GROUP, self.resource, &self.namespace, &self.name);

        let mut event = Event::new(Level::Metadata, &Attributes { version: "v1", ..attributes }, &origin);
        event.response_status = Some(ResponseStatus::Code(self.status.as_u16()));
        event.impersonated_user = self.impersonated.as_ref().map(User::to_value);
        event.annotations = self.annotations;

        let mut encoded = Vec::new();
        event.encode(Stage::ResponseComplete, now, |line| encoded.extend_from_slice(line));
        encoded
    }
}

/// Queues an action's event if auditing is on.
pub(crate) async fn record(shared: &ServerState, action: AuditAction) {
    if shared.access.audit.get(shared).await.is_some() {
        shared.audit.events.record(action.caller(), &action.encode(), clock::now());
    }
}

/// Queues lines from [`AuditAction::encode`] if auditing is on.
pub(crate) async fn record_encoded(shared: &ServerState, lines: &[u8]) {
    if shared.access.audit.get(shared).await.is_some() {
        shared.audit.events.push(Caller::Authenticated, lines);
    }
}
