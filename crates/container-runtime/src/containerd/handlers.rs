//! Resolves RuntimeClass handlers to shims and OCI runtimes.
//!
//! containerd's own configuration takes precedence. A handler that is not configured there is looked up among the
//! installed binaries, so an operator only needs to install a shim and create a RuntimeClass.
//!
//! See <https://github.com/containerd/containerd/blob/main/docs/cri/config.md#runtime-classes>.

mod installed;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use containerd_client::services::v1::container::Runtime;
pub(super) use installed::InstalledHandlers;
use prost::Message;
use prost_types::Any;
use toml_edit::{DocumentMut, Item, TableLike};

use super::SHIM;
use crate::HandlerError;

/// The handler that every node has.
const RUNC: &str = "runc";

/// The plugin sections that hold the handlers in containerd 1 and 2.
const PLUGINS: [&str; 2] = ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.runtime"];

/// Maximum configuration files read per lookup.
const FILES_MAX: usize = 64;

/// The subset of the runc shim's options that Mesh sets.
#[derive(Clone, PartialEq, Message)]
struct Options {
    /// The owner of a process's stdio.
    #[prost(uint32, tag = "4")]
    io_uid: u32,
    #[prost(uint32, tag = "5")]
    io_gid: u32,
    #[prost(string, tag = "6")]
    binary_name: String,
}

/// containerd's generic options message for other shims.
#[derive(Clone, PartialEq, Message)]
struct ShimOptions {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(string, tag = "2")]
    config_path: String,
}

/// A resolved runtime handler.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RuntimeHandler {
    /// The shim's runtime type or path.
    shim: String,
    /// The shim's options, if any.
    options: Option<Any>,
    /// Whether privileged containers are denied the host's devices.
    pub(super) hides_devices: bool,
    /// The pod annotations passed to the shim, as names or prefixes that end in `*`.
    annotations: Vec<String>,
}

impl RuntimeHandler {
    /// Uses containerd's runc shim. `binary` optionally names a runc-compatible OCI runtime.
    fn runc_compatible(binary: Option<&str>) -> Self {
        let options = binary.map(|name| any(&Options { binary_name: name.to_owned(), ..Options::default() }));
        Self { shim: SHIM.to_owned(), options, hides_devices: false, annotations: Vec::new() }
    }

    fn by_shim(shim: impl Into<String>) -> Self {
        Self { shim: shim.into(), options: None, hides_devices: false, annotations: Vec::new() }
    }

    /// Returns the runtime field of a containerd record.
    pub(super) fn runtime(&self) -> Runtime {
        Runtime { name: self.shim.clone(), options: self.options.clone() }
    }

    /// Returns the pod annotations that are passed to the shim.
    pub(super) fn allowed_annotations(&self, annotations: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let allowed = annotations.iter().filter(|(name, _)| self.allows_annotation(name));
        allowed.map(|(name, value)| (name.clone(), value.clone())).collect()
    }

    fn allows_annotation(&self, name: &str) -> bool {
        self.annotations.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.starts_with(prefix),
            None => pattern == name,
        })
    }
}

/// Returns whether the shim needs a sandbox container. All shims except runc's do, because they run their own kernel or
/// VM.
pub(super) fn needs_sandbox_container(runtime: Option<&Runtime>) -> bool {
    runtime.is_some_and(|runtime| runtime.name != SHIM)
}

/// Resolves a handler. The empty name stands for the default handler.
///
/// # Errors
/// Fails with a suggested fix if the handler is not available on this node.
pub(super) fn find(
    config: &Path,
    installed: &InstalledHandlers,
    handler: &str,
) -> Result<RuntimeHandler, HandlerError> {
    let documents = read(config)?;
    let default = settings(&documents, "default_runtime_name").filter_map(Item::as_str).last();
    let section = |name: &str| settings(&documents, "runtimes").filter_map(|table| table.get(name)).last();

    // An operator who has configured runc expects it to be used.
    let automatic = if section(RUNC).is_none() && installed.prefers_crun() { "crun" } else { RUNC };
    let default = default.filter(|name| !name.is_empty()).unwrap_or(automatic);
    let handler = if handler.is_empty() { default } else { handler };

    if let Some(section) = section(handler) {
        return Ok(configured(section));
    }
    if handler == RUNC {
        return Ok(RuntimeHandler::runc_compatible(None));
    }

    installed.find(handler).ok_or_else(|| HandlerError::NotFound {
        handler: handler.to_owned(),
        install_hint: InstalledHandlers::install_hint(handler),
        config: config.to_owned(),
    })
}

/// Returns every handler that [`find`] can resolve, and whether it supports user namespaces. The default handler has
/// the empty name and comes first.
pub(super) fn all(config: &Path, installed: &InstalledHandlers) -> BTreeMap<String, bool> {
    // Each source overrides the earlier ones, which matches the precedence in `find`.
    let mut handlers = installed.all();
    for name in ["", RUNC] {
        handlers.insert(name.to_owned(), RuntimeHandler::runc_compatible(None));
    }

    // `find` reports a broken configuration, to the host check and to each new pod.
    let documents = read(config).unwrap_or_default();
    for (name, section) in settings(&documents, "runtimes").filter_map(Item::as_table_like).flat_map(TableLike::iter) {
        handlers.insert(name.to_owned(), configured(section));
    }
    if let Ok(default) = find(config, installed, "") {
        handlers.insert(String::new(), default);
    }

    handlers.into_iter().map(|(name, handler)| (name, !needs_sandbox_container(Some(&handler.runtime())))).collect()
}

