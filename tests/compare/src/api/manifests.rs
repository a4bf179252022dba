//! Sends a directory of manifests: first the CRDs, then everything else.
//!
//! Only CRDs are stored, without their conversion webhooks. Every other object is a dry run, so no webhook or
//! APIService is registered. Custom resources are also mutated according to their CRD's schema.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::api::mutate;
use crate::api::schema::{Schema, Step, describe};
use crate::api::session::{Session, api_path};
use crate::json::{items, text};
use crate::seed::case_rng;
use crate::server::{APPLY, JSON, Request, Response};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// An object and the file that it came from.
type Manifest = (String, Value);

pub(crate) fn run(session: &mut Session, dir: &Path, seed: u64, rounds: u64) -> Result<()> {
    let mut manifests = Vec::new();
    for file in files(dir)? {
        let name = file.strip_prefix(dir).unwrap_or(&file).display().to_string();
        let objects = parse(&std::fs::read_to_string(&file)?).with_context(|| format!("cannot parse {name}"))?;
        manifests.extend(objects.into_iter().map(|object| (name.clone(), object)));
    }
    let (crds, others): (Vec<Manifest>, _) =
        manifests.into_iter().partition(|(_, object)| object["kind"] == "CustomResourceDefinition");
    eprintln!("{}: {} CRDs, {} other objects", dir.display(), crds.len(), others.len());
    for (file, crd) in &crds {
        install(session, file, crd.clone())?;
    }
    let mut unserved = 0;
    for (file, object) in others {
        let schema = schema(&crds, &object);
        unserved += usize::from(!send(session, &file, object, schema, seed, rounds)?);
    }
    eprintln!("skipped {unserved} objects of kinds that the reference does not serve");
    Ok(())
}

fn files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            found.extend(files(&entry.path())?);
        } else if entry.path().extension().is_some_and(|end| end == "yaml" || end == "yml" || end == "json") {
            found.push(entry.path());
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the objects in a file, including the items of a `List`.
fn parse(text: &str) -> Result<Vec<Value>> {
    let documents: Vec<Value> = match serde_json::from_str(text) {
        Ok(document) => vec![document],
        Err(_) => serde_saphyr::from_multiple(text)?,
    };
    let objects = documents
        .into_iter()
        .flat_map(|one| if one["kind"] == "List" { items(&one["items"]).to_vec() } else { vec![one] });
    Ok(objects.filter(|object| object["kind"].is_string() && object["metadata"].is_object()).collect())
}

/// Creates a CRD, and waits until both servers serve it.
fn install(session: &mut Session, file: &str, mut crd: Value) -> Result<()> {
    if crd["spec"]["conversion"]["strategy"] == "Webhook" {
        session.compare(file, &Request::write("POST", CRDS, JSON, &crd).dry_run())?;
        crd["spec"]["conversion"] = Value::Null;
    }
    let responses = session.compare_create(file, CRDS, &crd)?;
    let Some(version) = items(&crd["spec"]["versions"]).iter().rfind(|version| version["served"] == true) else {
        return Ok(());
    };
    let discovery = Request::get(&api_path(&format!("{}/{}", text(&crd["spec"]["group"]), text(&version["name"]))));
    for (server, _) in session.servers.iter_mut().zip(responses).filter(|(_, response)| response.is_success()) {
        cluster::eventually(&format!("{file} is served"), Duration::from_secs(60), || {
            let document = server.require(&discovery)?;
            ensure!(items(&document["resources"]).iter().any(|one| one["name"] == crd["spec"]["names"]["plural"]));
            Ok(())
        })?;
    }
    Ok(())
}

/// Returns the schema of a custom resource.
fn schema<'a>(crds: &'a [Manifest], object: &Value) -> Option<Schema<'a>> {
    let (group, version) = text(&object["apiVersion"]).split_once('/')?;
    let mut specs = crds.iter().map(|(_, crd)| &crd["spec"]);
    let spec = specs.find(|spec| spec["group"] == group && spec["names"]["kind"] == object["kind"])?;
    let version = items(&spec["versions"]).iter().find(|one| one["name"] == version)?;
    Some(Schema::new(&version["schema"]["openAPIV3Schema"], &Value::Null))
}

/// Sends one object. Returns whether the reference serves its kind.
fn send(
    session: &mut Session,
    file: &str,
    mut object: Value,
    schema: Option<Schema<'_>>,
    seed: u64,
    rounds: u64,
) -> Result<bool> {
    let Some(resource) = session.resource(&object)? else { return Ok(false) };
    if resource.namespaced {
        object["metadata"]["namespace"] = session.namespace.as_str().into();
    }
    let create = |object: &Value| Request::write("POST", &resource.collection, JSON, object).dry_run();
    let is_valid = session.compare(file, &create(&object))?.iter().all(Response::is_success);
    let name = text(&object["metadata"]["name"]);
    if !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-:".contains(&byte)) {
        let path = format!("{}/{name}", resource.collection);
        session.compare(file, &Request::write("PATCH", &path, APPLY, &object).dry_run())?;
    }
    let mut paths = schema.filter(|_| is_valid && rounds > 0).map(Schema::paths).unwrap_or_default();
    paths.retain(|path| path[0].0 == Step::Field("spec"));
    for round in (0..rounds).filter(|_| !paths.is_empty()) {
        let mut rng = case_rng(seed, &format!("{file}/{name}#{round}"));
        let path = rng.pick(&paths);
        let mutated = mutate::mutate(&object, path, round, &mut rng);
        session.compare(&format!("{file} {}#{round}", describe(path)), &create(&mutated))?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_documents_and_lists_and_skips_other_yaml() {
        let text = "kind: A\nmetadata: {}\n---\nreplicas: 1\n---\nkind: List\nitems: [{kind: B, metadata: {}}]\n";
        let kinds: Vec<Value> = parse(text).unwrap().into_iter().map(|object| object["kind"].clone()).collect();
        assert_eq!(kinds, ["A", "B"]);
    }
}
