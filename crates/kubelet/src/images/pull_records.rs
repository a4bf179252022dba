//! Records how each image reached this node, so that an image pulled with credentials is used only by pods that present
//! them. The records are stored in an encrypted file.
//!
//! Implements KEP-2535 with the default policy `NeverVerifyPreloadedImages`, so any pod may use an imported image.
//!
//! See <https://kubernetes.io/docs/concepts/containers/images/#ensureimagepullcredentialverification>.

mod access;
mod secrets;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use api_views::{Pod, Secret};
use container_runtime::pushed::{Digest, is_pushed};
use container_runtime::{LayerFetcher, PullError};
use futures::future::BoxFuture;
use host_fs::atomic;
use kubelet_core::image::repository;
use kubelet_core::observed::{Image, Reference, References};
use net_cluster::seal::SealKey;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;

use self::access::Access;
pub use self::access::{Login, Owner};
pub(crate) use self::secrets::logins_of;

/// The AEAD context of the file.
const CONTEXT: &str = "node/pulled/1";

/// Name of the file in the data directory.
pub const NAME: &str = "pulled.sealed";

/// Maximum file size in bytes, enough for tens of thousands of images.
const FILE_LIMIT: u64 = 16 << 20;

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
    records: Mutex<RecordsFile>,
    /// The hash of the records on disk. Its lock orders the writes, so that readers do not wait for the disk.
    saved: Mutex<Option<Digest>>,
    import: Notify,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RecordsFile {
    /// Whether the earlier records were unreadable. If so, every image without a record must be verified.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_lost: bool,
    /// Repositories with an authenticated pull in progress. An entry remains after a crash.
    #[serde(rename = "underWay")]
    in_progress: BTreeSet<String>,
    /// Records by digest, then by repository.
    images: BTreeMap<String, BTreeMap<String, Access>>,
    /// Counts the pulls and imports that this process has recorded.
    #[serde(skip)]
    arrivals: u64,
}

impl RecordsFile {
    /// Returns whether an image without a record may have been pulled with credentials.
    fn is_suspect(&self, reference: &str) -> bool {
        self.is_lost || self.in_progress.contains(short(reference))
    }

    fn origin(&self, reference: &str, digest: &str) -> Option<&Access> {
        self.images.get(digest)?.get(repository(reference))
    }

    fn origin_or_new(&mut self, reference: &str, digest: &str) -> &mut Access {
        self.arrivals += 1;
        self.images.entry(digest.to_owned()).or_default().entry(repository(reference).to_owned()).or_default()
    }

    /// Calls [`Access::adopt_secrets`] if the image has a record. Returns whether that changed the record.
    fn adopt_secrets(&mut self, image: &Image, logins: &[Login]) -> bool {
        let access = self.images.get_mut(&image.digest).and_then(|names| names.get_mut(repository(&image.reference)));
        access.is_some_and(|access| access.adopt_secrets(logins))
    }
}

impl std::fmt::Debug for PullRecords {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PullRecords").field("path", &self.path).finish_non_exhaustive()
    }
}

impl PullRecords {
    /// Loads the records from `path`.
    pub fn open(path: PathBuf, key: SealKey) -> Self {
        let records = read(&path, &key).unwrap_or_else(|error| {
            warn!(path = %path.display(), %error, "cannot read the image pull records; every image will be verified with its registry again");
            RecordsFile { is_lost: true, ..RecordsFile::default() }
        });
        Self { path, key, records: Mutex::new(records), saved: Mutex::default(), import: Notify::new() }
    }

    /// Records the start of an authenticated pull. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error, in which case the pull must not start.
    pub fn record_start(&self, reference: &str) -> io::Result<()> {
        self.records.lock().in_progress.insert(short(reference).to_owned());
        self.save()
    }

