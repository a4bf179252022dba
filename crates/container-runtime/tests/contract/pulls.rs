//! Image pull tests: the contract of every runtime, and cases that need a real registry.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use container_runtime::pushed::{Digest, ManifestBlobs};
use container_runtime::{
    BlobSource, BlobStream, ContainerRuntime, Credentials, ImageConfig, LayerFetcher, MemoryRuntime, MissingLayer,
    PullError,
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::fixture::Host;
use crate::image::Codec;
use crate::registry::{Registry, credentials};
use crate::suite::{Pod, exit};

/// The registries of the suite: a public and a private one with `app:1`, and an unreachable one.
struct Registries {
    open: String,
    private: String,
    unreachable: String,
}

/// Serves a runtime's image as a blob source.
struct LocalSource<'a>(&'a dyn ContainerRuntime, &'a str);

#[async_trait]
impl BlobSource for LocalSource<'_> {
    async fn blob(&self, digest: &str) -> std::io::Result<BlobStream> {
        let part = self.0.blob(self.1, digest).await.map_err(std::io::Error::other)?;
        part.ok_or_else(|| std::io::ErrorKind::NotFound.into())
    }
}

/// Tests sending an image to a peer and receiving it.
async fn check_transfer(runtime: &dyn ContainerRuntime, reference: &str) {
    let image = runtime.image(reference).await.expect("looks").expect("the image exists");
    let source = LocalSource(runtime, reference);
    let copy = runtime.receive("copy.test/app:1", &image.digest, &source).await.expect("the image is received");
    assert_eq!((&copy.digest, &copy.config), (&image.digest, &image.config));
    assert_eq!(runtime.image("copy.test/app:1").await.expect("looks"), Some(copy));

    let other = format!("sha256:{}", "0".repeat(64));
    assert!(source.blob(&other).await.is_err(), "the blob does not belong to the image");
    let error = runtime.receive("copy.test/app:2", &other, &source).await.expect_err("the digest is unknown");
    assert!(matches!(error, PullError::Unreachable { .. }), "{error:?}");
}

async fn check_contract(runtime: &dyn ContainerRuntime, registries: &Registries) {
    let Registries { open, private, unreachable } = registries;
    let pulled = runtime.pull(&format!("{open}/app:1"), None).await.expect("the image exists");
    assert_eq!(pulled.reference, format!("{open}/app:1"));
    assert_eq!(runtime.image(&pulled.reference).await.expect("looks").as_ref(), Some(&pulled));

    // Pull again, with credentials that the registry does not require.
    assert_eq!(runtime.pull(&pulled.reference, Some(&credentials())).await.expect("the image exists"), pulled);
    check_transfer(runtime, &pulled.reference).await;

    let missing = runtime.pull(&format!("{open}/app:2"), None).await.expect_err("no such tag");
    assert!(matches!(missing, PullError::NotFound { .. }), "{missing:?}");

    let wrong = Credentials { password: "wrong".into(), ..credentials() };
    for identity in [None, Some(&wrong)] {
        let error = runtime.pull(&format!("{private}/app:1"), identity).await.expect_err("the registry is private");
        assert!(matches!(error, PullError::Unauthorized { .. }), "{error:?}");
        assert!(!format!("{error:?}").contains("wrong"), "{error:?}");
    }
    runtime.pull(&format!("{private}/app:1"), Some(&credentials())).await.expect("the credentials are accepted");

    let offline = runtime.pull(&format!("{unreachable}/app:1"), None).await.expect_err("the registry is unreachable");
    assert!(matches!(offline, PullError::Unreachable { .. }), "{offline:?}");

    let invalid = runtime.pull("Not A Reference", None).await.expect_err("none");
    assert!(matches!(invalid, PullError::InvalidReference { .. }), "{invalid:?}");
}

