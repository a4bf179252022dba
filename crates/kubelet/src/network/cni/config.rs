//! The CNI configuration directory: Mesh's own files in it, and the plugins that it lists for a pod.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use api::meta;
use api::quantity::{Quantity, QuantityError};
use api_json::{Value, json};
use api_views::Pod;
use host_fs::atomic::AtomicFile;
pub use kubelet_core::cni::CniSettings;

use super::CniError;

/// The type of Mesh's plugin, and the name of its network.
pub(super) const MESH_PLUGIN: &str = "mesh";

/// The version of the specification that Mesh's list uses.
pub(super) const VERSION: &str = "1.0.0";

const LIST: &str = "10-mesh.conflist";

/// A list is used only if it starts with one of these. Any other is another pod network's, such as a former flannel's.
const FIRST_PLUGINS: [&str; 3] = [MESH_PLUGIN, "multus", "multus-shim"];

/// The burst that the kubelet requests with a bandwidth limit, in bits.
const BURST: i32 = i32::MAX;

/// Why a configuration list cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("its first plugin must be of type mesh")]
    NoMeshPlugin,
    #[error("a plugin has no type")]
    MissingType,
    #[error("the pod's annotation {annotation}: {cause}")]
    Bandwidth { annotation: String, cause: QuantityError },
}

/// Keeps an existing list, to which plugins may have been appended.
pub(super) fn install(settings: &CniSettings, records: &Path) -> io::Result<()> {
    if !settings.chaining {
        return Ok(());
    }

    for dir in [&settings.conf_dir, &settings.bin_dir, records] {
        fs::create_dir_all(dir)?;
    }

    let quoted = records.to_string_lossy().replace('\'', r"'\''");
    let script = format!(
        r#"#!/bin/sh
# Written by Mesh, for plugins that delegate. The kubelet attaches the pod on request, and detaches it by itself.
cat > /dev/null
# Nodes that share a machine also share this file. A plugin that runs as a daemon does not pass the variable on.
[ -n "$MESH_CNI_DIR" ] || MESH_CNI_DIR='{quoted}'
pod=$MESH_CNI_DIR/$CNI_CONTAINERID
case $CNI_COMMAND in
ADD) [ -p "$pod.request" ] && echo 1<> "$pod.request" && exec timeout 60 head -n 1 "$pod.response" ;;
VERSION) echo '{{"cniVersion":"{VERSION}","supportedVersions":["{VERSION}"]}}' ;;
esac
"#
    );
    replace(&settings.bin_dir.join(MESH_PLUGIN), &script, 0o755)?;

    let list_path = settings.conf_dir.join(LIST);
    if list_path.exists() {
        return Ok(());
    }
    let list = json!({ "cniVersion": VERSION, "name": MESH_PLUGIN, "plugins": [{ "type": MESH_PLUGIN }] });
    replace(&list_path, &format!("{list:#}\n"), 0o644)
}

fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let mut file = AtomicFile::create(path, mode)?;
    file.write_all(text.as_bytes())?;
    // The mode must not depend on the umask.
    file.as_file().set_permissions(fs::Permissions::from_mode(mode))?;
    file.commit()
}

/// Returns the configuration of each plugin for a pod, from the first usable list. An invalid file is an error, because
/// skipping it could start a pod outside its service mesh.
pub(super) fn plugins(settings: &CniSettings, records: &Path, pod: &Pod) -> Result<Vec<Value>, CniError> {
    if !settings.chaining {
        return Ok(Vec::new());
    }

    let paths = config_files(settings, records)
        .map_err(|error| CniError::Config { path: settings.conf_dir.clone(), cause: error.into() })?;
    for path in paths {
        if let Some(plugins) = read_list(&path, pod).map_err(|cause| CniError::Config { path, cause })? {
            return Ok(plugins);
        }
    }

    Err(CniError::Config { path: settings.conf_dir.join(LIST), cause: ConfigError::NoMeshPlugin })
}

/// Returns the configuration files in order of precedence. Installs Mesh's list again if it was removed.
fn config_files(settings: &CniSettings, records: &Path) -> io::Result<Vec<PathBuf>> {
    if !settings.conf_dir.join(LIST).exists() {
        install(settings, records)?;
    }

    let mut paths: Vec<PathBuf> = fs::read_dir(&settings.conf_dir)?.flatten().map(|entry| entry.path()).collect();
    paths.retain(|path| matches!(path.extension().unwrap_or_default().to_str(), Some("conflist" | "conf" | "json")));
    paths.sort();
    Ok(paths)
}

/// Returns a list's plugins, configured for a pod, or `None` if the list belongs to another pod network.
fn read_list(path: &Path, pod: &Pod) -> Result<Option<Vec<Value>>, ConfigError> {
    let bytes = fs::read(path)?;
    let text = api::encoding::decode(&bytes).map_err(io::Error::other)?;
    let list: Value = serde_json::from_str(&text)?;

    // A file without a list configures a single plugin.
    let plugins = list["plugins"].as_array().map_or(std::slice::from_ref(&list), Vec::as_slice);
    let first_type = plugins.first().and_then(|plugin| plugin["type"].as_str()).unwrap_or_default();
    if !FIRST_PLUGINS.contains(&first_type) {
        return Ok(None);
    }

    let configured = plugins.iter().map(|plugin| configure(plugin, &list, pod)).collect::<Result<_, _>>()?;
    Ok(Some(configured))
}

/// Adds the list's name and version to a plugin's configuration, and the pod's data that its capabilities request.
fn configure(plugin: &Value, list: &Value, pod: &Pod) -> Result<Value, ConfigError> {
    if !plugin["type"].is_string() {
        return Err(ConfigError::MissingType);
    }

    let mut runtime = json!({});
    if plugin["capabilities"]["bandwidth"] == true {
        add_bandwidth_limit(&mut runtime, pod, "ingress")?;
        add_bandwidth_limit(&mut runtime, pod, "egress")?;
    }
    if plugin["capabilities"]["io.kubernetes.cri.pod-annotations"] == true {
        // Copied as JSON, so that absent annotations stay null.
        runtime["io.kubernetes.cri.pod-annotations"] = pod.metadata().as_value()["annotations"].clone();
    }

    let mut plugin = plugin.clone();
    plugin["name"] = list["name"].clone();
    plugin["cniVersion"] = list["cniVersion"].clone();
    plugin["runtimeConfig"] = runtime;
    Ok(plugin)
}

fn add_bandwidth_limit(runtime: &mut Value, pod: &Pod, direction: &str) -> Result<(), ConfigError> {
    let annotation = format!("kubernetes.io/{direction}-bandwidth");
    let Some(text) = meta::annotation(pod.as_value(), &annotation) else { return Ok(()) };
    let rate = Quantity::from_json(&text.into()).map_err(|cause| ConfigError::Bandwidth { annotation, cause })?;

    let bandwidth = &mut runtime["bandwidth"];
    bandwidth[format!("{direction}Rate").as_str()] = rate.value().into();
    bandwidth[format!("{direction}Burst").as_str()] = BURST.into();
    Ok(())
}
