//! Warnings about deprecated volume sources and overlapping file paths in a volume.

use api_json::Value;

use super::WARNINGS_MAX;
use crate::bounds::abbreviate;
use crate::field::Path;
use crate::kinds::persistent_volume_claim;
use crate::kinds::read::{items, text};

/// Deprecated sources: field, name in messages, and warning.
const DEPRECATED_SOURCES: &[(&str, &str, &str)] = &[
    ("photonPersistentDisk", "photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "storageOS", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("cephfs", "cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Adds the warnings for a pod's volumes. `path` is the path of the spec.
pub(super) fn add_warnings(volumes: &[Value], path: &str, messages: &mut Vec<String>) {
    for (index, volume) in volumes.iter().enumerate() {
        for (_, name, why) in DEPRECATED_SOURCES.iter().filter(|(field, ..)| volume.get(*field).is_some()) {
            messages.push(format!("{path}.volumes[{index}].{name}: {why}"));
        }
        if let Some(spec) = volume.pointer("/ephemeral/volumeClaimTemplate/spec") {
            let path = format!("{path}.volumes[{index}].ephemeral.volumeClaimTemplate.spec");
            persistent_volume_claim::spec_warnings(spec, &Path::new(&path), messages);
        }
    }

    volumes.iter().for_each(|volume| overlaps(volume, messages));
}

/// A file in a volume, and its description for messages.
struct File<'v> {
    path: &'v str,
    shown: String,
}

/// Warns about files of a volume whose paths are equal or nested, and about empty projected sources.
fn overlaps(volume: &Value, messages: &mut Vec<String>) {
    let name = &*abbreviate(text(volume, "/name"));
    for (field, name_field, label) in
        [("configMap", "name", "ConfigMap"), ("secret", "secretName", "Secret"), ("downwardAPI", "", "DownwardAPI")]
    {
        if let Some(source) = volume.get(field) {
            let files = files(source, None);
            collisions(name, &of(source, name_field, label), &files, messages);
        }
    }

    let mut all = Vec::new();
    for source in items(volume, "/projected/sources") {
        if source.as_object().is_some_and(api_json::Map::is_empty) {
            messages.push(format!("volume {name:?} (Projected) has no sources provided"));
        }
        all.extend(projected(source));
    }

    collisions(name, "Projected", &all, messages);
}

/// Describes a source, such as `ConfigMap "a"`.
fn of(source: &Value, name_field: &str, label: &str) -> String {
    match source.get(name_field).and_then(Value::as_str) {
        _ if name_field.is_empty() => label.to_owned(),
        name => format!("{label} {:?}", abbreviate(name.unwrap_or_default())),
    }
}

fn file<'v>(path: &'v str, from: Option<&str>) -> File<'v> {
    let path = path.trim_end_matches('/');
    let short = abbreviate(path);
    let shown = from.map_or_else(|| format!("{short:?}"), |from| format!("{short:?} ({from})"));
    File { path, shown }
}

fn files<'v>(source: &'v Value, from: Option<&str>) -> Vec<File<'v>> {
    items(source, "/items").iter().map(|item| file(text(item, "/path"), from)).collect()
}

/// Returns the files that one source of a projected volume writes.
fn projected(source: &Value) -> Vec<File<'_>> {
    let listed = [("configMap", "name", "ConfigMap"), ("secret", "name", "Secret"), ("downwardAPI", "", "DownwardAPI")];
    let listed = listed.iter().filter_map(|(field, name_field, label)| {
        let source = source.get(*field)?;
        Some(files(source, Some(&of(source, name_field, label))))
    });
    let mut all: Vec<File<'_>> = listed.flatten().collect();

    if let Some(token) = source.get("serviceAccountToken") {
        all.push(file(text(token, "/path"), Some("ServiceAccountToken")));
    }
    if let Some(bundle) = source.get("clusterTrustBundle") {
        let name_field = if bundle.get("name").is_some() { "name" } else { "signerName" };
        all.push(file(text(bundle, "/path"), Some(&of(bundle, name_field, "ClusterTrustBundle"))));
    }

    let certificate =
        [("certificateChainPath", "chain"), ("keyPath", "key"), ("credentialBundlePath", "credential bundle")];
    for (field, what) in certificate {
        let path = source.get("podCertificate").and_then(|one| one.get(field)?.as_str());
        all.extend(path.map(|path| file(path, Some(&format!("PodCertificate {what}")))));
    }

    all
}

/// Warns about files whose paths are equal or nested.
fn collisions(volume: &str, source: &str, files: &[File<'_>], messages: &mut Vec<String>) {
    let below = |file: usize, other: usize| {
        files[file].path.strip_prefix(files[other].path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };

    // Sorted by components, each path is directly followed by the paths below it.
    let mut sorted: Vec<usize> = (0..files.len()).filter(|index| !files[*index].path.is_empty()).collect();
    sorted.sort_by(|a, b| files[*a].path.split('/').cmp(files[*b].path.split('/')));

    // A stack of the files whose paths enclose the current one.
    let mut above = Vec::new();
    let mut pairs = Vec::new();
    for file in sorted {
        if messages.len() + pairs.len() >= WARNINGS_MAX {
            break;
        }
        while above.pop_if(|other| !below(file, *other)).is_some() {}
        pairs.extend(above.iter().map(|other: &usize| (file.max(*other), file.min(*other))));
        above.push(file);
    }

    pairs.sort_unstable();
    for (later, earlier) in pairs {
        let pair = format!("{} with {}", files[later].shown, files[earlier].shown);
        messages.push(format!("volume {volume:?} ({source}): overlapping paths: {pair}"));
    }
}
