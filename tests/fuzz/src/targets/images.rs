//! Image archives, and the manifests and names of pushed images.

use std::io::Cursor;

use api_json::json;
use container_runtime::pushed::{Digest, LAYERS_MAX, ManifestBlobs, PushedName};

use super::{text, texts};
use crate::Target;

/// An archive for `mesh image push`. Every layer that is found must lie within it.
pub(super) const ARCHIVE: Target = Target {
    name: "image archive",
    run: |bytes| {
        let Ok(images) = container_runtime::read_archive(Cursor::new(bytes)) else { return };
        for (layer, offset) in images.values().flat_map(|platforms| platforms.values()).flat_map(|image| &image.layers)
        {
            assert!(offset + layer.size <= bytes.len() as u64);
        }
    },
    seeds: || {
        let config = config();
        let manifest = manifest();
        let path = |content: &str| format!("blobs/sha256/{}", Digest::of(content.as_bytes()).hex());
        let index = json!({ "manifests": [descriptor(&manifest)] }).to_string();
        let saved = json!([{ "Config": "c.json", "RepoTags": ["a:1"], "Layers": ["l.tar"] }]).to_string();

        let seeds = vec![
            tar(&[
                (&path(LAYER), LAYER),
                (&path(&config), &config),
                (&path(&manifest), &manifest),
                ("index.json", &index),
            ]),
            tar(&[("l.tar", LAYER), ("c.json", &config), ("manifest.json", &saved)]),
        ];

        assert!(seeds.iter().all(|seed| container_runtime::read_archive(Cursor::new(seed)).is_ok()));
        seeds
    },
};

/// A manifest and a configuration, separated by a newline.
pub(super) const MANIFEST: Target = Target {
    name: "pushed manifest",
    run: |bytes| {
        let mut parts = bytes.splitn(2, |byte| *byte == b'\n');
        let Ok(blobs) = ManifestBlobs::parse(parts.next().unwrap_or_default()) else { return };
        assert!(blobs.layers.len() <= LAYERS_MAX);
        assert!(blobs.layers.iter().all(|layer| layer.digest.hex().bytes().all(|byte| byte.is_ascii_hexdigit())));
        let _ = blobs.architecture(parts.next().unwrap_or_default());
    },
    seeds: || texts(&[&format!("{}\n{}", manifest(), config())]),
};

/// A name in a request, which must stay in the namespace that the request was authorized for.
pub(super) const NAME: Target = Target {
    name: "pushed name",
    run: |bytes| {
        let _ = PushedName::of_local(&text(bytes), "dev");
        let Ok(name) = PushedName::new("dev", &text(bytes)) else { return };
        assert_eq!((name.namespace.as_str(), name.name()), ("dev", text(bytes)));
        assert_eq!(PushedName::parse(&name.to_string()), Some((name, None)));
    },
    seeds: || texts(&["app:1", "team/app:latest", "mesh.internal/prod/app:1"]),
};

const LAYER: &str = "layer";

fn config() -> String {
    json!({ "os": "linux", "architecture": "amd64", "rootfs": { "diff_ids": [Digest::of(LAYER.as_bytes())] } })
        .to_string()
}

fn manifest() -> String {
    json!({ "schemaVersion": 2, "config": descriptor(&config()), "layers": [descriptor(LAYER)] }).to_string()
}

fn descriptor(content: &str) -> api_json::Value {
    json!({ "digest": Digest::of(content.as_bytes()), "size": content.len() })
}

/// Writes files in the original tar format.
fn tar(files: &[(&str, &str)]) -> Vec<u8> {
    const BLOCK: usize = 512;
    let mut archive = Vec::new();
    for (name, content) in files {
        let mut header = [0; BLOCK];
        header[..name.len()].copy_from_slice(name.as_bytes());
        // The size, the modification time, and spaces in place of the checksum.
        header[124..156].copy_from_slice(format!("{:011o}\0{:011o}\0{:8}", content.len(), 0, "").as_bytes());
        let checksum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{checksum:06o}\0").as_bytes());

        archive.extend(header.iter().chain(content.as_bytes()));
        archive.resize(archive.len().next_multiple_of(BLOCK), 0);
    }

    archive
}
