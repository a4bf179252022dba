//! Records how each image reached this node, so that an image pulled with credentials is used only by pods that present
//! them. The records are stored in an encrypted file.
//!
//! Implements KEP-2535 with the default policy `NeverVerifyPreloadedImages`, so any pod may use an imported image.
//! Credentials are not tracked by Secret name, so changed credentials are verified with the registry again.
//!
//! See <https://kubernetes.io/docs/concepts/containers/images/#ensureimagepullcredentialverification>.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use container_runtime::pushed::is_pushed;
use container_runtime::{Credentials, LayerFetcher, PullError, PullSecrets};
use futures::future::BoxFuture;
use kubelet_core::image::repository;
use kubelet_core::model::Pod;
use kubelet_core::observed::{Image, Reference, References};
use net_cluster::seal::SealKey;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

use super::{checkpoint, references};

/// The AEAD context of the file.
const CONTEXT: &str = "node/pulled/1";

/// Name of the file in the data directory.
pub const NAME: &str = "pulled.sealed";

/// Maximum file size in bytes, enough for tens of thousands of images.
const FILE_LIMIT: u64 = 16 << 20;

/// Maximum credentials recorded per image. Beyond it, the first in sort order is dropped and must be verified again.
const CREDENTIALS_MAX: usize = 64;

/// The source of an image that any pod may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ImageSource {
    /// An operator imported it.
    Imported,
    /// It was pulled from a registry anonymously.
    Public,
}

/// Fetches images from other nodes.
pub trait FetchImage: Send + Sync + 'static {
    /// Fetches an image with the given source from a peer. Returns `None` if no peer provides it.
    fn fetch<'a>(
        &'a self,
        reference: &'a str,
        image_source: ImageSource,
    ) -> BoxFuture<'a, Option<container_runtime::Image>>;

    /// Pulls an image that was pushed to the cluster.
    fn pull_pushed<'a>(&'a self, reference: &'a str) -> BoxFuture<'a, Result<container_runtime::Image, PullError>>;

    /// Returns the fetcher that shares the layers of public images with nearby nodes.
    fn layers(&self) -> &dyn LayerFetcher;
}

/// The pull records of this node's images. An image without a record counts as imported, or as pushed if it has such
/// a name. Pushed images get no record, because one would restrict an imported image with the same digest.
pub struct PullRecords {
    path: PathBuf,
    key: SealKey,
    known: Mutex<RecordsFile>,
    import: Notify,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RecordsFile {
    /// Whether the earlier records were unreadable. If so, every image without a record must be verified.
    #[serde(skip)]
    is_lost: bool,
    /// Repositories with an authenticated pull in progress. An entry remains after a crash.
    #[serde(rename = "underWay")]
    in_progress: BTreeSet<String>,
    /// Records by digest, then by repository.
    images: BTreeMap<String, BTreeMap<String, Origin>>,
}

impl RecordsFile {
    fn origin(&self, reference: &str, digest: &str) -> Option<&Origin> {
        self.images.get(digest)?.get(repository(reference))
    }
}

/// The identities that have pulled an image.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Origin {
    imported: bool,
    anybody: bool,
    /// Hashes of credentials.
    credentials: BTreeSet<String>,
}

impl std::fmt::Debug for PullRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PullRecords").field("path", &self.path).finish_non_exhaustive()
    }
}

impl PullRecords {
    /// Loads the records from `path`.
    pub fn open(path: PathBuf, key: SealKey) -> Self {
        let known = read(&path, &key).unwrap_or_else(|error| {
            warn!(path = %path.display(), %error, "cannot read the image pull records; every image will be verified with its registry again");
            RecordsFile { is_lost: true, ..RecordsFile::default() }
        });
        Self { path, key, known: Mutex::new(known), import: Notify::new() }
    }

    /// Records the start of an authenticated pull. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error, in which case the pull must not start.
    pub fn record_start(&self, reference: &str) -> io::Result<()> {
        self.change(|known| known.in_progress.insert(short(reference).to_owned()))
    }