    /// Records that a pull failed. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn record_failure(&self, reference: &str) -> io::Result<()> {
        let was_in_progress = self.records.lock().in_progress.remove(short(reference));
        if was_in_progress { self.save() } else { Ok(()) }
    }

    /// Records a successful pull with the given credentials, or an anonymous one. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn record_pull(&self, reference: &str, image: &Image, login: Option<&Login>) -> io::Result<()> {
        let mut records = self.records.lock();
        records.in_progress.remove(short(reference));
        records.origin_or_new(&image.reference, &image.digest).grant(login);
        drop(records);

        self.save()
    }

    /// Records an import. Any pod may then use the image, even if it was pulled with credentials before. Blocking.
    ///
    /// # Errors
    /// Returns the I/O error.
    pub fn record_import(&self, reference: &str, digest: &str) -> io::Result<()> {
        let mut records = self.records.lock();
        if records.is_suspect(reference) || records.images.contains_key(digest) || is_pushed(reference) {
            records.origin_or_new(reference, digest).imported = true;
            drop(records);
            self.save()?;
        }

        self.notify_import();
        Ok(())
    }

    /// Returns the argument of [`Self::retain`]. Call it before listing the images.
    pub(crate) fn arrivals(&self) -> u64 {
        self.records.lock().arrivals
    }

    /// Deletes the records of the images that are not `listed`. Blocking.
    ///
    /// An image without a record is open to every pod, so nothing is deleted if one may have arrived since the listing.
    pub(crate) fn retain(&self, listed: &BTreeSet<String>, arrivals_before: u64) -> io::Result<()> {
        let mut records = self.records.lock();
        if records.arrivals != arrivals_before {
            return Ok(());
        }
        records.images.retain(|digest, _| listed.contains(digest));
        drop(records);

        self.save()
    }

    /// Reports that an image was added or replaced other than by the kubelet's own pull.
    pub fn notify_import(&self) {
        self.import.notify_one();
    }

    /// Waits for the next import, or returns immediately if there was one since the last call. Supports one waiter.
    pub async fn next_import(&self) {
        self.import.notified().await;
    }

    /// Returns whether a pod with the given credentials may use a local image.
    pub fn may_use(&self, reference: &str, image: &Image, logins: &[Login]) -> bool {
        let records = self.records.lock();
        if is_pushed(&image.reference) && records.origin(&image.reference, &image.digest).is_none() {
            return true;
        }
        let Some(names) = records.images.get(&image.digest) else {
            return !records.is_suspect(reference);
        };

        names.get(repository(&image.reference)).is_some_and(|access| access.allows(logins))
    }

    /// Returns whether an image was pulled with any credentials of this owner.
    pub fn was_pulled_by(&self, image: &Image, owner: &Owner) -> bool {
        self.records.lock().origin(&image.reference, &image.digest).is_some_and(|access| access.knows_owner(owner))
    }

    /// Returns an image's source by full reference and digest, or `None` if it requires credentials.
    pub fn image_source(&self, reference: &str, digest: &str) -> Option<ImageSource> {
        let records = self.records.lock();
        let Some(repositories) = records.images.get(digest) else {
            return if records.is_suspect(reference) { None } else { Some(ImageSource::Imported) };
        };

        match repositories.get(repository(reference)) {
            Some(origin) if origin.imported => Some(ImageSource::Imported),
            Some(origin) if origin.anybody => Some(ImageSource::Public),
            _ => None,
        }
    }

    /// Returns whether an image was pushed, or came from a registry and was never imported, so that it can be pulled
    /// again.
    pub fn can_repull(&self, reference: &str, digest: &str) -> bool {
        self.records.lock().origin(reference, digest).map_or(is_pushed(reference), |origin| !origin.imported)
    }

    /// Marks the images that a pod may not use without pulling them.
    pub fn withhold(self: &Arc<Self>, pod: &Pod, references: &References, images: &mut BTreeMap<String, Image>) {
        let mut has_changed = false;
        for (reference, image) in images {
            let logins = cached_logins(pod, references, reference);
            image.withheld = !self.may_use(reference, image, &logins);
            has_changed |= self.records.lock().adopt_secrets(image, &logins);
        }

        if has_changed {
            let records = self.clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = records.save() {
                    warn!(%error, "cannot write the image pull records");
                }
            });
        }
    }

    /// Writes the records, encrypted, unless they are unchanged since the last write.
    fn save(&self) -> io::Result<()> {
        let mut saved = self.saved.lock();
        let json = serde_json::to_vec(&*self.records.lock())?;
        let hash = Some(Digest::of(&json));

        if *saved != hash {
            // A private image that outlived its record in a power cut would count as imported.
            atomic::write(&self.path, &self.key.seal(CONTEXT, &json, &mut rand::rng()), 0o600)?;
            *saved = hash;
        }

        Ok(())
    }
}

