//! API discovery, in the legacy format (one document per group version) and the aggregated format.
//!
//! See <https://kubernetes.io/docs/concepts/overview/kubernetes-api/#discovery-api>.

use std::net::{IpAddr, SocketAddr};

use api::catalog::Catalog;
use api::kinds::{Kind, Subresource};
use api_json::{Map, Value, json};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::{Response, header};
use ipnet::IpNet;
use sha2::{Digest as _, Sha256};

use super::convert;
use crate::config::Config;
use crate::http::accept::{self, Encoding};
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::response::{hash, render, tagged};
use crate::state::catalog::{GroupDiscovery, Served};
use crate::state::documents::Aggregated;

/// Length of a storage version hash, as upstream.
const STORAGE_HASH_BYTES: usize = 8;

/// `/api`. A client whose address is in the Service range also gets the API's Service address.
pub(super) fn core_versions(config: &Config, client: Option<IpAddr>) -> Value {
    let mut addresses = vec![json!({ "clientCIDR": "0.0.0.0/0", "serverAddress": config.advertised() })];
    let services = config.service_ranges.first().and_then(|range| range.parse::<IpNet>().ok());
    if let Some(range) = services.filter(|range| client.is_some_and(|client| range.contains(&client)))
        && let Some(first) = range.hosts().next()
    {
        let address = SocketAddr::new(first, 443).to_string();
        addresses.push(json!({ "clientCIDR": range.to_string(), "serverAddress": address }));
    }
    json!({ "kind": "APIVersions", "versions": ["v1"], "serverAddressByClientCIDRs": addresses })
}

/// `/apis`.
pub(super) fn groups(served: &Served) -> Value {
    let groups: Vec<Value> = named_groups(served).iter().map(|(name, versions)| group_body(name, versions)).collect();
    json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups })
}

/// `/apis/<group>`.
pub(super) fn group(served: &Served, name: &str) -> Option<Value> {
    let all = named_groups(served);
    let (name, versions) = all.iter().find(|(known, _)| *known == name)?;
    let mut document = group_body(name, versions);
    document["kind"] = "APIGroup".into();
    document["apiVersion"] = "v1".into();
    Some(document)
}

/// Returns all groups except core, each with its versions (preferred first). Local groups precede aggregated ones.
fn named_groups(served: &Served) -> Vec<(&str, Vec<&str>)> {
    let local = served.catalog.groups().iter().filter(|group| !group.name.is_empty());
    let mut groups: Vec<(&str, Vec<&str>)> =
        local.map(|group| (group.name.as_str(), group.versions.iter().map(String::as_str).collect())).collect();
    for offer in served.extensions.iter().filter(|offer| !offer.is_addition || served.catalog.has_additions()) {
        match groups.iter_mut().find(|(name, _)| *name == offer.group) {
            Some((_, versions)) if versions.contains(&offer.version.as_str()) => {}
            Some((_, versions)) => versions.push(&offer.version),
            None => groups.push((&offer.group, vec![&offer.version])),
        }
    }
    groups
}

fn group_body(name: &str, versions: &[&str]) -> Value {
    let version = |v: &&str| json!({ "groupVersion": format!("{name}/{v}"), "version": v });
    let versions: Vec<_> = versions.iter().map(version).collect();
    json!({ "name": name, "preferredVersion": versions.first(), "versions": versions })
}

fn kinds_in<'a>(catalog: &'a Catalog, group: &'a str, version: &'a str) -> impl Iterator<Item = &'a Kind> + 'a {
    catalog.kinds().filter(move |kind| kind.group() == group && kind.version() == version)
}

/// `/api/<version>` and `/apis/<group>/<version>`.
pub(super) fn resources(served: &Served, group: &str, version: &str) -> Option<Value> {
    let catalog = &served.catalog;
    let is_in_catalog = catalog.group(group).is_some_and(|group| group.versions.iter().any(|known| known == version));
    let mut resources: Vec<Value> = match is_in_catalog {
        true => kinds_in(catalog, group, version).flat_map(legacy_entries).collect(),
        false => served
            .extensions
            .iter()
            .find(|offer| offer.group == group && offer.version == version)?
            .resources
            .clone()?,
    };

    resources.sort_by(|a, b| a["name"].as_str().cmp(&b["name"].as_str()));
    let group_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    Some(json!({
        "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": group_version, "resources": resources,
    }))
}

