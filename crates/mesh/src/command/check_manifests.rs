//! `mesh check --manifests`: reports what would behave differently on Mesh (ADR 150).
//!
//! A throwaway cluster validates each object, and the import planner reviews them together.

mod admission;
mod documents;
mod input;
mod kustomize;
mod report;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Result, ensure};
use api::meta;
use api_json::Value;
use cli_common::text::Output;
use documents::Contents;
use import_core::ObjectId;
use report::Report;

use health_checks::State;

/// The kinds from which an operator creates a Secret, usually with the same name.
const SECRET_SOURCES: &[&str] = &["ExternalSecret", "SealedSecret"];

pub(crate) fn run(path: &Path, output: Output) -> Result<()> {
    let Contents { mut manifests, mut hidden_secrets, mut report } = input::read(path)?;
    manifests.retain(|manifest| !is_recreated(&manifest.object));

    if !manifests.is_empty() {
        let defaults = admission::check(&mut manifests, &mut report)?;
        review(&manifests, &defaults, &mut report);
    }

    let sources = manifests.iter().filter(|manifest| SECRET_SOURCES.contains(&meta::kind(&manifest.object)));
    hidden_secrets.extend(sources.map(|manifest| meta::name(&manifest.object).to_owned()));
    report.excuse_secrets(&hidden_secrets);

    report.differences.sort_by_key(|difference| difference.state != State::Fail);
    output.print(&report.differences, report.render(manifests.len()))?;

    let failed = report.failures();
    ensure!(failed == 0, "{failed} of the differences will keep a manifest from working");

    // A failed export leaves an empty file, which must not look like a clean result.
    ensure!(!manifests.is_empty(), "{} has no objects to check", input::name_of(path));
    Ok(())
}

/// Returns whether a controller creates an object again. It cannot do that for a claim's data.
fn is_recreated(object: &Value) -> bool {
    meta::controller_of(object).is_some() && meta::kind(object) != "PersistentVolumeClaim"
}

/// Reports the differences that show only when the objects work together.
fn review(manifests: &[documents::Manifest], defaults: &[Value], report: &mut Report) {
    let mut objects = Vec::new();
    let mut files: BTreeMap<ObjectId, Vec<&str>> = BTreeMap::new();

    // An export's Nodes are not those of the new cluster.
    for manifest in manifests.iter().filter(|manifest| meta::kind(&manifest.object) != "Node") {
        objects.push(manifest.object.clone());
        files.entry(ObjectId::of(&manifest.object)).or_default().push(&manifest.file);
    }

    for finding in import_core::review(&objects, defaults) {
        let file = files.get(&finding.object).map(|files| files.join(", ")).unwrap_or_default();
        report.add_finding(&file, finding);
    }
}
