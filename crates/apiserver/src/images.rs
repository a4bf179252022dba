//! The endpoints of `mesh image load`. Those under `/mesh/v1/images/<namespace>` are authorized as the namespaced
//! resource `images.mesh.dev`, and `/mesh/v1/nodeimages` as the cluster-scoped `nodeimages.mesh.dev`. Neither is in
//! discovery. The node stores the images.

use std::io;

use api::status::Status;
use api_json::{Value, json};
use auth::Attributes;
use auth::attributes::RequestInfo;
use futures::{StreamExt, TryStreamExt};
use http::{Method, Response, header};
use http_body_util::BodyExt;
use hyper::body::Incoming;

use crate::authorizer;
use crate::credentials::client_certificates::RequestLifetime;
use crate::http::body::{self, ReplyBody};
use crate::node_client::images::{GROUP, NODE_RESOURCE, RESOURCE, Tag};
use crate::request::User;
use crate::request::head::Head;
use crate::response::plain;
use crate::state::ServerState;
use crate::status::ApiError;

/// An image request.
#[derive(Debug, PartialEq)]
pub(crate) enum Operation {
    /// `GET <namespace>`
    List,
    /// `POST <namespace>/missing`
    Missing,
    /// `PUT <namespace>/blobs/<digest>`
    Upload { digest: String },
    /// `PUT <namespace>/names/<repository>:<tag>`. Slashes in the repository are percent-encoded.
    Tag,
    /// `DELETE <namespace>/names/<repository>:<tag>`
    Delete,
    /// `PUT /mesh/v1/nodeimages/<reference>`. Slashes in the reference are percent-encoded.
    Load,
}

impl Operation {
    /// Returns the operation of a request and its authorization attributes.
    pub(crate) fn of(head: &Head) -> Option<(Self, RequestInfo)> {
        let rest = head.segments.get(2..).filter(|_| head.segments[..2] == ["mesh", "v1"])?;
        let rest: Vec<&str> = rest.iter().map(String::as_str).collect();

        let (resource, namespace, rest) = match &rest[..] {
            [RESOURCE, namespace, rest @ ..] if !namespace.contains('/') => (RESOURCE, *namespace, rest),
            [NODE_RESOURCE, rest @ ..] => (NODE_RESOURCE, "", rest),
            _ => return None,
        };

        let (operation, verb, name) = match (resource, &head.method, rest) {
            (RESOURCE, &Method::GET, []) => (Self::List, "list", ""),
            (RESOURCE, &Method::POST, ["missing"]) => (Self::Missing, "create", ""),
            (RESOURCE, &Method::PUT, ["blobs", digest]) => {
                (Self::Upload { digest: (*digest).to_owned() }, "create", "")
            }
            (RESOURCE, &Method::PUT, ["names", name]) => (Self::Tag, "create", *name),
            (RESOURCE, &Method::DELETE, ["names", name]) => (Self::Delete, "delete", *name),
            (NODE_RESOURCE, &Method::PUT, [reference]) => (Self::Load, "import", *reference),
            _ => return None,
        };

        let info = RequestInfo {
            verb: verb.to_owned(),
            is_resource: true,
            group: GROUP.to_owned(),
            version: "v1".to_owned(),
            resource: resource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            path: head.path.clone(),
            ..RequestInfo::default()
        };
        Some((operation, info))
    }

    /// Returns whether the request lasts as long as a transfer of blobs.
    pub(crate) fn is_transfer(&self) -> bool {
        matches!(self, Self::Upload { .. } | Self::Tag | Self::Load)
    }
}

/// Handles an authorized request.
pub(crate) async fn handle(
    shared: &ServerState,
    user: &User,
    lifetime: RequestLifetime,
    head: &Head,
    operation: &Operation,
    info: &RequestInfo,
    body: Incoming,
) -> Result<Response<ReplyBody>, ApiError> {
    let permit = operation.is_transfer().then(|| shared.images.transfers.try_acquire());
    let _permit = permit.transpose().map_err(|_| ApiError::too_many_requests())?;

    let response = tokio::select! {
        response = execute(shared, user, head, operation, info, body) => response?,
        () = lifetime.ended() => {
            return Err(ApiError::unavailable("the server is shutting down, or the credentials were revoked"));
        }
    };
    Ok(plain(200, "application/json", ReplyBody::Full(response.to_string().into())))
}

async fn execute(
    shared: &ServerState,
    user: &User,
    head: &Head,
    operation: &Operation,
    info: &RequestInfo,
    body: Incoming,
) -> Result<Value, ApiError> {
    let backend =
        shared.images.backend.get().ok_or_else(|| ApiError::unavailable("this API server stores no images"))?;
    let namespace = &info.namespace;
    let name = &info.name;
    let timeout = shared.config.body_timeout();

    match operation {
        Operation::List => backend.list(namespace).await,
        Operation::Missing => backend.missing(namespace, body::read(body, timeout).await?).await,
        Operation::Upload { digest } => {
            let size = head.text(header::CONTENT_LENGTH).and_then(|size| size.parse().ok());
            let size =
                size.ok_or_else(|| Status::failure(411, "BadRequest", "an upload needs a Content-Length", None))?;
            let content = body.into_data_stream().map_err(io::Error::other).boxed();
            backend.upload(digest, size, content).await.map(|()| json!({}))
        }
        Operation::Tag => {
            let body = body::read(body, timeout).await?;
            let may_replace =
                authorizer::request(shared, &Attributes { verb: "update", ..info.attributes(user) }).await;
            backend.tag(Tag { namespace, name, user: &user.name, may_replace, body }).await
        }
        Operation::Delete => backend.delete(namespace, name).await.map(|()| json!({})),
        Operation::Load => backend.load(name, &user.name, body::read(body, timeout).await?).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_authorized_in_their_namespace() {
        let check = |method: &str, path: &str, expect: Option<[&str; 3]>| {
            let request = http::Request::builder().method(method).uri(format!("/mesh/v1/images{path}"));
            let info = Operation::of(&Head::of(request.body(()).unwrap().into_parts().0)).map(|(_, info)| info);
            let got = info.as_ref().map(|info| [&*info.verb, &*info.namespace, &*info.name]);
            assert_eq!(got, expect, "{method} {path}");
        };
        check("GET", "/dev", Some(["list", "dev", ""]));
        check("POST", "/dev/missing", Some(["create", "dev", ""]));
        check("PUT", "/dev/blobs/sha256:1", Some(["create", "dev", ""]));
        check("PUT", "/dev/names/team%2Fapp:1", Some(["create", "dev", "team/app:1"]));
        check("DELETE", "/dev/names/app:1", Some(["delete", "dev", "app:1"]));
        check("GET", "", None);
        check("GET", "/dev%2Fteam", None);
        check("GET", "/dev/blobs/sha256:1", None);
        check("PUT", "/dev/app:1", None);
    }

    #[test]
    fn loading_under_any_name_needs_a_permission_that_no_namespace_grants() {
        let request = http::Request::put("/mesh/v1/nodeimages/quay.io%2Fteam%2Fapp:1").body(()).unwrap();
        let (operation, info) = Operation::of(&Head::of(request.into_parts().0)).unwrap();

        assert_eq!(operation, Operation::Load);
        let attributes = [&info.verb, &info.resource, &info.namespace, &info.name];
        assert_eq!(attributes, ["import", "nodeimages", "", "quay.io/team/app:1"]);
    }
}
