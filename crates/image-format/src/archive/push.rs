//! Reads an archive for `mesh image push`. Unlike an import, it keeps the images of every architecture, because the
//! cluster's nodes may differ from this machine.

use std::collections::BTreeMap;
use std::io::{Read, Seek};

use super::{ArchiveError, DEPTH_MAX, Descriptor, DockerSaveEntry, IMAGES_MAX, Index, Tar};
use super::{blob_path, damaged, parse, read_docker_entry};
use crate::pushed::{Blob, Digest, ManifestBlobs};
use crate::spec::Platform;

/// Maximum manifests and indexes that are read from one archive.
const MANIFESTS_MAX: usize = 1024;

/// The images in an archive by name, each by architecture. Images without a name are under `None`.
pub type ArchiveImages = BTreeMap<Option<String>, BTreeMap<String, PlatformImage>>;

/// An image for one architecture.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlatformImage {
    /// The manifest's digest.
    pub digest: Digest,
    /// The manifest.
    pub manifest: Vec<u8>,
    /// The configuration.
    pub config: Vec<u8>,
    /// The layers, each with its offset in the archive. Their digests have not been verified.
    pub layers: Vec<(Blob, u64)>,
}

/// Lists the Linux images in an archive. Blocking.
///
/// # Errors
/// The error names what is wrong with the archive.
pub fn read_archive(archive: impl Read + Seek) -> Result<ArchiveImages, ArchiveError> {
    let mut tar = Tar::new(archive)?;
    let images = if let Some(index) = tar.json::<Index>("index.json")? {
        read_layout(&mut tar, &index)?
    } else if let Some(saved) = tar.json::<Vec<DockerSaveEntry>>("manifest.json")? {
        read_docker_save(&mut tar, &saved)?
    } else {
        return Err(ArchiveError::Unknown);
    };

    if images.is_empty() { Err(ArchiveError::NoLinuxImage) } else { Ok(images) }
}

/// Reads the images of an OCI layout, for all architectures. `index` is its `index.json`.
fn read_layout(tar: &mut Tar<impl Read + Seek>, index: &Index) -> Result<ArchiveImages, ArchiveError> {
    let mut images = ArchiveImages::new();
    let mut budget = MANIFESTS_MAX;

    for entry in &index.manifests {
        let mut platforms = BTreeMap::new();
        collect(tar, entry, 0, &mut budget, &mut platforms)?;
        for (architecture, image) in &platforms {
            add(&mut images, entry.image_name(), architecture, image)?;
        }
    }

    Ok(images)
}

/// Reads the images of a `docker save` archive. `saved` holds the entries of its `manifest.json`.
fn read_docker_save(tar: &mut Tar<impl Read + Seek>, saved: &[DockerSaveEntry]) -> Result<ArchiveImages, ArchiveError> {
    if saved.len() > IMAGES_MAX {
        return Err(too_many_images());
    }

    let mut images = ArchiveImages::new();
    for entry in saved {
        let archived = read_docker_entry(tar, entry)?;
        let blobs = ManifestBlobs::parse(&archived.manifest_bytes)?;
        let architecture = blobs.architecture(&archived.config_bytes)?;
        let image = PlatformImage {
            digest: Digest::of(&archived.manifest_bytes),
            manifest: archived.manifest_bytes,
            config: archived.config_bytes,
            layers: blobs.layers.into_iter().zip(archived.layers).collect(),
        };

        if archived.names.is_empty() {
            add(&mut images, None, &architecture, &image)?;
        }
        for name in archived.names {
            add(&mut images, Some(name), &architecture, &image)?;
        }
    }

    Ok(images)
}

fn too_many_images() -> ArchiveError {
    damaged("list of images", "is too long")
}

/// Adds an image. Fails if its name and architecture already refer to another.
fn add(
    images: &mut ArchiveImages,
    name: Option<String>,
    architecture: &str,
    image: &PlatformImage,
) -> Result<(), ArchiveError> {
    let platforms = images.entry(name.clone()).or_default();
    let listed = platforms.entry(architecture.to_owned()).or_insert_with(|| image.clone());
    if listed.digest != image.digest {
        return Err(match name {
            Some(name) => damaged(&format!("name {name}"), "refers to several images"),
            None => ArchiveError::Nameless,
        });
    }

    if images.len() > IMAGES_MAX { Err(too_many_images()) } else { Ok(()) }
}

