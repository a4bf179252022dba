//! Resolves RuntimeClass handlers to shims and OCI runtimes.
//!
//! containerd's own configuration takes precedence. A handler that is not configured there is looked up among the
//! installed binaries, so an operator only needs to install a shim and create a RuntimeClass.
//!
//! See <https://github.com/containerd/containerd/blob/main/docs/cri/config.md#runtime-classes>.

mod installed;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use containerd_client::services::v1::container::Runtime;
pub(super) use installed::InstalledHandlers;
use prost::Message;
use prost_types::Any;
use toml_edit::{DocumentMut, Item, TableLike};

use super::SHIM;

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
        let fits = |name: &str| {
            self.annotations
                .iter()
                .any(|one| one.strip_suffix('*').map_or(one == name, |start| name.starts_with(start)))
        };
        annotations.iter().filter(|(name, _)| fits(name)).map(|(name, text)| (name.clone(), text.clone())).collect()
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
pub(super) fn find(config: &Path, installed: &InstalledHandlers, handler: &str) -> Result<RuntimeHandler, String> {
    let documents = read(config)?;
    let default = settings(&documents, "default_runtime_name").filter_map(Item::as_str).last();
    let section = |handler: &str| settings(&documents, "runtimes").filter_map(|table| table.get(handler)).last();
    // An operator who has configured runc expects it to be used.
    let automatic = if section(RUNC).is_none() && installed.prefers_crun() { "crun" } else { RUNC };
    let handler = [Some(handler), default].into_iter().flatten().find(|name| !name.is_empty()).unwrap_or(automatic);
    if let Some(found) = section(handler) {
        return Ok(configured(found));
    }
    if handler == RUNC {
        return Ok(RuntimeHandler::runc_compatible(None));
    }
    installed.find(handler).ok_or_else(|| {
        format!(
            "no runtime for {handler:?} is configured: install {} on this node, or configure it in {}",
            InstalledHandlers::install_hint(handler),
            config.display()
        )
    })
}

/// Returns every handler that [`find`] can resolve, and whether it supports user namespaces. The default handler has
/// the empty name and comes first.
pub(super) fn all(config: &Path, installed: &InstalledHandlers) -> BTreeMap<String, bool> {
    let documents = read(config).unwrap_or_default();
    let named = settings(&documents, "runtimes").filter_map(Item::as_table_like).flat_map(TableLike::iter);
    let named = named.map(|(name, found)| (name.to_owned(), configured(found)));
    let usual = ["", RUNC].map(|name| (name.to_owned(), RuntimeHandler::runc_compatible(None)));
    let default = find(config, installed, "").ok().map(|resolved| (String::new(), resolved));
    let all = installed.all().into_iter().chain(usual).chain(named).chain(default);
    all.map(|(name, resolved)| (name, !needs_sandbox_container(Some(&resolved.runtime())))).collect()
}

/// Returns the CRI plugin's `enable_selinux` setting, if the configuration has it.
pub(super) fn enable_selinux(config: &Path) -> Result<Option<bool>, String> {
    let documents = read(config)?;
    let plugins = documents.iter().filter_map(|document| document.get("plugins"));
    let sections = plugins.flat_map(|all| PLUGINS.iter().filter_map(|plugin| all.get(*plugin)));

    Ok(sections.rev().find_map(|section| section.get("enable_selinux")?.as_bool()))
}

/// Reads the configuration file and its imports.
fn read(config: &Path) -> Result<Vec<DocumentMut>, String> {
    let (mut files, mut documents) = (vec![config.to_owned()], Vec::new());
    while let Some(path) = files.get(documents.len()).filter(|_| documents.len() < FILES_MAX) {
        let text = fs::read_to_string(path).unwrap_or_default();
        let document: DocumentMut = text.parse().map_err(|_| format!("cannot parse {}", path.display()))?;
        files.extend(imports(&document, config));
        documents.push(document);
    }
    Ok(documents)
}

/// Returns each value of a setting in the CRI plugin's `containerd` section. The last one applies, because imported
/// files override the main file.
fn settings<'a>(documents: &'a [DocumentMut], name: &'a str) -> impl Iterator<Item = &'a Item> {
    let plugins = documents.iter().filter_map(|document| document.get("plugins"));
    plugins.flat_map(move |all| PLUGINS.iter().filter_map(move |plugin| all.get(*plugin)?.get("containerd")?.get(name)))
}

/// Returns the options with stdio owned by `root`, the host ID of the root user in the container's user namespace.
pub(super) fn with_io_owner(options: Option<Any>, root: u32) -> Any {
    let decoded = options.and_then(|decoded| Options::decode(&*decoded.value).ok()).unwrap_or_default();
    any(&Options { io_uid: root, io_gid: root, ..decoded })
}

fn any(options: &Options) -> Any {
    Any { type_url: "containerd.runc.v1.Options".to_owned(), value: options.encode_to_vec() }
}

fn configured(found: &Item) -> RuntimeHandler {
    let text = |item: Option<&Item>| item.and_then(Item::as_str).unwrap_or_default().to_owned();
    let option = |name: &str| text(found.get("options").and_then(|options| options.get(name)));
    let named = [text(found.get("runtime_path")), text(found.get("runtime_type"))];
    let mut resolved = match named.into_iter().find(|name| !name.is_empty()).filter(|name| name != SHIM) {
        None => RuntimeHandler::runc_compatible(Some(option("BinaryName").as_str()).filter(|name| !name.is_empty())),
        Some(shim) => RuntimeHandler::by_shim(shim),
    };
    let shim_options = ShimOptions { type_url: option("TypeUrl"), config_path: option("ConfigPath") };
    if resolved.shim != SHIM && shim_options != ShimOptions::default() {
        resolved.options =
            Some(Any { type_url: "runtimeoptions.v1.Options".to_owned(), value: shim_options.encode_to_vec() });
    }
    resolved.hides_devices = found.get("privileged_without_host_devices").and_then(Item::as_bool).unwrap_or_default();
    let patterns = found.get("pod_annotations").and_then(Item::as_array).into_iter().flatten();
    resolved.annotations = patterns.filter_map(|one| Some(one.as_str()?.to_owned())).collect();
    resolved
}

/// Returns the imported files. The last path component may be a pattern such as `*.toml`.
fn imports(document: &DocumentMut, config: &Path) -> Vec<PathBuf> {
    let config_dir = config.parent().unwrap_or(Path::new("/"));
    let named = document.get("imports").and_then(Item::as_array).into_iter().flatten().filter_map(|one| one.as_str());
    let expand = |path: PathBuf| match path.file_name().and_then(|name| name.to_str()?.strip_prefix('*')) {
        None => vec![path.clone()],
        Some(end) => {
            let entries = fs::read_dir(path.parent().unwrap_or(config_dir)).into_iter().flatten().flatten();
            let mut found: Vec<_> =
                entries.map(|one| one.path()).filter(|one| one.to_string_lossy().ends_with(end)).collect();
            found.sort();
            found
        }
    };
    named.flat_map(|path| expand(config_dir.join(path))).collect()
}

#[cfg(test)]
mod tests;
