//! Reads images from a tar archive, in OCI layout or `docker save` format. All functions block.
//!
//! See <https://github.com/opencontainers/image-spec/blob/main/image-layout.md>.

mod push;

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, Read, Seek, SeekFrom};
use std::path::Path;

use container_types::hex;
use serde::Deserialize;
use sha2::{Digest, Sha256};

pub use self::push::{ArchiveImages, PlatformImage, read_archive};
use crate::go_json;
use crate::pushed::Invalid;
use crate::spec::{Descriptor, Index, MANIFEST, Manifest, architecture, has_digest, sha256};

/// Maximum entries in an archive. An image has about two per layer.
const ENTRIES_MAX: usize = 20_000;

/// Maximum size of a manifest, index or configuration, the same limit as in registries.
const JSON_BYTES_MAX: u64 = 4 << 20;

/// Maximum images in an archive.
const IMAGES_MAX: usize = 256;

/// Maximum depth of nested indexes, and of link chains to a layer.
const DEPTH_MAX: usize = 4;

/// Media types for the manifests generated here.
const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
const LAYER: &str = "application/vnd.oci.image.layer.v1.tar";

const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

/// Enough of a file to recognize each of [`COMPRESSIONS`].
const MAGIC_BYTES: u64 = 8;

/// The first bytes of compressed files, with the program that decompresses them.
const COMPRESSIONS: [(&[u8], &str); 4] =
    [(GZIP_MAGIC, "gzip"), (b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ", "xz"), (b"BZh", "bzip2")];

/// The reason why an archive cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The archive cannot be read.
    #[error("the image archive cannot be read")]
    Io(#[from] io::Error),
    /// The file has no bytes.
    #[error("the archive is empty; check that the command that wrote it succeeded")]
    Empty,
    /// The whole archive is compressed.
    #[error("the archive is compressed with {0}; decompress it with `{0} -d` first")]
    Compressed(&'static str),
    /// The file does not start with a tar header.
    #[error("the file is not a tar archive; write it with `docker save` or as an OCI layout")]
    NotTar,
    /// The file ends inside an entry, or a later header is invalid.
    #[error("the archive is truncated or corrupt after {0:?}; write the archive again")]
    Truncated(String),
    /// An image's manifest or configuration is invalid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The archive has no image that a node could run.
    #[error("the archive has no image for Linux")]
    NoLinuxImage,
    /// The archive is in neither OCI layout nor `docker save` format.
    #[error("the archive has neither index.json nor manifest.json; write it with `docker save` or as an OCI layout")]
    Unknown,
    /// A part is missing, too large, or does not match its digest.
    #[error("the archive's {part} {problem}; write the archive again")]
    Damaged {
        /// The affected part.
        part: String,
        /// The problem with it.
        problem: &'static str,
    },
    /// An image has no name.
    #[error("an image in the archive has no name; save it by name, as `docker save NAME:TAG` does")]
    Nameless,
    /// The archive has no image for this platform.
    #[error("the archive has no image for linux/{0}")]
    Platform(&'static str),
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerSaveEntry {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    layers: Vec<String>,
}

/// An image found in an archive.
#[derive(Debug)]
pub struct ArchivedImage {
    /// The image's names as given in the archive.
    pub names: Vec<String>,
    /// The digest that the names refer to: that of an index, or else of the manifest.
    pub repo_digest: String,
    /// The descriptor of the manifest.
    pub target: Descriptor,
    /// The decoded manifest.
    pub manifest: Manifest,
    /// The manifest as it is stored, which its digest covers.
    pub manifest_bytes: Vec<u8>,
    /// The image configuration as it is stored.
    pub config_bytes: Vec<u8>,
    /// The offset of each layer in the archive.
    pub layers: Vec<u64>,
}

/// Lists the images in an archive.
pub fn read(path: &Path) -> Result<Vec<ArchivedImage>, ArchiveError> {
    let mut tar = Tar::new(File::open(path)?)?;

    let mut images = Vec::new();
    if let Some(index) = tar.json::<Index>("index.json")? {
        for entry in best_entries(&index) {
            if let Some(image) = read_layout_entry(&mut tar, entry)? {
                merge(&mut images, image);
            }
        }
    } else if let Some(saved) = tar.json::<Vec<DockerSaveEntry>>("manifest.json")? {
        for entry in saved.iter().take(IMAGES_MAX) {
            images.push(read_docker_entry(&mut tar, entry)?);
        }
    } else {
        return Err(ArchiveError::Unknown);
    }

    if images.is_empty() {
        return Err(ArchiveError::Platform(architecture()));
    }
    if images.iter().any(|image| image.names.is_empty()) {
        return Err(ArchiveError::Nameless);
    }

    Ok(images)
}

/// Returns the entries of `index.json`, except those whose name has another entry that suits this host better.
fn best_entries(index: &Index) -> impl Iterator<Item = &Descriptor> {
    let usable = || index.manifests.iter().take(IMAGES_MAX).filter(|entry| entry.rank().is_some());

    usable().filter(move |entry| {
        !usable().any(|other| other.rank() < entry.rank() && other.image_name() == entry.image_name())
    })
}

/// Adds an image, or only its names if its digest is already listed. An index lists an image once per name.
fn merge(images: &mut Vec<ArchivedImage>, image: ArchivedImage) {
    match images.iter_mut().find(|existing| existing.repo_digest == image.repo_digest) {
        Some(existing) => existing.names.extend(image.names),
        None => images.push(image),
    }
}

/// Reads an entry of an OCI layout. Returns `None` if it is for another platform.
fn read_layout_entry(
    tar: &mut Tar<impl Read + Seek>,
    entry: &Descriptor,
) -> Result<Option<ArchivedImage>, ArchiveError> {
    let names = entry.image_name().into_iter().collect();
    let Some((target, manifest_bytes)) = resolve_manifest(tar, entry)? else { return Ok(None) };
    let manifest: Manifest = parse(&target.digest, &manifest_bytes)?;
    let config_bytes = tar.blob(&manifest.config.digest)?;

    let layers = manifest.layers.iter().map(|layer| tar.layer_offset(&layer.digest, layer.size));
    let layers = layers.collect::<Result<_, _>>()?;

    Ok(Some(ArchivedImage {
        names,
        repo_digest: entry.digest.clone(),
        target,
        manifest,
        manifest_bytes,
        config_bytes,
        layers,
    }))
}

/// Resolves an entry through any indexes to its manifest, and returns the manifest's descriptor and bytes. Returns
/// `None` if the archive has no image for this platform.
fn resolve_manifest(
    tar: &mut Tar<impl Read + Seek>,
    entry: &Descriptor,
) -> Result<Option<(Descriptor, Vec<u8>)>, ArchiveError> {
    let mut entry = entry.clone();
    for _ in 0..DEPTH_MAX {
        let bytes = tar.blob(&entry.digest)?;
        if !entry.is_index() {
            return Ok(Some((entry, bytes)));
        }

        // `docker save` keeps the whole index of an image, but only the platforms that it has.
        let mut index: Index = parse(&entry.digest, &bytes)?;
        index.manifests.retain(|child| tar.find(&blob_path(&child.digest)).is_some());
        match index.select() {
            Some(selected) => entry = selected,
            None => return Ok(None),
        }
    }

    Err(damaged(&entry.digest, "is nested too deeply"))
}

/// Reads an entry of a `docker save` archive and generates its manifest.
fn read_docker_entry(tar: &mut Tar<impl Read + Seek>, saved: &DockerSaveEntry) -> Result<ArchivedImage, ArchiveError> {
    let mut layers = Vec::new();
    let mut offsets = Vec::new();
    for name in &saved.layers {
        let extent = tar.locate(name)?;
        layers.push(tar.describe_layer(extent)?);
        offsets.push(extent.offset);
    }

    let config_bytes = tar.read_document(&saved.config)?.ok_or_else(|| damaged(&saved.config, "is missing"))?;
    let config = Descriptor::new(CONFIG, sha256(&config_bytes), config_bytes.len() as u64);

    let manifest = Manifest { schema_version: 2, media_type: MANIFEST.to_owned(), config, layers };
    let manifest_bytes = serde_json::to_vec(&manifest).map_err(io::Error::from)?;
    let target = Descriptor::new(MANIFEST, sha256(&manifest_bytes), manifest_bytes.len() as u64);

    let names = saved.repo_tags.clone().unwrap_or_default();
    Ok(ArchivedImage {
        names,
        repo_digest: target.digest.clone(),
        target,
        manifest,
        manifest_bytes,
        config_bytes,
        layers: offsets,
    })
}

fn damaged(part: &str, problem: &'static str) -> ArchiveError {
    ArchiveError::Damaged { part: part.to_owned(), problem }
}

fn parse<T: serde::de::DeserializeOwned>(part: &str, bytes: &[u8]) -> Result<T, ArchiveError> {
    go_json::from_slice(bytes).map_err(|_| damaged(part, "is malformed"))
}

fn blob_path(digest: &str) -> String {
    format!("blobs/{}", digest.replace(':', "/"))
}

/// Rejects a file that is empty or compressed.
fn check_magic(file: &mut (impl Read + Seek)) -> Result<(), ArchiveError> {
    let mut magic = Vec::new();
    file.rewind()?;
    file.take(MAGIC_BYTES).read_to_end(&mut magic)?;
    if magic.is_empty() {
        return Err(ArchiveError::Empty);
    }

    match COMPRESSIONS.iter().find(|(prefix, _)| magic.starts_with(prefix)) {
        Some((_, program)) => Err(ArchiveError::Compressed(program)),
        None => Ok(()),
    }
}

/// The position of a file's contents in the archive.
#[derive(Clone, Copy)]
struct Extent {
    offset: u64,
    size: u64,
}

/// A tar file with an index of its entries.
struct Tar<R> {
    file: R,
    entries: HashMap<String, Extent>,
    links: HashMap<String, String>,
}

impl<R: Read + Seek> Tar<R> {
    /// Scans a tar file once, and indexes the position of each file and the target of each link.
    fn new(mut file: R) -> Result<Self, ArchiveError> {
        let length = file.seek(SeekFrom::End(0))?;
        check_magic(&mut file)?;
        file.rewind()?;

        let mut entries = HashMap::new();
        let mut links = HashMap::new();
        let mut last_name = None;
        let mut archive = tar::Archive::new(file);
        for entry in archive.entries_with_seek()? {
            // The tar crate reports an invalid header as an I/O error without an OS error code.
            let entry = entry.map_err(|error| match (error.raw_os_error(), last_name.take()) {
                (Some(_), _) => ArchiveError::Io(error),
                (None, Some(last_name)) => ArchiveError::Truncated(last_name),
                (None, None) => ArchiveError::NotTar,
            })?;

            let name = entry.path()?.to_string_lossy().trim_start_matches("./").to_owned();
            // Entries are skipped by seeking, which does not notice the end of the file.
            if entry.raw_file_position().saturating_add(entry.size()) > length {
                return Err(ArchiveError::Truncated(name));
            }
            last_name = Some(name.clone());

            // `docker save` stores a repeated layer as a link to the first copy.
            if let Some(target) = entry.link_name()? {
                let dir = Path::new(&name).parent().unwrap_or(Path::new(""));
                links.insert(name.clone(), normalize(&dir.join(target)));
            } else {
                entries.insert(name, Extent { offset: entry.raw_file_position(), size: entry.size() });
            }

            if entries.len() + links.len() > ENTRIES_MAX {
                return Err(damaged("list of files", "is too long"));
            }
        }

        Ok(Self { file: archive.into_inner(), entries, links })
    }

    /// Returns the position of a file in the archive, following links, or `None` if there is no such file.
    fn find(&self, name: &str) -> Option<Extent> {
        let mut name = name;
        for _ in 0..DEPTH_MAX {
            match self.links.get(name) {
                Some(target) => name = target,
                None => break,
            }
        }

        self.entries.get(name).copied()
    }

    fn locate(&self, name: &str) -> Result<Extent, ArchiveError> {
        self.find(name).ok_or_else(|| damaged(name, "is missing"))
    }

    /// Returns the offset of a layer in an OCI layout, after checking its size.
    fn layer_offset(&self, digest: &str, size: u64) -> Result<u64, ArchiveError> {
        let extent = self.locate(&blob_path(digest))?;
        if extent.size == size { Ok(extent.offset) } else { Err(damaged(digest, "has the wrong size")) }
    }

    fn open(&mut self, extent: Extent) -> io::Result<impl Read> {
        self.file.seek(SeekFrom::Start(extent.offset))?;
        Ok((&mut self.file).take(extent.size))
    }

    /// Reads a small file, such as a manifest, into memory. Returns `None` if it is missing.
    fn read_document(&mut self, name: &str) -> Result<Option<Vec<u8>>, ArchiveError> {
        let Some(extent) = self.find(name) else { return Ok(None) };
        if extent.size > JSON_BYTES_MAX {
            return Err(damaged(name, "is too large"));
        }

        let mut bytes = Vec::new();
        self.open(extent)?.read_to_end(&mut bytes)?;
        Ok(Some(bytes))
    }

    fn json<T: serde::de::DeserializeOwned>(&mut self, name: &str) -> Result<Option<T>, ArchiveError> {
        self.read_document(name)?.map(|bytes| parse(name, &bytes)).transpose()
    }

    fn blob(&mut self, digest: &str) -> Result<Vec<u8>, ArchiveError> {
        let bytes = self.read_document(&blob_path(digest))?.ok_or_else(|| damaged(digest, "is missing"))?;
        if has_digest(&bytes, digest) { Ok(bytes) } else { Err(damaged(digest, "does not match its digest")) }
    }

    /// Hashes a layer, and detects whether it is gzip-compressed.
    fn describe_layer(&mut self, extent: Extent) -> io::Result<Descriptor> {
        let mut magic = Vec::new();
        self.open(extent)?.take(MAGIC_BYTES).read_to_end(&mut magic)?;
        let compression = if magic.starts_with(GZIP_MAGIC) { "+gzip" } else { "" };

        let mut hasher = Sha256::new();
        let mut layer = io::BufReader::new(self.open(extent)?);
        while let chunk @ [_, ..] = layer.fill_buf()? {
            hasher.update(chunk);
            let length = chunk.len();
            layer.consume(length);
        }
        let digest = format!("sha256:{}", hex(&hasher.finalize()));

        Ok(Descriptor::new(&format!("{LAYER}{compression}"), digest, extent.size))
    }
}

/// Resolves `.` and `..` without leaving the archive's root.
fn normalize(path: &Path) -> String {
    let mut parts: Vec<String> = Vec::new();
    for part in path.components() {
        match part {
            std::path::Component::ParentDir => drop(parts.pop()),
            std::path::Component::Normal(name) => parts.push(name.to_string_lossy().into_owned()),
            _ => {}
        }
    }

    parts.join("/")
}
