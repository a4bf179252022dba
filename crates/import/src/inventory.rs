//! Reads all objects of a cluster that the planner needs.

use std::collections::BTreeMap;

use api::meta;
use api_json::Value;
use futures::{StreamExt, TryStreamExt, stream};
use http::StatusCode;
use import_core::ObjectId;

use crate::Error;
use crate::cluster::{CONCURRENT_REQUESTS, Cluster, api_root, collection_in, is_own, items, text};

/// A cluster's objects, each with its `apiVersion` and `kind`.
pub(crate) struct Inventory {
    pub(crate) objects: Vec<Value>,
    indexes: BTreeMap<ObjectId, usize>,
}

/// A kind, in the version in which it is read.
struct Kind {
    api_version: String,
    name: String,
    plural: String,
}

impl Inventory {
    pub(crate) fn new(objects: Vec<Value>) -> Self {
        let indexes = objects.iter().map(ObjectId::of).zip(0..).collect();
        Self { objects, indexes }
    }

    pub(crate) async fn read(cluster: &Cluster) -> Result<Self, Error> {
        let kinds = discover(cluster).await?;
        let mut lists = stream::iter(&kinds).map(|kind| list(cluster, kind)).buffered(CONCURRENT_REQUESTS);

        let mut objects = Vec::new();
        let mut denials = Vec::new();
        while let Some(result) = lists.next().await {
            match result {
                Ok(listed) => objects.extend(listed),
                Err(error) if error.code() == Some(StatusCode::FORBIDDEN) => denials.push(error.to_string()),
                Err(error) => return Err(error),
            }
        }

        if denials.is_empty() { Ok(Self::new(objects)) } else { Err(Error::Blocked(denials)) }
    }

    pub(crate) fn get(&self, id: &ObjectId) -> Option<&Value> {
        self.indexes.get(id).map(|index| &self.objects[*index])
    }

    pub(crate) fn of_kind<'a>(&'a self, group: &'a str, kind: &'a str) -> impl Iterator<Item = &'a Value> {
        let matching = self.indexes.iter().filter(move |(id, _)| id.group == group && id.kind == kind);
        matching.map(|(_, index)| &self.objects[*index])
    }
}

async fn list(cluster: &Cluster, kind: &Kind) -> Result<Vec<Value>, Error> {
    let mut objects = cluster.list(&collection_in("", &kind.api_version, &kind.plural), "").await?;
    objects.retain(|object| !is_own(object));

    for object in &mut objects {
        object["apiVersion"] = kind.api_version.as_str().into();
        object["kind"] = kind.name.as_str().into();
    }

    Ok(objects)
}

/// Returns the kinds to list, each in one version.
async fn discover(cluster: &Cluster) -> Result<Vec<Kind>, Error> {
    let definitions = cluster.list("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "").await?;
    let versions = stream::iter(api_versions(cluster).await?);
    let requests = versions.map(async |version| cluster.get(&api_root(&version)).await);
    let documents: Vec<Value> = requests.buffered(CONCURRENT_REQUESTS).try_collect().await?;

    let mut kinds = BTreeMap::new();
    for document in &documents {
        let api_version = text(&document["groupVersion"]);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));

        for resource in items(&document["resources"]) {
            let plural = text(&resource["name"]);
            let name = text(&resource["kind"]);
            let is_listable = items(&resource["verbs"]).iter().any(|verb| *verb == "list") && !plural.contains('/');
            if !is_listable || !import_core::reads_kind(group, name) {
                continue;
            }

            // The stored version needs no conversion webhook, which does not run in Mesh yet.
            let full_name = format!("{plural}.{group}");
            if !kinds.contains_key(&full_name) || storage_version(&definitions, &full_name) == Some(version) {
                kinds.insert(
                    full_name,
                    Kind { api_version: api_version.into(), name: name.into(), plural: plural.into() },
                );
            }
        }
    }

    Ok(kinds.into_values().collect())
}

/// Returns the versions that the API server serves itself. Each group starts with its preferred version.
async fn api_versions(cluster: &Cluster) -> Result<Vec<String>, Error> {
    let mut aggregated = cluster.list("/apis/apiregistration.k8s.io/v1/apiservices", "").await?;
    aggregated.retain(|service| !service["spec"]["service"].is_null());

    let mut versions = vec!["v1".to_owned()];
    for group in items(&cluster.get("/apis").await?["groups"]) {
        // Mesh serves the metrics API itself, but samples are not stored objects.
        let name = &group["name"];
        if *name == "metrics.k8s.io" || aggregated.iter().any(|service| service["spec"]["group"] == *name) {
            continue;
        }

        versions.extend(items(&group["versions"]).iter().map(|version| text(&version["groupVersion"]).to_owned()));
    }

    Ok(versions)
}

fn storage_version<'a>(definitions: &'a [Value], name: &str) -> Option<&'a str> {
    let definition = definitions.iter().find(|definition| meta::name(definition) == name)?;
    let version = items(&definition["spec"]["versions"]).iter().find(|version| version["storage"] == true)?;
    version["name"].as_str()
}
