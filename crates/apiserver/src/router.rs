//! Decides which handler serves an HTTP request.

use std::sync::Arc;

use auth::attributes::RequestInfo;
use auth::{Attributes, User};
use http::{Method, header};

use crate::flow_control::FlowSchema;
use crate::http::accept::{self, Format};
use crate::monitoring::routes::{self, Endpoint};
use crate::node_client::admin;
use crate::request::attributes::attributes;
use crate::request::head::Head;
use crate::request::route::{self, Target, Verb};
use crate::state::api_services::ExtensionServer;
use crate::state::{ServerState, catalog};
use crate::{images, resource_metrics, streams};

/// The handler of a request, with what the filters need to know about it.
pub(crate) enum Destination {
    /// An object or collection of a kind that this server serves.
    Resource {
        target: Target,
        /// `None` if the HTTP method has no meaning for the target.
        verb: Option<Verb>,
        /// `None` if the client accepts no format that the server can produce.
        format: Option<Format>,
    },
    /// An API group that another server implements.
    Aggregated { remote: Arc<ExtensionServer>, info: RequestInfo },
    /// The built-in `metrics.k8s.io`.
    ResourceMetrics { info: RequestInfo, format: Option<Format> },
    /// A log, event or metric query below `/mesh`.
    Monitoring(Endpoint),
    /// A request about pushed images.
    Images { operation: images::Operation, info: RequestInfo },
    /// A cluster command.
    Admin(admin::Operation),
    /// Discovery, OpenAPI, health checks, and every unknown path.
    NonResource,
}

impl Destination {
    /// Returns the attributes with which the request is authorized and audited.
    pub(crate) fn attributes<'a>(&'a self, user: &'a User, head: &'a Head) -> Attributes<'a> {
        match self {
            Self::Resource { target, verb, .. } => attributes(user, *verb, target, &head.query),
            Self::Aggregated { info, .. } | Self::ResourceMetrics { info, .. } | Self::Images { info, .. } => {
                info.attributes(user)
            }
            Self::Admin(operation) => crate::node_client::admin::attributes(*operation, user),
            Self::Monitoring(_) => Attributes::path(user, "get", &head.path),
            Self::NonResource => Attributes::path(user, &head.verb, &head.path),
        }
    }

    /// Returns whether the request may last as long as the client wants. An extension server applies its own limits.
    pub(crate) fn is_long_running(&self) -> bool {
        match self {
            Self::Resource { target, verb, .. } => *verb == Some(Verb::Watch) || streams::is_stream(target),
            Self::Aggregated { .. } => true,
            Self::Images { operation, .. } => operation.is_transfer(),
            Self::ResourceMetrics { .. } | Self::Monitoring(_) | Self::Admin(_) | Self::NonResource => false,
        }
    }
}

/// A routed request.
pub(crate) struct Route {
    pub(crate) destination: Destination,
    /// The FlowSchema that matched, once the request has reached flow control.
    pub(crate) flow_schema: Option<Arc<FlowSchema>>,
    /// Whether the path had the deprecated `watch` segment.
    legacy_watch: bool,
}

impl Route {
    /// Routes by this node's catalog. Rewrites the deprecated form of a watch path in `head` to the current form.
    pub(crate) fn of(shared: &ServerState, head: &mut Head) -> Self {
        if let Some(remote) = shared.aggregation.server_for(&head.segments) {
            let destination = Destination::Aggregated { remote, info: info(head) };
            return Self { destination, flow_schema: None, legacy_watch: false };
        }

        let legacy_watch = route::strip_watch_segment(&mut head.segments);
        let destination = if resource_metrics::is_metrics_path(&head.segments) {
            let format = accept::negotiate(head.text(header::ACCEPT), false, false);
            Destination::ResourceMetrics { info: info(head), format }
        } else if let Some(target) = catalog::target(shared, &head.segments) {
            resource(head, target, legacy_watch)
        } else if let Some((endpoint, _)) = routes::find(&head.segments) {
            Destination::Monitoring(endpoint)
        } else if let Some((operation, info)) = images::Operation::of(head) {
            Destination::Images { operation, info }
        } else if head.method == Method::POST
            && let Some(operation) = admin::Operation::of_path(&head.segments)
        {
            Destination::Admin(operation)
        } else {
            Destination::NonResource
        };
        Self { destination, flow_schema: None, legacy_watch }
    }

    /// Whether the path could belong to a CustomResourceDefinition that this node has not loaded yet.
    pub(crate) fn may_be_stale(&self, head: &Head) -> bool {
        matches!(self.destination, Destination::NonResource) && catalog::may_be_new(&head.segments)
    }

    /// Routes again by the newest definitions. This costs a linearizable read.
    pub(crate) async fn refresh(&mut self, shared: &ServerState, head: &mut Head) {
        if let Some(target) = catalog::newest_target(shared, &head.segments).await {
            self.destination = resource(head, target, self.legacy_watch);
        }
    }
}

fn resource(head: &mut Head, target: Target, legacy_watch: bool) -> Destination {
    let target = if legacy_watch { target.into_watch(&mut head.query) } else { target };
    let verb = target.verb(&head.method, &head.query);
    let format = accept::negotiate(head.text(header::ACCEPT), target.has_tables(), target.kind.custom().is_none());
    Destination::Resource { target, verb, format }
}

fn info(head: &Head) -> RequestInfo {
    let query: Vec<(&str, &str)> = head.query.pairs().collect();
    RequestInfo::parse(head.method.as_str(), &head.path, &query)
}
