//! Distinguishes manifests from the other YAML and JSON files of a repository.

use std::collections::BTreeSet;

use actors::api::manifests::files::{self, Item, ReadError};
use api::catalog::Catalog;
use api::meta;
use api_json::Value;

use super::report::Report;

/// An object and where it came from.
pub(super) struct Manifest {
    pub(super) file: String,
    pub(super) object: Value,
}

/// Everything that has been read.
#[derive(Default)]
pub(super) struct Contents {
    pub(super) manifests: Vec<Manifest>,
    /// The names of the encrypted Secrets.
    pub(super) hidden_secrets: BTreeSet<String>,
    pub(super) report: Report,
}

impl Contents {
    /// Adds the objects of one file, or reports why it has none.
    pub(super) fn add(&mut self, file: &str, text: &str) {
        let items = match files::parse_items(text) {
            Ok(items) => items,
            Err(error) => return self.add_malformed(file, text, &error),
        };

        if !items.iter().any(|item| is_manifest(&item.value)) {
            self.report.skipped_files += 1;
            return;
        }
        for item in items {
            self.add_item(file, item);
        }
    }

    fn add_malformed(&mut self, file: &str, text: &str, error: &ReadError) {
        let is_template = text.contains("{{") || text.contains("{%");

        if is_template {
            self.report.warn_file(file, format!("not checked, because it looks like a template: {error}"));
        } else if text.contains("apiVersion") {
            self.report.fail_file(file, error);
        } else {
            self.report.warn_file(file, format!("skipped, because it has no apiVersion and is malformed: {error}"));
        }
    }

    fn add_item(&mut self, file: &str, mut item: Item) {
        if item.value["sops"]["mac"].is_string() {
            if meta::kind(&item.value) == "Secret" {
                self.hidden_secrets.insert(meta::name(&item.value).to_owned());
            }
            let message = "objects that SOPS encrypted are not checked; pipe `sops -d` into `mesh check --manifests -`";
            return self.report.warn_file(file, message);
        }

        // Hooks of GitOps tools are created under generated names.
        let prefix = meta::text(&item.value, "generateName");
        if meta::name(&item.value).is_empty() && !prefix.is_empty() {
            let name = format!("{prefix}xxxxx");
            meta::set_text(&mut item.value, "name", name);
        }

        match item.into_object() {
            Ok(object) => self.manifests.push(Manifest { file: file.to_owned(), object }),
            Err(error) => self.report.fail_file(file, error),
        }
    }
}

/// Returns whether a document is meant for the API server, even if it is incomplete. The configuration files of many
/// tools also have `apiVersion` and `kind`, but no metadata.
fn is_manifest(document: &Value) -> bool {
    let api_version = meta::api_version(document);
    let kind = meta::kind(document);

    if api_version.starts_with("kustomize.config.k8s.io/") || api_version == "builtin" {
        return false;
    }
    if document.get("metadata").is_some() {
        return !api_version.is_empty() || !kind.is_empty();
    }
    !api_version.is_empty() && Catalog::built_in().kinds().any(|known| known.kind() == kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use health_checks::State;

    #[test]
    fn only_broken_manifests_fail() {
        for (text, objects, state) in [
            ("{apiVersion: v1, kind: ConfigMap, metadata: {name: a}}", 1, None),
            ("{apiVersion: batch/v1, kind: Job, metadata: {generateName: a-}}", 1, None),
            ("replicas: 2\nkind: DaemonSet", 0, None),
            ("- hosts: all", 0, None),
            ("{apiVersion: v1, kind: Config, clusters: []}", 0, None),
            ("{apiVersion: v1, kind: Secret, metadata: {name: a}, sops: {mac: x}}", 0, Some(State::Warn)),
            ("apiVersion: v1\n{{- if .a }}\nkind: Pod", 0, Some(State::Warn)),
            ("a: [", 0, Some(State::Warn)),
            ("apiVersion: [", 0, Some(State::Fail)),
            ("{apiVersion: v1, kind: Pod}", 0, Some(State::Fail)),
            ("{apiversion: v1, kind: Pod, metadata: {name: a}}", 0, Some(State::Fail)),
            ("{apiVersion: v1, kind: Pod, metadata: {name: a}}\n---\nspec: {}", 1, Some(State::Fail)),
        ] {
            let mut contents = Contents::default();
            contents.add("file", text);

            assert_eq!(contents.manifests.len(), objects, "{text}");
            assert_eq!(contents.report.differences.first().map(|difference| difference.state), state, "{text}");
        }
    }
}
