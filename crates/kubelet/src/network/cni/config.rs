//! The CNI configuration directory: Mesh's own files in it, and the plugins that it lists for a pod.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use api::meta;
use api::quantity::Quantity;
use api_json::{Value, json};
use serde::{Deserialize, Serialize};

/// The type of Mesh's plugin, and the name of its network.
pub(super) const OWN: &str = "mesh";

/// The version of the specification that Mesh's list uses.
pub(super) const VERSION: &str = "1.0.0";

const LIST: &str = "10-mesh.conflist";

/// A list is used only if it starts with one of these. Any other is another pod network's, such as a former flannel's.
const FIRST_PLUGINS: [&str; 3] = [OWN, "multus", "multus-shim"];

/// The burst that the kubelet requests with a bandwidth limit, in bits.
const BURST: i32 = i32::MAX;

/// A node's CNI settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct CniSettings {
    /// Whether plugins are run. It is off by default, because Podman and nerdctl read the same directories.
    pub chaining: bool,
    /// The directory of configuration lists.
    pub conf_dir: PathBuf,
    /// The directory of plugins.
    pub bin_dir: PathBuf,
}

impl Default for CniSettings {
    fn default() -> Self {
        Self { chaining: false, conf_dir: "/etc/cni/net.d".into(), bin_dir: "/opt/cni/bin".into() }
    }
}

/// Keeps an existing list, to which plugins may have been appended.
pub(super) fn install(settings: &CniSettings, records: &Path) -> io::Result<()> {
    if !settings.chaining {
        return Ok(());
    }
    [&settings.conf_dir, &settings.bin_dir, records].into_iter().try_for_each(fs::create_dir_all)?;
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
    let list = json!({ "cniVersion": VERSION, "name": OWN, "plugins": [{ "type": OWN }] });
    replace(&settings.bin_dir.join(OWN), &script, 0o755)?;
    if settings.conf_dir.join(LIST).exists() {
        Ok(())
    } else {
        replace(&settings.conf_dir.join(LIST), &format!("{list:#}\n"), 0o644)
    }
}

fn replace(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    let partial = path.with_added_extension("new");
    fs::write(&partial, text)?;
    fs::set_permissions(&partial, fs::Permissions::from_mode(mode))?;
    fs::rename(partial, path)
}

/// Returns the configuration of each plugin for a pod, from the first usable list. An invalid file is an error, because
/// skipping it could start a pod outside its service mesh.
pub(super) fn plugins(settings: &CniSettings, records: &Path, pod: &Value) -> Result<Vec<Value>, String> {
    if !settings.chaining {
        return Ok(Vec::new());
    }
    let failed = |path: &Path, why: &dyn std::fmt::Display| format!("CNI configuration {}: {why}", path.display());
    let ready = if settings.conf_dir.join(LIST).exists() { Ok(()) } else { install(settings, records) };
    let entries =
        ready.and_then(|()| fs::read_dir(&settings.conf_dir)).map_err(|error| failed(&settings.conf_dir, &error))?;
    let is_config = |path: &PathBuf| {
        path.extension().is_some_and(|own| ["conflist", "conf", "json"].iter().any(|known| own == *known))
    };
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(is_config).collect();
    paths.sort();
    for path in paths {
        let bytes = fs::read(&path).map_err(|error| failed(&path, &error))?;
        let text = api::encoding::decode(&bytes).map_err(|error| failed(&path, &error))?;
        let list: Value = serde_json::from_str(&text).map_err(|error| failed(&path, &error))?;
        let plugins = list["plugins"].as_array().map_or(std::slice::from_ref(&list), |plugins| plugins);
        if plugins.first().is_some_and(|first| FIRST_PLUGINS.iter().any(|known| first["type"] == *known)) {
            return plugins
                .iter()
                .map(|plugin| configure(plugin, &list, pod))
                .collect::<Result<_, _>>()
                .map_err(|why| failed(&path, &why));
        }
    }
    Err(failed(&settings.conf_dir.join(LIST), &"its first plugin must be of type mesh"))
}

fn configure(plugin: &Value, list: &Value, pod: &Value) -> Result<Value, String> {
    let mut plugin = Some(plugin).filter(|plugin| plugin["type"].is_string()).ok_or("a plugin has no type")?.clone();
    (plugin["name"], plugin["cniVersion"]) = (list["name"].clone(), list["cniVersion"].clone());
    let (mut runtime, mut bandwidth) = (json!({}), json!({}));
    for direction in ["ingress", "egress"].into_iter().filter(|_| plugin["capabilities"]["bandwidth"] == true) {
        let name = format!("kubernetes.io/{direction}-bandwidth");
        let Some(text) = meta::annotation(pod, &name) else { continue };
        let rate =
            Quantity::from_json(&text.into()).map_err(|error| format!("the pod's annotation {name}: {error}"))?;
        (bandwidth[&*format!("{direction}Rate")], bandwidth[&*format!("{direction}Burst")]) =
            (rate.value().into(), BURST.into());
        runtime["bandwidth"] = bandwidth.clone();
    }
    if plugin["capabilities"]["io.kubernetes.cri.pod-annotations"] == true {
        runtime["io.kubernetes.cri.pod-annotations"] = pod["metadata"]["annotations"].clone();
    }
    plugin["runtimeConfig"] = runtime;
    Ok(plugin)
}