/// Returns the credentials for an image from the pod's cached pull Secrets.
fn cached_logins(pod: &Pod, references: &References, reference: &str) -> Vec<Login> {
    let mut logins = Vec::new();
    for secret_ref in pod.spec().image_pull_secrets() {
        if let Reference::Found(secret) = references.secret(secret_ref.name()) {
            // The pull reports an invalid Secret.
            logins.extend(logins_of(Secret::of(secret), reference).unwrap_or_default());
        }
    }

    logins
}

/// Returns the repository without the `docker.io/` and `library/` prefixes.
fn short(reference: &str) -> &str {
    let name = repository(reference);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}

fn read(path: &Path, key: &SealKey) -> io::Result<RecordsFile> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(RecordsFile::default()),
        Err(error) => return Err(error),
        Ok(metadata) if metadata.len() > FILE_LIMIT => return Err(io::Error::other("the file is too large")),
        Ok(_) => {}
    }

    let opened = key.open(CONTEXT, &fs::read(path)?).map_err(io::Error::other)?;
    serde_json::from_slice(&opened).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use container_runtime::Credentials;

    use super::*;

    fn who(password: &str) -> Login {
        let credentials = Credentials { username: "u".into(), password: password.into(), identity_token: None };
        Login { credentials, owner: Owner::Secret(format!("secret-{password}")) }
    }

    fn image(name: &str, digest: &str) -> Image {
        Image { reference: format!("reg.test/{name}:1"), digest: digest.into(), ..Image::default() }
    }

    #[test]
    fn image_is_usable_only_with_recorded_credentials() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));
        let private = image("private", "d1");
        let public = image("public", "d2");
        let imported = image("imported", "d3");
        let pulled = open();
        pulled.record_start("reg.test/private:1").unwrap();
        assert!(!open().may_use("reg.test/private:1", &private, &[who("a")]), "an interrupted pull grants no access");
        pulled.record_pull("reg.test/private:1", &private, Some(&who("a"))).unwrap();
        pulled.record_pull("reg.test/public:1", &public, None).unwrap();
        for pulled in [pulled, open()] {
            let check = |image: &Image, has: &[Login], expect: bool| {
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
        let open = || PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));

        let pulled = open();
        let found = image("a", "d");
        assert!(!pulled.may_use("a", &found, &[]));
        pulled.record_pull("a", &found, None).unwrap();
        assert!(pulled.may_use("a", &found, &[]));

        let restarted = open();
        assert!(restarted.may_use("a", &found, &[]));
        assert!(!restarted.may_use("private", &image("private", "other"), &[]));
    }

    #[test]
    fn records_of_removed_images_are_deleted_unless_one_may_have_returned() {
        let dir = tempfile::tempdir().unwrap();
        let open = || PullRecords::open(dir.path().join(NAME), SealKey::from_bytes([1; 32]));
        let digests = || Vec::from_iter(open().records.lock().images.keys().cloned());
        let pulled = open();
        let pull = |digest| pulled.record_pull("reg.test/a:1", &image("a", digest), Some(&who("a"))).unwrap();
        let listed = BTreeSet::from(["d1".to_owned()]);

        pull("d1");
        let before_listing = pulled.arrivals();
        pull("d2");
        pulled.retain(&listed, before_listing).unwrap();
        assert_eq!(digests(), ["d1", "d2"]);

        pulled.retain(&listed, pulled.arrivals()).unwrap();
        assert_eq!(digests(), ["d1"]);
    }
}
