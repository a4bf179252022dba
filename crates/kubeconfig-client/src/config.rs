//! Finds, parses and merges kubeconfig files.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::Error;

/// The largest kubeconfig, certificate or token file. It has space for hundreds of clusters.
const FILE_BYTES_MAX: u64 = 16 << 20;

/// The fields of a list entry that hold a path.
const PATH_FIELDS: [&str; 4] =
    ["/cluster/certificate-authority", "/user/client-certificate", "/user/client-key", "/user/tokenFile"];

/// Returns the existing files that kubectl would read.
pub fn files() -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> = match std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        Some(list) => std::env::split_paths(&list).collect(),
        None => std::env::home_dir().map(|home| home.join(".kube/config")).into_iter().collect(),
    };

    files.retain(|file| file.is_file());
    files
}

/// Merges kubeconfig files. The first definition wins, and a relative path starts at the file that contains it.
///
/// # Errors
/// Fails if a file cannot be read or is not a kubeconfig.
pub fn read(files: &[PathBuf]) -> Result<Value, Error> {
    let mut merged = json!({ "clusters": [], "users": [], "contexts": [] });

    for file in files {
        let bytes = read_file(file)?;
        let text = api_yaml::encoding::decode(&bytes).map_err(|cause| Error::invalid(file.display(), cause))?;
        let config = parse(&text).map_err(|cause| Error::invalid(file.display(), cause))?;

        let directory = file.parent().unwrap_or(Path::new("."));
        for list in ["clusters", "users", "contexts"] {
            let entries = config[list].as_array().into_iter().flatten();
            if let Some(all) = merged[list].as_array_mut() {
                all.extend(entries.map(|entry| resolve_paths(entry.clone(), directory)));
            }
        }

        if non_empty(&merged["current-context"]).is_none() {
            merged["current-context"] = config["current-context"].clone();
        }
    }

    Ok(merged)
}

/// Parses one kubeconfig.
///
/// # Errors
/// Fails unless the text is empty or a YAML mapping.
pub fn parse(text: &str) -> Result<Value, Error> {
    let invalid = |cause: &str| Error::invalid("invalid kubeconfig", cause);
    let (config, _duplicate_fields) =
        api_yaml::parse(text.as_bytes(), api_yaml::Untyped).map_err(|cause| invalid(&cause))?;
    if !config.is_object() && !config.is_null() {
        return Err(invalid("expected a mapping"));
    }

    Ok(config)
}

fn resolve_paths(mut entry: Value, directory: &Path) -> Value {
    // A command without a slash is searched in `PATH`.
    let is_command_a_path = entry["user"]["exec"]["command"].as_str().is_some_and(|command| command.contains('/'));
    let command = is_command_a_path.then_some("/user/exec/command");

    for pointer in PATH_FIELDS.into_iter().chain(command) {
        if let Some(field) = entry.pointer_mut(pointer)
            && let Some(path) = non_empty(field)
        {
            *field = directory.join(path).display().to_string().into();
        }
    }

    entry
}

/// Returns the `context`, `cluster` or `user` with a name.
pub(crate) fn find<'a>(config: &'a Value, kind: &'static str, name: &str) -> Result<&'a Value, Error> {
    let mut entries = config[format!("{kind}s")].as_array().into_iter().flatten();
    let entry = entries.find(|entry| entry["name"] == name);
    entry.map(|entry| &entry[kind]).ok_or_else(|| Error::Missing(kind, name.to_owned()))
}

/// Returns the contents of `<field>-data`, or of the file that `<field>` names.
pub(crate) fn data(entry: &Value, field: &str) -> Result<Option<Vec<u8>>, Error> {
    let inline_field = format!("{field}-data");
    if let Some(encoded) = non_empty(&entry[inline_field.as_str()]) {
        let encoded: String = encoded.split_whitespace().collect();
        return STANDARD.decode(encoded).map(Some).map_err(|cause| Error::invalid(inline_field, cause));
    }

    non_empty(&entry[field]).map(|file| read_file(Path::new(file))).transpose()
}

pub(crate) fn read_file(path: &Path) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    let result = File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    let length = result.map_err(|cause| Error::invalid(path.display(), cause))?;
    if length as u64 > FILE_BYTES_MAX {
        return Err(Error::invalid(path.display(), format!("the file is larger than {FILE_BYTES_MAX} bytes")));
    }

    Ok(bytes)
}

/// Returns a field's text. As in Go, an empty field is the same as an absent one.
pub(crate) fn non_empty(field: &Value) -> Option<&str> {
    field.as_str().filter(|text| !text.is_empty())
}