/// Returns the `APIResourceList` entries of a kind: one for the resource, and one for each subresource.
fn legacy_entries(kind: &Kind) -> Vec<Value> {
    let mut entry = Map::new();
    entry.insert("name", kind.plural().into());
    entry.insert("singularName", kind.singular().into());
    entry.insert("namespaced", kind.namespaced().into());
    entry.insert("kind", kind.kind().into());
    entry.insert("verbs", json!(kind.verbs()));
    add_short_names_and_categories(&mut entry, kind);
    if kind.is_stored() {
        entry.insert("storageVersionHash", storage_hash(kind.stored()).into());
    }

    let mut all = vec![Value::Object(entry)];
    all.extend(kind.subresources().iter().map(|sub| legacy_subresource(kind, sub)));
    all
}

/// Returns a hash that changes with the storage version. Storage migrators watch it.
fn storage_hash(stored: &Kind) -> String {
    let hash = Sha256::digest(format!("{}/{}/{}", stored.group(), stored.version(), stored.kind()));
    STANDARD.encode(&hash[..STORAGE_HASH_BYTES])
}

fn add_short_names_and_categories(entry: &mut Map, kind: &Kind) {
    if !kind.short_names().is_empty() {
        entry.insert("shortNames", json!(kind.short_names()));
    }
    if !kind.categories().is_empty() {
        entry.insert("categories", json!(kind.categories()));
    }
}

fn legacy_subresource(kind: &Kind, sub: &Subresource) -> Value {
    let mut entry = json!({
        "name": format!("{}/{}", kind.plural(), sub.name), "singularName": "", "namespaced": kind.namespaced(),
        "kind": kind.body_kind(sub), "verbs": sub.verbs,
    });
    if !sub.version.is_empty() {
        entry["group"] = sub.group.into();
        entry["version"] = sub.version.into();
    }
    entry
}

/// Returns the aggregated discovery version that the client prefers to the legacy format, if any.
pub(super) fn aggregated_version(head: &Head) -> Option<&'static str> {
    let header = head.text(header::ACCEPT)?;
    for range in accept::ranges(header) {
        let is_json = range.encoding() == Some(Encoding::Json);
        match (range.parameter("as"), range.parameter("g"), range.parameter("v")) {
            (Some("APIGroupDiscoveryList"), Some("apidiscovery.k8s.io"), Some("v2")) if is_json => return Some("v2"),
            (Some("APIGroupDiscoveryList"), Some("apidiscovery.k8s.io"), Some("v2beta1")) if is_json => {
                return Some("v2beta1");
            }
            (None, ..) if range.encoding().is_some() => return None,
            _ => {}
        }
    }
    None
}

impl Aggregated {
    /// Encodes all four documents with their ETags. [`aggregated`] relies on their order.
    fn new(served: &Served) -> Self {
        Self([(true, "v2"), (true, "v2beta1"), (false, "v2"), (false, "v2beta1")].map(|(core, version)| {
            let bytes = render::encode(Encoding::Json, &document(served, core, version));
            let etag = hash(&bytes);
            (bytes, etag)
        }))
    }
}

/// Serves `/api` or `/apis` in the aggregated format.
pub(super) fn aggregated(served: &Served, head: &Head, root: &str) -> Response<ReplyBody> {
    let documents = served.aggregated.get_or_init(|| Aggregated::new(served));
    let beta = aggregated_version(head) == Some("v2beta1");
    // The order is `/api` in v2 and v2beta1, then `/apis` in v2 and v2beta1.
    let (bytes, etag) = &documents.0[usize::from(root != "api") * 2 + usize::from(beta)];
    let media = match beta {
        true => "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList",
        false => "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList",
    };
    tagged(head, media, bytes.clone(), etag)
}