/// Returns the CRI plugin's `enable_selinux` setting, if the configuration has it.
pub(super) fn enable_selinux(config: &Path) -> Result<Option<bool>, HandlerError> {
    let documents = read(config)?;
    let plugins = documents.iter().filter_map(|document| document.get("plugins"));
    let sections = plugins.flat_map(|all| PLUGINS.iter().filter_map(|plugin| all.get(*plugin)));

    Ok(sections.rev().find_map(|section| section.get("enable_selinux")?.as_bool()))
}

/// Reads the configuration file and its imports.
fn read(config: &Path) -> Result<Vec<DocumentMut>, HandlerError> {
    let mut files = vec![config.to_owned()];
    let mut documents = Vec::new();

    // `files` is a queue that imports extend. The next file to read follows those that are already parsed.
    while documents.len() < FILES_MAX
        && let Some(path) = files.get(documents.len())
    {
        let text = read_file(path)?;
        let document: DocumentMut = text.parse().map_err(|_| HandlerError::Config(path.clone()))?;
        files.extend(imports(&document, config)?);
        documents.push(document);
    }

    Ok(documents)
}

/// Reads one configuration file. A missing file counts as empty, because containerd also runs without one.
///
/// Any other failure is an error. The file may select a sandboxed runtime or SELinux, and pods must not run without
/// them.
fn read_file(path: &Path) -> Result<String, HandlerError> {
    match host_fs::if_exists(fs::read_to_string(path)) {
        Ok(text) => Ok(text.unwrap_or_default()),
        Err(error) => Err(HandlerError::UnreadableConfig { path: path.to_owned(), reason: error.to_string() }),
    }
}

/// Returns each value of a setting in the CRI plugin's `containerd` section. The last one applies, because imported
/// files override the main file.
fn settings<'a>(documents: &'a [DocumentMut], name: &'a str) -> impl Iterator<Item = &'a Item> {
    let plugins = documents.iter().filter_map(|document| document.get("plugins"));
    plugins.flat_map(move |all| PLUGINS.iter().filter_map(move |plugin| all.get(*plugin)?.get("containerd")?.get(name)))
}

/// Returns the options with stdio owned by `root`, the host ID of the root user in the container's user namespace.
pub(super) fn with_io_owner(options: Option<Any>, root: u32) -> Any {
    let decoded = options.and_then(|encoded| Options::decode(&*encoded.value).ok()).unwrap_or_default();
    any(&Options { io_uid: root, io_gid: root, ..decoded })
}

/// Encodes the runc shim's options as a protobuf `Any`.
fn any(options: &Options) -> Any {
    Any { type_url: "containerd.runc.v1.Options".to_owned(), value: options.encode_to_vec() }
}

/// Reads a handler from its section of containerd's configuration.
fn configured(section: &Item) -> RuntimeHandler {
    let option = |name: &str| non_empty_text(section.get("options")?, name);

    let shim = non_empty_text(section, "runtime_path").or(non_empty_text(section, "runtime_type"));
    let mut handler = match shim {
        None | Some(SHIM) => RuntimeHandler::runc_compatible(option("BinaryName")),
        Some(shim) => RuntimeHandler::by_shim(shim),
    };

    let shim_options = ShimOptions {
        type_url: option("TypeUrl").unwrap_or_default().to_owned(),
        config_path: option("ConfigPath").unwrap_or_default().to_owned(),
    };
    if handler.shim != SHIM && shim_options != ShimOptions::default() {
        handler.options =
            Some(Any { type_url: "runtimeoptions.v1.Options".to_owned(), value: shim_options.encode_to_vec() });
    }

    handler.hides_devices = section.get("privileged_without_host_devices").and_then(Item::as_bool).unwrap_or_default();
    handler.annotations = texts(section.get("pod_annotations")).map(str::to_owned).collect();
    handler
}

fn non_empty_text<'a>(table: &'a Item, key: &str) -> Option<&'a str> {
    table.get(key)?.as_str().filter(|text| !text.is_empty())
}

fn texts(list: Option<&Item>) -> impl Iterator<Item = &str> {
    list.and_then(Item::as_array).into_iter().flatten().filter_map(|value| value.as_str())
}

/// Returns the imported files. The last path component may be a pattern such as `*.toml`.
fn imports(document: &DocumentMut, config: &Path) -> Result<Vec<PathBuf>, HandlerError> {
    let config_dir = config.parent().unwrap_or(Path::new("/"));

    let mut files = Vec::new();
    for import in texts(document.get("imports")) {
        let path = config_dir.join(import);
        match path.file_name().and_then(|name| name.to_str()?.strip_prefix('*')) {
            Some(suffix) => files.extend(files_ending_in(path.parent().unwrap_or(config_dir), suffix)?),
            None => files.push(path),
        }
    }

    Ok(files)
}

/// Lists a directory of imports. As in [`read_file`], a missing one counts as empty, and any other failure is an error.
fn files_ending_in(dir: &Path, suffix: &str) -> Result<Vec<PathBuf>, HandlerError> {
    let unreadable =
        |error: io::Error| HandlerError::UnreadableConfig { path: dir.to_owned(), reason: error.to_string() };
    let Some(entries) = host_fs::if_exists(fs::read_dir(dir)).map_err(unreadable)? else { return Ok(Vec::new()) };

    let mut files = Vec::new();
    for entry in entries {
        files.push(entry.map_err(unreadable)?.path());
    }

    files.retain(|path| path.to_string_lossy().ends_with(suffix));
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests;