#[tokio::test]
async fn fake_runtime_satisfies_pull_contract() {
    let fake = MemoryRuntime::default();
    fake.publish("open.test/app:1", ImageConfig::default(), None);
    fake.publish("private.test/app:1", ImageConfig::default(), Some(credentials()));

    let names = ["open.test", "private.test", "nobody.test"].map(str::to_owned);
    let [open, private, unreachable] = names;
    check_contract(&fake, &Registries { open, private, unreachable }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containerd_satisfies_pull_contract() {
    let host = Host::start().await;
    let (open, private) = tokio::join!(Registry::start(host.dir(), false), Registry::start(host.dir(), true));
    open.push("app", "1", &Codec::Gzip);
    private.push("app", "1", &Codec::Gzip);

    let registries = Registries {
        open: open.address().into(),
        private: private.address().into(),
        // The tcpmux port, on which nothing listens.
        unreachable: "127.0.0.1:1".into(),
    };

    let runtime = host.connect().await;
    check_contract(&runtime, &registries).await;

    private.push("secret", "1", &Codec::Zstd);
    check_shared_layers(&runtime, &registries).await;
    host.stop().await;
}

/// Offers forged, short and interrupted layers before it downloads from the origin.
struct ForgingFetcher;

#[async_trait]
impl LayerFetcher for ForgingFetcher {
    async fn fetch_layer(&self, layer: MissingLayer<'_>) -> Result<(), PullError> {
        let forged = |size: u64| Ok(Bytes::from(vec![0; size as usize]));
        let interrupted = vec![forged(layer.size), Err(std::io::ErrorKind::ConnectionReset.into())];
        for chunks in [vec![forged(layer.size)], vec![forged(1)], Vec::new(), interrupted] {
            (layer.store)(stream::iter(chunks).boxed()).await.expect_err("the layer is verified");
        }

        (layer.store)(layer.origin.await?).await
    }
}

async fn read(blob: Option<BlobStream>) -> Option<Vec<u8>> {
    Some(blob?.try_collect::<Vec<_>>().await.expect("the blob is readable").concat())
}

/// Checks that only layers from a fetcher are shared, and that a bad copy does not prevent a good one.
async fn check_shared_layers(runtime: &dyn ContainerRuntime, registries: &Registries) {
    for image in runtime.images().await.expect("lists") {
        runtime.remove_image(&image.reference).await.expect("removed");
    }

    let public =
        runtime.pull_shared(&format!("{}/app:1", registries.open), &ForgingFetcher).await.expect("the image exists");
    // A second image with the same layers must not end their sharing.
    runtime.pull(&format!("{}/app:1", registries.private), Some(&credentials())).await.expect("the image exists");
    let private =
        runtime.pull(&format!("{}/secret:1", registries.private), Some(&credentials())).await.expect("it exists");

    for (image, is_shared) in [(public, true), (private, false)] {
        let manifest = read(runtime.blob(&image.reference, &image.digest).await.expect("reads")).await;
        let layer = ManifestBlobs::parse(&manifest.expect("the manifest exists")).expect("valid").layers.remove(0);
        let shared = read(runtime.shared_layer(layer.digest.as_str()).await.expect("reads")).await;
        assert_eq!(shared.map(|bytes| Digest::of(&bytes)), is_shared.then_some(layer.digest), "{}", image.reference);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulled_images_run() {
    let host = Host::start().await;
    let registry = Registry::start(host.dir(), false).await;
    let address = registry.address();
    registry.push("team/gzip", "1", &Codec::Gzip);
    registry.push_index("team/gzip", "all", true);
    registry.push_index("team/gzip", "others", false);
    let zstd = registry.push("team/zstd", "1", &Codec::Zstd);

    let client: Arc<dyn ContainerRuntime> = Arc::new(host.connect().await);
    // Pull both concurrently, because they share their unpacked layer.
    let names = [format!("{address}/team/gzip:all"), format!("{address}/team/zstd@{zstd}")];
    let (gzip, packed) = tokio::join!(client.pull(&names[0], None), client.pull(&names[1], None));
    assert_eq!(packed.expect("the image exists").digest, zstd);
    assert_eq!(gzip.expect("the image exists").config.user, "web");

    check_mounts(&client, &host.dir().join("shown"), &names).await;

    let pod = Pod::new(&client, "pulled").await;
    for (index, image) in names.into_iter().enumerate() {
        let mut spec = pod.spec(&format!("c{index}"), &["/bin/sh", "-c", "test $FROM_IMAGE = yes && exit 7"]);
        spec.image = image;
        let id = pod.run(&spec).await;
        assert_eq!(exit(&client, &id).await.code, Some(7));
    }
    pod.end().await;

    let others =
        client.pull(&format!("{address}/team/gzip:others"), None).await.expect_err("the image is for other platforms");
    assert!(matches!(others, PullError::Platform { .. }), "{others}");
    host.stop().await;
}

/// Checks that images can be mounted read-only.
async fn check_mounts(client: &Arc<dyn ContainerRuntime>, dir: &std::path::Path, names: &[String]) {
    for (index, name) in names.iter().enumerate() {
        let key = index.to_string();
        let dir = dir.join(&key);
        client.mount_image(name, &key, &dir, None).await.expect("mounted");
        assert!(dir.join("bin/busybox").exists(), "{name}");
        let written = std::fs::write(dir.join("new"), "").expect_err("read only");
        assert_eq!(written.kind(), std::io::ErrorKind::ReadOnlyFilesystem);

        client.release_image(&key).await.expect("released");
        client.release_image(&key).await.expect("releasing is idempotent");
        nix::mount::umount(&dir).expect("unmounted");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_through_mirror() {
    let host = Host::start().await;
    let mirror = Registry::start(host.dir(), false).await;
    mirror.push("team/app", "1", &Codec::Gzip);

    let dir = host.dir().join("certs.d/far.test");
    std::fs::create_dir_all(&dir).expect("a directory");
    // The first mirror is down. The registry itself, whose name does not resolve, is never contacted.
    let hosts = format!("[host.\"http://127.0.0.1:1\"]\n[host.\"http://{}\"]\n", mirror.address());
    std::fs::write(dir.join("hosts.toml"), hosts).expect("writes");

    let pulled = host.connect().await.pull("far.test/team/app:1", None).await.expect("the mirror serves the image");
    assert_eq!(pulled.reference, "far.test/team/app:1");
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn finds_an_image_by_digest_within_its_repository() {
    let host = Host::start().await;
    let runtime = host.connect().await;
    let image = runtime.import(&crate::image::write(host.dir())).await.expect("imports").remove(0);

    for (name, is_found) in [("mesh.test/busybox", true), ("mesh.test/busybox:2", true), ("mesh.test/other", false)] {
        let found = runtime.image(&format!("{name}@{}", image.digest)).await.expect("looks");
        assert_eq!(found.is_some(), is_found, "{name}");
    }

    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stores_a_recorded_blob_again_if_its_file_is_lost() {
    let host = Host::start().await;
    let runtime = host.connect().await;
    let archive = crate::image::write(host.dir());
    let image = runtime.import(&archive).await.expect("imports").remove(0);

    let file = host.dir().join("root/io.containerd.content.v1.content/blobs").join(image.digest.replace(':', "/"));
    std::fs::remove_file(&file).expect("the manifest was stored");

    assert_eq!(host.connect().await.import(&archive).await.expect("imports"), [image]);
    assert!(file.exists());
    host.stop().await;
}
