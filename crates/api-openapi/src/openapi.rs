//! Renders OpenAPI documents as kube-apiserver serves them: `/openapi/v3` (an index and one document per group version)
//! and `/openapi/v2` (a single document).
//!
//! Rendering is pure and deterministic, so a content hash can identify a document. It takes a few milliseconds, so
//! callers cache the result. The deprecated `/watch/` paths and security schemes are omitted.
//!
//! See <https://kubernetes.io/docs/concepts/overview/kubernetes-api/#openapi-interface-definition>.

mod custom;
mod enrich;
mod gnostic;
mod lists;
mod operations;
mod parameters;

use api::custom::Custom;
use api_json::{Map, Value, json};

use crate::schemas;

/// A served resource and its verbs.
#[derive(Clone, Debug)]
pub struct Resource<'a> {
    /// API group; empty for the core group.
    pub group: &'a str,
    /// Version within the group.
    pub version: &'a str,
    /// Kind of its objects.
    pub kind: &'a str,
    /// The plural name used in paths.
    pub plural: &'a str,
    /// Whether the resource is namespaced.
    pub namespaced: bool,
    /// The supported verbs.
    pub verbs: &'static [&'static str],
    /// The subresources.
    pub subresources: Vec<Subresource<'a>>,
    /// For a custom kind, its type name and compiled CRD version.
    pub custom: Option<(&'a str, &'a Custom)>,
}

/// A subresource and its verbs.
#[derive(Clone, Debug)]
pub struct Subresource<'a> {
    /// Last segment of its path.
    pub name: &'static str,
    /// Group, version and kind of its body.
    pub body: (&'a str, &'a str, &'a str),
    /// The supported verbs.
    pub verbs: &'static [&'static str],
}

/// The OpenAPI version of a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    V2,
    V3,
}

impl Dialect {
    /// Returns the prefix of schema references.
    fn ref_prefix(self) -> &'static str {
        match self {
            Self::V2 => "#/definitions/",
            Self::V3 => "#/components/schemas/",
        }
    }

    fn reference(self, name: &str) -> Value {
        json!({ "$ref": format!("{}{name}", self.ref_prefix()) })
    }
}

/// Renders the document at `/openapi/v3/<path>` for the resources of one group version. `release` is the version that
/// `/version` reports.
#[must_use]
pub fn v3(resources: &[Resource], release: &str) -> Value {
    json!({
        "openapi": "3.0.0",
        "info": { "title": "Kubernetes", "version": release },
        "paths": paths(resources, Dialect::V3),
        "components": { "schemas": definitions(resources, Dialect::V3) },
    })
}

/// Renders the document at `/openapi/v2` for all resources.
#[must_use]
pub fn v2(resources: &[Resource], release: &str) -> Value {
    json!({
        "swagger": "2.0",
        "info": { "title": "Kubernetes", "version": release },
        "paths": paths(resources, Dialect::V2),
        "definitions": definitions(resources, Dialect::V2),
    })
}

/// The protobuf encoding of a document and its media types. The first accepted type contains an `@`, which is invalid:
/// client-go requests it, but cannot parse a response that uses it.
#[derive(Clone, Copy, Debug)]
pub struct Protobuf {
    /// Media types in `Accept`.
    pub accepted: &'static [&'static str],
    /// The `Content-Type`.
    pub media: &'static str,
    /// Encodes a JSON document as protobuf.
    pub encode: fn(&Value) -> Vec<u8>,
}

/// The protobuf encoding of [`v2`] documents.
pub const V2_PROTOBUF: Protobuf = Protobuf {
    accepted: &[
        "application/com.github.proto-openapi.spec.v2@v1.0+protobuf",
        "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
    ],
    media: "application/com.github.proto-openapi.spec.v2.v1.0+protobuf",
    encode: gnostic::v2,
};

/// The protobuf encoding of [`v3`] documents.
pub const V3_PROTOBUF: Protobuf = Protobuf {
    accepted: &[
        "application/com.github.proto-openapi.spec.v3@v1.0+protobuf",
        "application/com.github.proto-openapi.spec.v3.v1.0+protobuf",
    ],
    media: "application/com.github.proto-openapi.spec.v3.v1.0+protobuf",
    encode: gnostic::v3,
};

/// Renders the index at `/openapi/v3`. `documents` yields each group version's [`path`] and the hash of its document.
pub fn index(documents: impl IntoIterator<Item = (String, String)>) -> Value {
    let entries = documents.into_iter().map(|(path, hash)| {
        let url = json!({ "serverRelativeURL": format!("/openapi/v3/{path}?hash={hash}") });
        (path, url)
    });
    json!({ "paths": entries.collect::<Map>() })
}

/// Returns the path of a group version, such as `api/v1` or `apis/apps/v1`.
#[must_use]
pub fn path(group: &str, version: &str) -> String {
    match group {
        "" => format!("api/{version}"),
        group => format!("apis/{group}/{version}"),
    }
}

impl<'a> From<&'a api::kinds::Kind> for Resource<'a> {
    fn from(kind: &'a api::kinds::Kind) -> Self {
        let subresource = |sub: &api::kinds::Subresource| {
            // An empty group can also mean the core group, so the version decides whether the body's group is set.
            let (group, version) =
                if sub.version.is_empty() { (kind.group(), kind.version()) } else { (sub.group, sub.version) };
            Subresource { name: sub.name, body: (group, version, kind.body_kind(sub)), verbs: sub.verbs }
        };

        Self {
            group: kind.group(),
            version: kind.version(),
            kind: kind.kind(),
            plural: kind.plural(),
            namespaced: kind.namespaced(),
            verbs: kind.verbs(),
            subresources: kind.subresources().iter().map(subresource).collect(),
            custom: kind.custom().map(|custom| (kind.type_name(), custom)),
        }
    }
}

fn paths(resources: &[Resource], dialect: Dialect) -> Map {
    resources.iter().flat_map(|resource| operations::paths(resource, dialect)).collect()
}

/// The schemas of the resources, of their subresources and lists, and of every type that those refer to, by type name.
fn definitions(resources: &[Resource], dialect: Dialect) -> Map {
    let own = resources.iter().map(|resource| (resource.group, resource.version, resource.kind));
    let bodies = resources.iter().flat_map(|resource| resource.subresources.iter().map(|sub| sub.body));
    let types = own.chain(bodies).filter_map(|(group, version, kind)| schemas::find(group, version, kind));
    let mut definitions = schemas::definitions(types, dialect.ref_prefix());

    for (name, schema) in &mut definitions {
        enrich::definition(name, schema, dialect);
    }

    definitions.extend(resources.iter().filter_map(|resource| custom::definition(resource, dialect)));
    let lists = resources.iter().filter(|resource| resource.verbs.contains(&"list"));
    definitions.extend(lists.filter_map(|resource| lists::definition(resource, dialect)));
    definitions
}

/// Returns the full type name of a kind served at a resource's paths, if it has a schema.
fn type_name<'a>(resource: &Resource<'a>, (group, version, kind): (&str, &str, &str)) -> Option<&'a str> {
    if let Some((name, _)) = resource.custom
        && (resource.group, resource.kind) == (group, kind)
    {
        return Some(name);
    }
    schemas::find(group, version, kind)
}

/// Builds an `x-kubernetes-group-version-kind` value.
fn group_version_kind(group: &str, version: &str, kind: &str) -> Value {
    json!({ "group": group, "version": version, "kind": kind })
}

#[cfg(test)]
mod tests;