/// Adds the images below an entry of an OCI layout to `platforms`, by architecture. As in a pull, an image that needs
/// no particular CPU level is preferred. `budget` is the number of manifests that may still be read.
fn collect(
    tar: &mut Tar<impl Read + Seek>,
    entry: &Descriptor,
    depth: usize,
    budget: &mut usize,
    platforms: &mut BTreeMap<String, PlatformImage>,
) -> Result<(), ArchiveError> {
    // Attestations have the platform `unknown/unknown`.
    if entry.platform.as_ref().is_some_and(|platform| platform.os != "linux") {
        return Ok(());
    }
    // `docker save` keeps the whole index of an image, but only the platforms that it has.
    if depth > 0 && tar.find(&blob_path(&entry.digest)).is_none() {
        return Ok(());
    }

    *budget = budget.checked_sub(1).ok_or_else(too_many_images)?;
    let manifest = tar.blob(&entry.digest)?;
    if entry.is_index() {
        if depth + 1 == DEPTH_MAX {
            return Err(damaged(&entry.digest, "is nested too deeply"));
        }

        let mut index: Index = parse(&entry.digest, &manifest)?;
        // The sort is stable, and the first image of each architecture is kept.
        index.manifests.sort_by_key(|child| child.platform.as_ref().is_none_or(Platform::has_cpu_level));
        return index.manifests.iter().try_for_each(|child| collect(tar, child, depth + 1, budget, platforms));
    }

    let blobs = ManifestBlobs::parse(&manifest)?;
    let config = tar.blob(blobs.config.digest.as_str())?;
    let architecture = blobs.architecture(&config)?;

    let mut layers = Vec::new();
    for layer in blobs.layers {
        let offset = tar.layer_offset(layer.digest.as_str(), layer.size)?;
        layers.push((layer, offset));
    }

    platforms.entry(architecture).or_insert(PlatformImage { digest: Digest::of(&manifest), manifest, config, layers });
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use serde_json::{Value, json};

    use super::*;

    type Files = Vec<(String, Vec<u8>)>;

    fn tar(files: &Files) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        for (name, content) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(content.len() as u64);
            builder.append_data(&mut header, name, &content[..]).unwrap();
        }
        builder.into_inner().unwrap()
    }

    fn blob(files: &mut Files, media_type: &str, content: String) -> Value {
        let digest = Digest::of(content.as_bytes());
        let descriptor = json!({ "mediaType": media_type, "digest": digest, "size": content.len() });
        files.push((blob_path(digest.as_str()), content.into()));
        descriptor
    }

    fn config(os: &str, architecture: &str) -> String {
        json!({ "os": os, "architecture": architecture, "rootfs": { "diff_ids": [Digest::of(b"")] } }).to_string()
    }

    /// Adds a layer, a configuration and a manifest, in this order.
    fn image(files: &mut Files, os: &str, architecture: &str, layer: &str) -> Value {
        let layers = [blob(files, "layer", layer.to_owned())];
        let config = blob(files, "config", config(os, architecture));
        blob(files, "manifest", json!({ "schemaVersion": 2, "config": config, "layers": layers }).to_string())
    }

    fn layout(mut files: Files, entries: &[Value]) -> Vec<u8> {
        files.push(("index.json".into(), json!({ "manifests": entries }).to_string().into()));
        tar(&files)
    }

    #[test]
    fn keeps_every_architecture_that_the_archive_has() {
        let mut files = Files::new();
        let mut attestation = image(&mut files, "unknown", "unknown", "attestation");
        attestation["platform"] = json!({ "os": "unknown", "architecture": "unknown" });
        let absent = image(&mut Files::new(), "linux", "s390x", "absent");
        let amd64 = image(&mut files, "linux", "amd64", "amd64");
        let index = json!({ "manifests": [amd64, attestation, absent, image(&mut files, "linux", "arm64", "arm64")] });
        let mut entry = blob(&mut files, "application/vnd.oci.image.index.v1+json", index.to_string());
        entry["annotations"] = json!({ "io.containerd.image.name": "app:1" });
        let archive = layout(files, &[entry]);

        let platforms = &read_archive(Cursor::new(&archive)).unwrap()[&Some("app:1".to_owned())];
        assert_eq!(platforms.keys().collect::<Vec<_>>(), ["amd64", "arm64"]);
        for (architecture, image) in platforms {
            let (layer, offset) = &image.layers[0];
            assert_eq!(&archive[*offset as usize..][..layer.size as usize], architecture.as_bytes());
        }
    }

    #[test]
    fn push_and_import_prefer_the_baseline_cpu() {
        let architecture = crate::spec::architecture();
        let mut files = Files::new();
        let entries = ["v9", ""].map(|variant| {
            let mut entry = image(&mut files, "linux", architecture, variant);
            entry["platform"] = json!({ "os": "linux", "architecture": architecture, "variant": variant });
            entry
        });

        let mut index = blob(&mut files, "index.v1+json", json!({ "manifests": entries }).to_string());
        index["annotations"] = json!({ "io.containerd.image.name": "app:1" });
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, layout(files, &[index])).unwrap();

        let pushed = &read_archive(&file).unwrap()[&Some("app:1".to_owned())][architecture];
        assert_eq!(pushed.digest.as_str(), entries[1]["digest"]);
        assert_eq!(crate::archive::read(file.path()).unwrap()[0].target.digest, entries[1]["digest"]);
    }

    #[test]
    fn reads_docker_save_with_and_without_names() {
        for (tags, expected) in [(json!(["a:1", "b:1"]), vec![Some("a:1"), Some("b:1")]), (Value::Null, vec![None])] {
            let saved = json!([{ "Config": "c.json", "RepoTags": tags, "Layers": ["1/layer.tar"] }]).to_string();
            let files = [("c.json", config("linux", "arm64")), ("1/layer.tar", "x".into()), ("manifest.json", saved)];
            let archive = tar(&files.map(|(name, text)| (name.to_owned(), text.into_bytes())).to_vec());

            let images = read_archive(Cursor::new(archive)).unwrap();
            assert_eq!(images.keys().map(Option::as_deref).collect::<Vec<_>>(), expected);
            assert!(images.values().all(|platforms| platforms["arm64"].layers[0].0.digest == Digest::of(b"x")));
        }
    }

    #[test]
    fn errors_name_the_cause() {
        let check = |archive: &[u8], expected: &str| {
            let error = read_archive(Cursor::new(archive)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error:?} lacks {expected:?}");
        };
        let changed = |os: &str, change: fn(&mut Files)| {
            let mut files = Files::new();
            let entry = image(&mut files, os, "amd64", &"layer".repeat(200));
            change(&mut files);
            layout(files, &[entry])
        };

        check(b"", "is empty");
        check(b"\x1f\x8b\x08\0", "compressed with gzip");
        check(b"\x28\xb5\x2f\xfd", "compressed with zstd");
        check(b"FROM scratch\n", "not a tar archive");
        check(&b"FROM scratch\n".repeat(100), "not a tar archive");
        check(&tar(&vec![("bin/sh".into(), Vec::new())]), "neither index.json nor manifest.json");

        for length in [1000, 1600] {
            check(&changed("linux", |_| {})[..length], "truncated");
        }

        check(&changed("windows", |_| {}), "not for Linux");
        check(&changed("linux", |files| drop(files.remove(0))), "is missing");
        check(&changed("linux", |files| files[0].1.push(0)), "has the wrong size");
        check(&changed("linux", |files| files[1].1.push(b' ')), "does not match its digest");
        check(&layout(Files::new(), &[]), "no image for Linux");

        let mut files = Files::new();
        let two = ["one", "two"].map(|layer| image(&mut files, "linux", "amd64", layer));
        check(&layout(files, &two), "has no name");
    }
}
