//! Builds the files of ConfigMap, Secret and downward API volumes.

use std::collections::BTreeMap;

use api::gotext::quote;
use api_json::{Map, Value};
use api_views::{ConfigMap, Container, DownwardAPIVolumeFile, KeyToPath, Secret};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Content, File, VolumeError};
use crate::env::{self, EnvError, Sources};
use crate::observed::Reference;
use crate::pod_spec::defaults;

/// The values of a ConfigMap or Secret, by key.
type Data = BTreeMap<String, Vec<u8>>;

/// The part of a ConfigMap or Secret that a volume or a projection asks for.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    /// The object's name.
    pub(super) name: &'a str,
    /// The keys to include. Empty means all.
    pub(super) items: &'a [KeyToPath],
    /// Whether the object or a key may be missing.
    pub(super) optional: bool,
}

/// Returns the files of a ConfigMap volume. A missing optional ConfigMap has none.
pub(super) fn config_map(
    sources: &Sources<'_>,
    spec: Selection<'_>,
    mode: Option<i64>,
) -> Result<Vec<File>, VolumeError> {
    let config_map = match sources.references.config_map(spec.name) {
        Reference::Missing if spec.optional => return Ok(Vec::new()),
        reference => ConfigMap::of(require(reference, "configmap", spec.name)?),
    };

    let mut data = decode(config_map.binary_data());
    for (key, value) in config_map.data() {
        data.insert(key.clone(), value.as_str().unwrap_or_default().into());
    }

    select(data, spec.items, mode, spec.optional)
        .map_err(|item| VolumeError::ConfigMapKeyNotFound(item.key().to_owned()))
}

pub(super) fn secret(sources: &Sources<'_>, spec: Selection<'_>, mode: Option<i64>) -> Result<Vec<File>, VolumeError> {
    let secret = match sources.references.secret(spec.name) {
        Reference::Missing if spec.optional => return Ok(Vec::new()),
        reference => Secret::of(require(reference, "secret", spec.name)?),
    };

    select(decode(secret.data()), spec.items, mode, spec.optional)
        .map_err(|item| VolumeError::SecretKeyNotFound(item.key().to_owned()))
}

/// Returns the files of a downward API volume. `mode` applies to the items that set none.
pub(super) fn downward(
    sources: &Sources<'_>,
    items: &[DownwardAPIVolumeFile],
    mode: Option<i64>,
) -> Result<Vec<File>, VolumeError> {
    let mut files = Vec::new();

    for item in items {
        let text = match (item.field_ref_opt(), item.resource_field_ref_opt()) {
            (Some(field), _) => env::field(sources, field.field_path()),
            (None, Some(resource)) => env::resource(sources, Container::of(&Value::Null), resource),
            (None, None) => Ok(String::new()),
        };
        let text = text.map_err(|error| match error {
            EnvError::Waiting(field) => VolumeError::Waiting(field),
            error => VolumeError::DownwardApi(error),
        })?;

        files.push(file(item.path().to_owned(), item.mode_opt().or(mode), text.into_bytes()));
    }

    Ok(files)
}

/// Cleans paths such as `./a` and `a//b/`, and keeps only the last file for each path.
pub(super) fn normalize(files: Vec<File>) -> Vec<File> {
    let mut by_path = BTreeMap::new();

    for mut file in files {
        let components: Vec<&str> = file.path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        file.path = components.join("/");
        by_path.insert(file.path.clone(), file);
    }

    by_path.into_values().collect()
}

/// Returns a referenced object, or the reason why it is not available.
pub(super) fn require<'a>(reference: &'a Reference, kind: &'static str, name: &str) -> Result<&'a Value, VolumeError> {
    match reference {
        Reference::Found(object) => Ok(object),
        Reference::Unknown => Err(VolumeError::Waiting(format!("{kind} {}", quote(name)))),
        Reference::Missing => Err(VolumeError::ObjectNotFound { kind, name: name.to_owned() }),
    }
}

/// Decodes the base64 values of a map, which the API server has validated. A null value is an empty file.
fn decode(encoded: &Map) -> Data {
    let decode = |value: &Value| STANDARD.decode(value.as_str().unwrap_or_default()).ok();
    encoded.iter().filter_map(|(key, value)| Some((key.clone(), decode(value)?))).collect()
}

/// Maps the selected keys to files, or all keys if none is selected. Fails with the first item whose key is missing.
fn select(data: Data, items: &[KeyToPath], mode: Option<i64>, optional: bool) -> Result<Vec<File>, &KeyToPath> {
    if items.is_empty() {
        return Ok(data.into_iter().map(|(key, bytes)| file(key, mode, bytes)).collect());
    }

    let mut files = Vec::new();
    for item in items {
        match data.get(item.key()) {
            Some(bytes) => files.push(file(item.path().to_owned(), item.mode_opt().or(mode), bytes.clone())),
            None if optional => {}
            None => return Err(item),
        }
    }

    Ok(files)
}

fn file(path: String, mode: Option<i64>, bytes: Vec<u8>) -> File {
    File { path, mode: defaults::file_mode(mode), owner: None, content: Content::Bytes(bytes) }
}
