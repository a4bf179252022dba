//! Reads directories of manifests as `kubectl apply --recursive` does.

use std::io::Read;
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

/// Why a file of manifests cannot be applied. The message follows the file's name.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be read.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file exceeds the size limit.
    #[error("is larger than {} MiB", FILE_BYTES >> 20)]
    TooLarge,
    /// The file is not text in a supported encoding.
    #[error("{0}")]
    Encoding(String),
    /// A document is not valid YAML.
    #[error("the document that starts at line {line}: {message}")]
    Syntax {
        /// The document's first line.
        line: usize,
        /// The parser's message.
        message: String,
    },
    /// The document that starts at this line does not say which object it is.
    #[error("the document that starts at line {0}: apiVersion, kind and metadata.name are required")]
    Unidentified(usize),
}

/// One YAML document of a file.
struct Document {
    first_line: usize,
    text: String,
}

/// Returns the YAML and JSON files at or below `path`, sorted. As in k3s, a file is left out if `FILE.skip` exists.
///
/// # Errors
/// Fails if a directory cannot be read or has too many entries.
pub fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    let mut pending = vec![(path.to_owned(), 0)];
    let mut count = 0;
    while let Some((directory, depth)) = pending.pop() {
        for entry in fs::read_dir(directory)? {
            count += 1;
            if count > ENTRIES_MAX || depth > DEPTH_MAX {
                return Err(io::Error::other(format!("has more than {ENTRIES_MAX} entries or {DEPTH_MAX} levels")));
            }

            let path = entry?.path();
            let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
            // Editors and macOS leave hidden files with the same extension.
            if name.starts_with('.') {
                continue;
            }

            let is_manifest = [".yaml", ".yml", ".json"].iter().any(|extension| name.ends_with(extension));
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
pub fn read(path: &Path) -> Result<Vec<Value>, ReadError> {
    parse(&read_text(fs::File::open(path)?)?)
}

/// Reads and decodes a file or a stream.
///
/// # Errors
/// Fails if the input is too large or is not text.
pub fn read_text(input: impl Read) -> Result<String, ReadError> {
    let mut bytes = Vec::new();
    input.take(FILE_BYTES + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES {
        return Err(ReadError::TooLarge);
    }

    Ok(api::encoding::decode(&bytes).map_err(ReadError::Encoding)?.to_string())
}

fn parse(text: &str) -> Result<Vec<Value>, ReadError> {
    parse_items(text)?.into_iter().map(Item::into_object).collect()
}

/// A document, or an element of a list. It need not be a Kubernetes object.
#[derive(Debug)]
pub struct Item {
    /// The first line of its document.
    pub line: usize,
    /// Its content.
    pub value: Value,
}

impl Item {
    /// Returns the object to apply.
    ///
    /// # Errors
    /// Fails if the item lacks a kind or a name.
    pub fn into_object(mut self) -> Result<Value, ReadError> {
        let api_version = meta::api_version(&self.value);
        let kind = meta::kind(&self.value);
        if api_version.is_empty() || kind.is_empty() || meta::name(&self.value).is_empty() {
            return Err(ReadError::Unidentified(self.line));
        }

        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        if let Some(ty) = type_info::of_kind(group, version, kind) {
            normalize_fields(&mut self.value, ty);
        }
        Ok(self.value)
    }
}

/// Returns the items of all documents that are not empty.
///
/// # Errors
/// Fails if a document is not valid YAML.
pub fn parse_items(text: &str) -> Result<Vec<Item>, ReadError> {
    let mut items = Vec::new();
    for Document { first_line: line, text } in split_documents(text) {
        let (value, _) =
            api::yaml::parse(text.as_bytes(), None).map_err(|message| ReadError::Syntax { line, message })?;

        let values = flatten_list(value).into_iter().filter(|value| !value.is_null());
        items.extend(values.map(|value| Item { line, value }));
    }
    Ok(items)
}

fn split_documents(text: &str) -> Vec<Document> {
    let mut documents = Vec::new();
    let mut current = Document { first_line: 1, text: String::new() };

    // YAML also ends a line at a lone carriage return.
    for (index, line) in text.lines().flat_map(|line| line.split('\r')).enumerate() {
        if let Some(rest) = line.strip_prefix("---")
            && (rest.is_empty() || rest.starts_with([' ', '\t']))
        {
            documents.push(current);
            current = Document { first_line: index + 1, text: format!("{rest}\n") };
        } else {
            current.text.extend([line, "\n"]);
        }
    }

    documents.push(current);
    documents
}

/// Returns the items of a list such as a `PodList`, or else the value itself.
fn flatten_list(mut value: Value) -> Vec<Value> {
    let is_list = meta::kind(&value).ends_with("List") && value.get("items").is_some();
    if !is_list {
        return vec![value];
    }
    value["items"].as_array_mut().map(std::mem::take).unwrap_or_default()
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

/// Does the work of [`normalize_fields`] for a value of any shape.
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
        let error = parse("\n---\nreplicas: 1").unwrap_err().to_string();
        assert!(error.starts_with("the document that starts at line 2: apiVersion"));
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
