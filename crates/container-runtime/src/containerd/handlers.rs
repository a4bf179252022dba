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

/// The handler that every node has. It is the default unless containerd's `default_runtime_name` names another.
const DEFAULT_HANDLER: &str = "runc";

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
    let handler =
        [Some(handler), default].into_iter().flatten().find(|name| !name.is_empty()).unwrap_or(DEFAULT_HANDLER);
    if let Some(found) = settings(&documents, "runtimes").filter_map(|table| table.get(handler)).last() {
        return Ok(configured(found));
    }
    if handler == DEFAULT_HANDLER {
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
    let usual = ["", DEFAULT_HANDLER].map(|name| (name.to_owned(), RuntimeHandler::runc_compatible(None)));
    let default = find(config, installed, "").ok().map(|resolved| (String::new(), resolved));
    let all = installed.all().into_iter().chain(usual).chain(named).chain(default);
    all.map(|(name, resolved)| (name, !needs_sandbox_container(Some(&resolved.runtime())))).collect()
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
mod tests {
    use super::*;

    const CONFIG: &str = r#"
version = 2
imports = ["more/*.toml"]
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia.options]
BinaryName = "/usr/bin/nvidia-container-runtime"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.kata]
runtime_type = "io.containerd.kata.v2"
"#;

    #[test]
    fn configured_handlers_override_installed_ones() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = dir.path().join("config.toml");
        let programs = dir.path().join("bin");
        fs::create_dir(&programs).expect("a directory");
        let installed = InstalledHandlers::within(vec![programs.clone()]);
        let check = |handler: &str, shim: &str, resolved: &str| {
            let found = find(&config, &installed, handler).expect("found").runtime();
            let decoded = found.options.filter(|any| any.type_url.contains("runc"));
            let decoded = decoded.map(|any| Options::decode(&*any.value).expect("options").binary_name);
            assert_eq!((found.name.as_str(), decoded.as_deref().unwrap_or_default()), (shim, resolved), "{handler}");
        };
        check("runc", SHIM, "");
        check("", SHIM, "");
        let missing = find(&config, &installed, "nvidia").expect_err("the handler is not installed");
        assert!(missing.starts_with("no runtime for \"nvidia\" is configured: install nvidia-container-runtime on"));
        fs::write(&config, CONFIG).expect("writes");
        fs::create_dir(dir.path().join("more")).expect("a directory");
        let more =
            "[plugins.\"io.containerd.cri.v1.runtime\".containerd.runtimes.crun]\noptions = { BinaryName = \"own\" }\n";
        fs::write(dir.path().join("more/crun.toml"), more).expect("writes");
        for name in ["crun", "youki", "containerd-shim-runsc-v1", "containerd-shim-runc-v2", "containerd-shim-x"] {
            fs::write(programs.join(name), "").expect("writes");
        }
        check("nvidia", SHIM, "/usr/bin/nvidia-container-runtime");
        check("crun", SHIM, "own");
        check("youki", SHIM, "youki");
        check("runc", SHIM, "");
        check("kata", "io.containerd.kata.v2", "");
        check("runsc", "io.containerd.runsc.v1", "");
        let found: Vec<_> = all(&config, &installed).into_iter().collect();
        let expect = [
            ("", true),
            ("crun", true),
            ("kata", false),
            ("nvidia", true),
            ("runc", true),
            ("runsc", false),
            ("youki", true),
        ];
        assert_eq!(found, expect.map(|(name, users)| (name.to_owned(), users)));
    }

    #[test]
    fn pods_without_runtime_class_get_the_default_runtime() {
        let dir = tempfile::tempdir().expect("a directory");
        let (config, installed) = (dir.path().join("config.toml"), InstalledHandlers::within(Vec::new()));
        fs::create_dir(dir.path().join("more")).expect("a directory");
        let set_default = |file: &str, before: &str, name: &str| {
            let text = format!("{before}[plugins.'{}'.containerd]\ndefault_runtime_name = '{name}'\n", PLUGINS[0]);
            fs::write(dir.path().join(file), text).expect("writes");
        };
        let resolve = |handler| find(&config, &installed, handler);
        set_default("config.toml", CONFIG, "nvidia");
        assert_eq!(resolve(""), Ok(RuntimeHandler::runc_compatible(Some("/usr/bin/nvidia-container-runtime"))));
        assert_eq!(resolve("runc"), Ok(RuntimeHandler::runc_compatible(None)));
        set_default("more/99.toml", "", "kata");
        assert_eq!(resolve(""), resolve("kata"));
        assert!(!all(&config, &installed)[""], "Kata does not support user namespaces");
        set_default("more/99.toml", "", "missing");
        assert!(resolve("").is_err_and(|why| why.starts_with("no runtime for \"missing\"")));
    }

    #[test]
    fn shim_gets_configured_options_and_annotations() {
        let text = "pod_annotations = ['io.katacontainers.*', 'mine']\nruntime_type = 'io.containerd.kata.v2'\n\
                    privileged_without_host_devices = true\n[options]\nConfigPath = '/etc/kata.toml'\n";
        let document: DocumentMut = text.parse().expect("TOML");
        let resolved = configured(document.as_item());
        let decoded = ["io.katacontainers.config.x", "mine", "mine.not"].map(|name| (name.to_owned(), String::new()));
        assert_eq!(resolved.allowed_annotations(&decoded.into()).len(), 2);
        assert!(resolved.hides_devices);
        let options = resolved.options.expect("a path");
        assert_eq!(ShimOptions::decode(&*options.value).expect("options").config_path, "/etc/kata.toml");
    }
}