    /// Records that a pull failed. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn record_failure(&self, reference: &str) -> io::Result<()> {
        self.change(|known| known.in_progress.remove(short(reference)))
    }

    /// Records a successful pull with the given credentials, or an anonymous one. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn record_pull(&self, reference: &str, image: &Image, who: Option<&Credentials>) -> io::Result<()> {
        self.change(|known| {
            let was_pending = known.in_progress.remove(short(reference));
            let names = known.images.entry(image.digest.clone()).or_default();
            let origin = names.entry(repository(&image.reference).to_owned()).or_default();
            let changed = match who {
                None => !std::mem::replace(&mut origin.anybody, true),
                Some(who) => origin.credentials.insert(hash(who)),
            };
            while origin.credentials.len() > CREDENTIALS_MAX {
                origin.credentials.pop_first();
            }
            was_pending || changed
        })
    }

    /// Records an import. Any pod may then use the image, even if it was pulled with credentials before. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn record_import(&self, reference: &str, digest: &str) -> io::Result<()> {
        self.change(|known| {
            if !known.is_lost && !known.images.contains_key(digest) && !is_pushed(reference) {
                return false;
            }
            let names = known.images.entry(digest.to_owned()).or_default();
            let origin = names.entry(repository(reference).to_owned()).or_default();
            !std::mem::replace(&mut origin.imported, true)
        })?;
        self.import.notify_one();
        Ok(())
    }

    /// Waits for the next import, or returns immediately if there was one since the last call. Supports one waiter.
    pub async fn next_import(&self) {
        self.import.notified().await;
    }

    /// Returns whether a pod with the given credentials may use a local image.
    pub fn may_use(&self, reference: &str, image: &Image, has: &[Credentials]) -> bool {
        let known = self.known.lock();
        if is_pushed(&image.reference) && known.origin(&image.reference, &image.digest).is_none() {
            return true;
        }
        let Some(names) = known.images.get(&image.digest) else {
            return !known.is_lost && !known.in_progress.contains(short(reference));
        };
        let origin = names.get(repository(&image.reference));
        origin.is_some_and(|origin| {
            origin.imported || origin.anybody || has.iter().any(|one| origin.credentials.contains(&hash(one)))
        })
    }

    /// Returns an image's source by full reference and digest, or `None` if it requires credentials.
    pub fn image_source(&self, reference: &str, digest: &str) -> Option<ImageSource> {
        let known = self.known.lock();
        match known.images.get(digest) {
            None => (!known.is_lost && !known.in_progress.contains(short(reference))).then_some(ImageSource::Imported),
            Some(names) => match names.get(repository(reference)) {
                Some(origin) if origin.imported => Some(ImageSource::Imported),
                Some(origin) if origin.anybody => Some(ImageSource::Public),
                _ => None,
            },
        }
    }

    /// Returns whether an image was pushed, or came from a registry and was never imported, so that it can be pulled
    /// again.
    pub fn can_repull(&self, reference: &str, digest: &str) -> bool {
        self.known.lock().origin(reference, digest).map_or(is_pushed(reference), |origin| !origin.imported)
    }

    /// Marks the images that a pod may not use without pulling them.
    pub fn withhold(&self, pod: &Pod, known: &References, images: &mut BTreeMap<String, Image>) {
        let secrets = pod_secrets(pod, known);
        for (reference, image) in images {
            image.withheld = !self.may_use(reference, image, &secrets.find(reference));
        }
    }

    fn change(&self, change: impl FnOnce(&mut RecordsFile) -> bool) -> io::Result<()> {
        let mut known = self.known.lock();
        if !change(&mut known) {
            return Ok(());
        }
        let bytes = serde_json::to_vec(&*known).map_err(io::Error::other)?;
        let sealed = self.key.seal(CONTEXT, &bytes, &mut rand::rng());
        checkpoint::write(&self.path, &sealed)
    }
}

/// Returns the pod's pull secrets that are currently cached.
fn pod_secrets(pod: &Pod, known: &References) -> PullSecrets {
    let mut secrets = PullSecrets::default();
    for name in &pod.spec.image_pull_secrets {
        if let Reference::Found(secret) = known.secret(&name.name) {
            // The pull reports an invalid Secret.
            let _ = references::add_pull_secret(&mut secrets, secret);
        }
    }
    secrets
}

/// Returns the repository without the `docker.io/` and `library/` prefixes.
fn short(reference: &str) -> &str {
    let name = repository(reference);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}

