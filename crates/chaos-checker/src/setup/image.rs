//! Builds the test pods' image from the `mesh` binary and its libraries, in the format of `docker save`.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use api_json::json;
use ring::digest::{SHA256, digest};

use crate::{Error, Settings};

pub(super) const IMAGE: &str = "mesh.invalid/chaos-agent:local";

/// The binary's name in the image. It is not `mesh`, so that a pod is not mistaken for a node.
pub(super) const PROGRAM: &str = "agent";

const ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };

/// Imports the image into every node.
pub(super) fn import(settings: &Settings) -> Result<(), Error> {
    let archive = tempfile::Builder::new().prefix("mesh-chaos-").tempfile()?;
    write(&settings.binary, archive.as_file())?;

    for node in &settings.nodes {
        settings.check_interrupt()?;
        settings.cluster.import_image(node, archive.path())?;
    }
    Ok(())
}

fn write(binary: &Path, file: &File) -> io::Result<()> {
    let libraries = libraries(binary)?;
    let mut layer = tar::Builder::new(Vec::new());
    for library in &libraries {
        append(&mut layer, library.strip_prefix("/").unwrap_or(library), &fs::read(library)?)?;
    }
    append(&mut layer, PROGRAM, &fs::read(binary)?)?;
    let layer = layer.into_inner()?;

    // The image has no `ld.so.cache`.
    let directories = std::env::join_paths(libraries.iter().filter_map(|library| library.parent()));
    let search_path = format!("LD_LIBRARY_PATH={}", directories.map_err(io::Error::other)?.display());

    let hash: String = digest(&SHA256, &layer).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    let config = json!({
        "architecture": ARCHITECTURE,
        "os": "linux",
        "config": { "Env": [search_path] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{hash}")] },
    });
    let manifest = json!([{ "Config": "config.json", "RepoTags": [IMAGE], "Layers": ["layer.tar"] }]);

    let mut archive = tar::Builder::new(file);
    append(&mut archive, "manifest.json", manifest.to_string().as_bytes())?;
    append(&mut archive, "config.json", config.to_string().as_bytes())?;
    append(&mut archive, "layer.tar", &layer)?;
    archive.finish()
}

/// Returns the shared libraries and the loader. A static binary has none.
fn libraries(binary: &Path) -> io::Result<Vec<PathBuf>> {
    // With this variable, glibc's loader lists the libraries instead of running the binary, as it does for `ldd`.
    let output = Command::new(binary).arg("--version").env("LD_TRACE_LOADED_OBJECTS", "1").output()?;
    let listing = String::from_utf8_lossy(&output.stdout);

    // A path in an archive cannot contain `..`.
    let paths = listing.split_whitespace().filter(|word| word.starts_with('/'));
    paths.map(|path| if path.contains("/../") { fs::canonicalize(path) } else { Ok(path.into()) }).collect()
}

fn append(archive: &mut tar::Builder<impl Write>, path: impl AsRef<Path>, content: &[u8]) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(0o755);
    archive.append_data(&mut header, path, content)
}
