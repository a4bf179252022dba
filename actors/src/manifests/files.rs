//! Reads directories of manifests as `kubectl apply --recursive` does.

use std::path::{Path, PathBuf};
use std::{fs, io};

use api::meta;
use api::type_info::{self, Shape, Type};
use api_json::Value;

/// Maximum size of a file in bytes. Large sets of CRDs take a few MiB, and a cluster's export more.
const FILE_BYTES: u64 = 64 << 20;

/// Maximum number of directory entries, and their depth.
const ENTRIES_MAX: usize = 10_000;
const DEPTH_MAX: usize = 16;

/// Returns the YAML and JSON files at or below `path`, sorted. As in k3s, a file is left out if `FILE.skip` exists.
///
/// # Errors
/// Fails if a directory cannot be read or has too many entries.
pub fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let (mut files, mut pending, mut count) = (Vec::new(), vec![(path.to_owned(), 0)], 0);
    while let Some((directory, depth)) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            count += 1;
            if count > ENTRIES_MAX || depth > DEPTH_MAX {
                return Err(io::Error::other(format!("has more than {ENTRIES_MAX} entries or {DEPTH_MAX} levels")));
            }
            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            let is_manifest = [".yaml", ".yml", ".json"].iter().any(|extension| name.ends_with(extension));
            // Editors and macOS leave hidden files with the same extension.
            if name.starts_with('.') {
                continue;
            }
            if path.is_dir() {
                pending.push((path, depth + 1));
            } else if is_manifest && path.is_file() && !path.with_added_extension("skip").exists() {
                files.push(path);
            }
        }
    }
    files.sort();
    Ok(files)
}

/// Returns the objects in a file.
///
/// # Errors
/// Fails if the file cannot be read, or if any of its documents is not an object with a kind and a name.
pub fn read(path: &Path) -> Result<Vec<Value>, String> {
    let mut bytes = Vec::new();
    let read = fs::File::open(path)
        .and_then(|file| io::Read::read_to_end(&mut io::Read::take(file, FILE_BYTES + 1), &mut bytes));
    if read.map_err(|error| error.to_string())? as u64 > FILE_BYTES {
        return Err(format!("is larger than {} MiB", FILE_BYTES >> 20));
    }
    parse(&api::encoding::decode(&bytes)?)
}

fn parse(text: &str) -> Result<Vec<Value>, String> {
    let mut documents = vec![(1, String::new())];
    // YAML also ends a line at a lone carriage return.
    for (number, line) in (1..).zip(text.lines().flat_map(|line| line.split('\r'))) {
        match (
            line.strip_prefix("---").filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t'])),
            documents.last_mut(),
        ) {
            (None, Some((_, document))) => document.extend([line, "\n"]),
            (rest, _) => documents.push((number, format!("{}\n", rest.unwrap_or_default()))),
        }
    }
    let mut objects = Vec::new();
    for (line, document) in documents {
        let failed = |why: &str| format!("the document that starts at line {line}: {why}");
        let (mut value, _) = api::yaml::parse(document.as_bytes(), None).map_err(|why| failed(&why))?;
        let is_list = meta::kind(&value).ends_with("List") && value.get("items").is_some();
        let found =
            if is_list { value["items"].as_array_mut().map(std::mem::take).unwrap_or_default() } else { vec![value] };
        for mut object in found.into_iter().filter(|object| !object.is_null()) {
            if [meta::api_version(&object), meta::kind(&object), meta::name(&object)].contains(&"") {
                return Err(failed("apiVersion, kind and metadata.name are required"));
            }
            let (group, version) =
                meta::api_version(&object).split_once('/').unwrap_or(("", meta::api_version(&object)));
            if let Some(ty) = type_info::of_kind(group, version, meta::kind(&object)) {
                normalize_fields(&mut object, ty);
            }
            objects.push(object);
        }
    }
    Ok(objects)
}

/// Unquotes the numbers in an object of a built-in type. Also removes fields without a value, because applying a null
/// would take the field from its manager and clear it.
fn normalize_fields(object: &mut Value, ty: &'static Type) {
    let Some(fields) = object.as_object_mut() else { return };
    fields.retain(|name, value| {
        let Some(field) = ty.field(name) else { return true };
        normalize(value, field.shape);
        !value.is_null()
    });
}

fn normalize(value: &mut Value, shape: Shape) {
    match (shape, &mut *value) {
        (Shape::Ref(id), _) => normalize_fields(value, id.get()),
        (Shape::List(element), Value::Array(items)) => items.iter_mut().for_each(|item| normalize(item, *element)),
        (Shape::Map(element), Value::Object(map)) => map.values_mut().for_each(|item| normalize(item, *element)),
        // A leading zero could mean octal, as in the file mode 0644. The API server rejects that string.
        (Shape::Int32 | Shape::Int64 | Shape::IntOrString, Value::String(text)) => {
            if let Some(number) = text.parse::<i64>().ok().filter(|number| number.to_string() == **text) {
                *value = number.into();
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_files_as_people_save_them() {
        let directory = tempfile::tempdir().unwrap();
        let object = |name: &str| format!("{{apiVersion: v1, kind: ConfigMap, metadata: {{name: {name}}}}}");
        let text = format!("---\n# none\n--- # a\n{}\n---\nkind: List\nitems: [{}]\n---\n", object("a"), object("b"));
        let windows =
            format!("\u{feff}{}", text.replace('\n', "\r\n")).encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::create_dir(directory.path().join("sub")).unwrap();
        let others = ["._a.yaml", "a.yaml~", "off.yaml", "off.yaml.skip"].map(|name| (name, b"{".to_vec()));
        for (name, bytes) in [("a.yaml", text.into_bytes()), ("sub/B.YML", windows)].into_iter().chain(others) {
            fs::write(directory.path().join(name), bytes).unwrap();
        }
        let objects = list(directory.path()).unwrap().into_iter().flat_map(|path| read(&path).unwrap());
        assert_eq!(objects.map(|object| meta::name(&object).to_owned()).collect::<String>(), "abab");
        assert!(parse("\n---\nreplicas: 1").unwrap_err().starts_with("the document that starts at line 2: apiVersion"));
    }

    #[test]
    fn spelling_does_not_change_the_objects() {
        let clean = "apiVersion: v1\nkind: Service\nmetadata: {name: '1'}\nspec:\n  ports:\n  - port: 80\n    targetPort: 81\n\
                     ---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: b}\ndata: {a: '1', b: }\n";
        let expected = parse(clean).unwrap();
        assert_eq!(expected[1]["data"], api_json::json!({ "a": "1", "b": null }));
        for (from, to) in [("\n", "\r"), ("80", "'80'"), ("81", "\"81\""), ("spec:\n", "spec:\n  clusterIP:\n")] {
            assert_eq!(parse(&clean.replace(from, to)).unwrap(), expected, "{to:?}");
        }
        assert_eq!(parse(&clean.replace("80", "'080'")).unwrap()[0]["spec"]["ports"][0]["port"], "080");
    }
}