/// Builds the aggregated document of `/api` if `core` is set, and otherwise that of `/apis`.
fn document(served: &Served, core: bool, version: &str) -> Value {
    let items: Vec<Value> = match core {
        true => vec![aggregated_group(served, "", &["v1"])],
        false => named_groups(served).iter().map(|(name, versions)| aggregated_group(served, name, versions)).collect(),
    };
    let api_version = format!("apidiscovery.k8s.io/{version}");
    json!({ "kind": "APIGroupDiscoveryList", "apiVersion": api_version, "metadata": {}, "items": items })
}

/// Describes a group in the aggregated format. A version is `Stale` if its extension server's resources are unknown.
fn aggregated_group(served: &Served, group: &str, versions: &[&str]) -> Value {
    let version = |v: &&str| {
        let offered = served.extensions.iter().find(|offer| offer.group == group && offer.version == **v);
        let (freshness, resources) = match offered {
            None => ("Current", kinds_in(&served.catalog, group, v).map(aggregated_resource).collect()),
            Some(GroupDiscovery { resources: Some(all), .. }) => ("Current", convert::resources(group, v, all)),
            Some(_) => ("Stale", Vec::new()),
        };
        json!({ "version": v, "freshness": freshness, "resources": resources })
    };

    let mut metadata = json!({ "creationTimestamp": null });
    if !group.is_empty() {
        metadata["name"] = group.into();
    }
    json!({ "metadata": metadata, "versions": versions.iter().map(version).collect::<Vec<_>>() })
}

fn aggregated_resource(kind: &Kind) -> Value {
    let response_kind = json!({ "group": kind.group(), "version": kind.version(), "kind": kind.kind() });
    let mut entry = Map::new();
    entry.insert("resource", kind.plural().into());
    entry.insert("responseKind", response_kind.clone());
    entry.insert("scope", if kind.namespaced() { "Namespaced" } else { "Cluster" }.into());
    entry.insert("singularResource", kind.singular().into());
    entry.insert("verbs", json!(kind.verbs()));
    add_short_names_and_categories(&mut entry, kind);

    let subresource = |sub: &Subresource| {
        let response_kind = match sub.version {
            "" => json!({ "group": kind.group(), "version": kind.version(), "kind": kind.body_kind(sub) }),
            version => json!({ "group": sub.group, "version": version, "kind": sub.kind }),
        };
        json!({ "subresource": sub.name, "responseKind": response_kind, "verbs": sub.verbs })
    };

    if !kind.subresources().is_empty() {
        entry.insert("subresources", kind.subresources().iter().map(subresource).collect());
    }
    Value::Object(entry)
}

#[cfg(test)]
mod tests {
    use api::kinds::deployment::DEPLOYMENT;
    use api::kinds::pod::POD;

    use super::*;

    #[test]
    fn storage_hashes_match_upstream() {
        assert_eq!([storage_hash(&POD), storage_hash(&DEPLOYMENT)], ["xPOwRZ+Yhw8=", "8aSe+NMegvE="]);
    }

    #[test]
    fn advertises_server_addresses() {
        let config = Config { advertise_address: "api.example.com:443".into(), ..Config::default() };
        let check = |client: Option<&str>, expect: &[&str]| {
            let api_versions = core_versions(&config, client.map(|client| client.parse().unwrap()));
            let addresses = api_versions["serverAddressByClientCIDRs"].as_array().unwrap().iter();
            let addresses: Vec<String> = addresses
                .map(|one| format!("{} {}", one["clientCIDR"], one["serverAddress"]).replace('"', ""))
                .collect();
            assert_eq!(addresses, expect);
        };
        check(None, &["0.0.0.0/0 api.example.com:443"]);
        check(Some("10.42.0.5"), &["0.0.0.0/0 api.example.com:443"]);
        check(Some("10.43.0.9"), &["0.0.0.0/0 api.example.com:443", "10.43.0.0/16 10.43.0.1:443"]);
    }
}