fn hash(who: &Credentials) -> String {
    let parts = [&who.username, &who.password, who.identity_token.as_ref().unwrap_or(&who.username)];
    let joined: Vec<u8> = parts.iter().flat_map(|part| digest(&SHA256, part.as_bytes()).as_ref().to_vec()).collect();
    digest(&SHA256, &joined).as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn read(path: &Path, key: &SealKey) -> io::Result<RecordsFile> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(RecordsFile::default()),
        Err(error) => return Err(error),
        Ok(known) if known.len() > FILE_LIMIT => return Err(io::Error::other("the file is too large")),
        Ok(_) => {}
    }
    let opened = key.open(CONTEXT, &fs::read(path)?).map_err(io::Error::other)?;
    serde_json::from_slice(&opened).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn who(password: &str) -> Credentials {
        Credentials { username: "u".into(), password: password.into(), identity_token: None }
    }

    fn image(name: &str, digest: &str) -> Image {
        Image { reference: format!("reg.test/{name}:1"), digest: digest.into(), ..Image::default() }
    }

    #[test]
    fn image_is_usable_only_with_recorded_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));
        let (private, public, imported) = (image("private", "d1"), image("public", "d2"), image("imported", "d3"));
        let pulled = open();
        pulled.record_start("reg.test/private:1").unwrap();
        assert!(!open().may_use("reg.test/private:1", &private, &[who("a")]), "an interrupted pull grants no access");
        pulled.record_pull("reg.test/private:1", &private, Some(&who("a"))).unwrap();
        pulled.record_pull("reg.test/public:1", &public, None).unwrap();
        for pulled in [pulled, open()] {
            let check = |image: &Image, has: &[Credentials], expect: bool| {
                assert_eq!(pulled.may_use(&image.reference, image, has), expect, "{image:?} {has:?}");
            };
            check(&private, &[], false);
            check(&private, &[who("b")], false);
            check(&private, &[who("b"), who("a")], true);
            check(&image("copy", "d1"), &[who("a")], false);
            check(&public, &[], true);
            check(&imported, &[], true);
        }
        let bytes = fs::read(dir.path().join(NAME)).unwrap();
        assert!(!bytes.windows(7).any(|window| window == b"private"));
    }

    #[test]
    fn only_unrestricted_images_have_a_source() {
        let dir = tempfile::tempdir().unwrap();
        let pulled = PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));
        pulled.record_pull("a", &image("private", "d1"), Some(&who("a"))).unwrap();
        pulled.record_pull("b", &image("public", "d2"), None).unwrap();
        pulled.record_start("reg.test/coming:1").unwrap();
        let check = |name: &str, digest: &str, expect: Option<ImageSource>| {
            assert_eq!(pulled.image_source(&format!("reg.test/{name}:1"), digest), expect, "{name}");
        };
        check("private", "d1", None);
        check("public", "d2", Some(ImageSource::Public));
        check("copy-of-private", "d1", None);
        check("imported", "d3", Some(ImageSource::Imported));
        check("coming", "d4", None);
        let back = |name: &str, digest: &str| pulled.can_repull(&format!("reg.test/{name}:1"), digest);
        assert_eq!([back("private", "d1"), back("public", "d2"), back("imported", "d3")], [true, true, false]);
        pulled.record_import("reg.test/private:1", "d1").unwrap();
        assert!(!back("private", "d1"));
        check("private", "d1", Some(ImageSource::Imported));
        assert!(pulled.may_use("reg.test/private:1", &image("private", "d1"), &[]));
    }

    #[test]
    fn pushed_image_is_unrestricted_and_collectable() {
        let dir = tempfile::tempdir().unwrap();
        let pulled = PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));
        let private = image("private", "d1");
        pulled.record_pull("a", &private, Some(&who("a"))).unwrap();
        for digest in ["d1", "d2"] {
            let pushed = Image { reference: "mesh.internal/dev/app:1".into(), ..image("", digest) };
            assert!(pulled.may_use(&pushed.reference, &pushed, &[]) && pulled.can_repull(&pushed.reference, digest));
        }
        assert!(!pulled.may_use(&private.reference, &private, &[]));
        pulled.record_import("mesh.internal/dev/app:1", "d2").unwrap();
        assert!(!pulled.can_repull("mesh.internal/dev/app:1", "d2"));
    }

    #[test]
    fn unreadable_records_grant_no_access() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(NAME), "x").unwrap();
        let pulled = PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));
        let found = image("a", "d");
        assert!(!pulled.may_use("a", &found, &[]));
        pulled.record_pull("a", &found, None).unwrap();
        assert!(pulled.may_use("a", &found, &[]));
    }
}
