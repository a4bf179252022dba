//! Image pull tests: the contract of every runtime, and cases that need a real registry.

use crate::{
    fixture::Host,
    image::Packing,
    registry::{Registry, credentials},
    suite::{Pod, exit},
};
use async_trait::async_trait;
use runtime::{ContainerRuntime, Credentials, ImageConfig, ImageSource, MemoryRuntime, Part, PullError};
use std::sync::Arc;

/// The registries of the suite: a public and a private one with `app:1`, and an unreachable one.
struct Registries {
    open: String,
    private: String,
    nobody: String,
}

/// Serves a runtime's image as a blob source.
struct Of<'a>(&'a dyn ContainerRuntime, &'a str);

#[async_trait]
impl ImageSource for Of<'_> {
    async fn part(&self, digest: &str) -> std::io::Result<Part> {
        let part = self.0.part(self.1, digest).await.map_err(std::io::Error::other)?;
        part.ok_or_else(|| std::io::ErrorKind::NotFound.into())
    }
}

/// Tests sending an image to a peer and receiving it.
async fn shares(runtime: &dyn ContainerRuntime, reference: &str) {
    let image = runtime.image(reference).await.expect("looks").expect("the image exists");
    let source = Of(runtime, reference);
    let copy = runtime.receive("copy.test/app:1", &image.digest, &source).await.expect("the image is received");
    assert_eq!((&copy.digest, &copy.config), (&image.digest, &image.config));
    assert_eq!(runtime.image("copy.test/app:1").await.expect("looks"), Some(copy));
    let other = format!("sha256:{}", "0".repeat(64));
    assert!(source.part(&other).await.is_err(), "the blob does not belong to the image");
    let refused = runtime.receive("copy.test/app:2", &other, &source).await.expect_err("the digest is unknown");
    assert!(matches!(refused, PullError::Unreachable { .. }), "{refused:?}");
}

async fn promises(runtime: &dyn ContainerRuntime, at: &Registries) {
    let Registries { open, private, nobody } = at;
    let pulled = runtime.pull(&format!("{open}/app:1"), None).await.expect("the image exists");
    assert_eq!(pulled.reference, format!("{open}/app:1"));
    assert_eq!(runtime.image(&pulled.reference).await.expect("looks").as_ref(), Some(&pulled));
    // Pull again, with credentials that the registry does not require.
    assert_eq!(runtime.pull(&pulled.reference, Some(&credentials())).await.expect("the image exists"), pulled);
    shares(runtime, &pulled.reference).await;
    let missing = runtime.pull(&format!("{open}/app:2"), None).await.expect_err("no such tag");
    assert!(matches!(missing, PullError::NotFound { .. }), "{missing:?}");
    let wrong = Credentials { password: "wrong".into(), ..credentials() };
    for who in [None, Some(&wrong)] {
        let refused = runtime.pull(&format!("{private}/app:1"), who).await.expect_err("the registry is private");
        assert!(matches!(refused, PullError::Unauthorized { .. }), "{refused:?}");
        assert!(!format!("{refused:?}").contains("wrong"), "{refused:?}");
    }
    runtime.pull(&format!("{private}/app:1"), Some(&credentials())).await.expect("the credentials are accepted");
    let alone = runtime.pull(&format!("{nobody}/app:1"), None).await.expect_err("the registry is unreachable");
    assert!(matches!(alone, PullError::Unreachable { .. }), "{alone:?}");
    let invalid = runtime.pull("Not A Reference", None).await.expect_err("none");
    assert!(matches!(invalid, PullError::InvalidReference { .. }), "{invalid:?}");
}

#[tokio::test]
async fn fake_runtime_satisfies_pull_contract() {
    let twin = MemoryRuntime::default();
    twin.publish("open.test/app:1", ImageConfig::default(), None);
    twin.publish("private.test/app:1", ImageConfig::default(), Some(credentials()));
    let names = ["open.test", "private.test", "nobody.test"].map(str::to_owned);
    let [open, private, nobody] = names;
    promises(&twin, &Registries { open, private, nobody }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containerd_satisfies_pull_contract() {
    let host = Host::start().await;
    let (open, private) = tokio::join!(Registry::start(host.folder(), false), Registry::start(host.folder(), true));
    open.push("app", "1", &Packing::Gzip);
    private.push("app", "1", &Packing::Gzip);
    let at = Registries {
        open: open.address().into(),
        private: private.address().into(),
        // The tcpmux port, on which nothing listens.
        nobody: "127.0.0.1:1".into(),
    };
    promises(&host.connect().await, &at).await;
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulled_images_run() {
    let host = Host::start().await;
    let registry = Registry::start(host.folder(), false).await;
    let at = registry.address();
    registry.push("team/gzip", "1", &Packing::Gzip);
    registry.push_index("team/gzip", "all", true);
    registry.push_index("team/gzip", "others", false);
    let zstd = registry.push("team/zstd", "1", &Packing::Zstd);
    let client: Arc<dyn ContainerRuntime> = Arc::new(host.connect().await);
    // Pull both concurrently, because they share their unpacked layer.
    let names = [format!("{at}/team/gzip:all"), format!("{at}/team/zstd@{zstd}")];
    let (gzip, packed) = tokio::join!(client.pull(&names[0], None), client.pull(&names[1], None));
    assert_eq!(packed.expect("the image exists").digest, zstd);
    assert_eq!(gzip.expect("the image exists").config.user, "web");
    shown(&client, &host.folder().join("shown"), &names).await;
    let pod = Pod::new(&client, "pulled").await;
    for (at, image) in names.into_iter().enumerate() {
        let mut spec = pod.spec(&format!("c{at}"), &["/bin/sh", "-c", "test $FROM_IMAGE = yes && exit 7"]);
        spec.image = image;
        let id = pod.run(&spec).await;
        assert_eq!(exit(&client, &id).await.code, Some(7));
    }
    pod.end().await;
    let others = client.pull(&format!("{at}/team/gzip:others"), None).await.expect_err("the image is for other platforms");
    assert!(matches!(others, PullError::Platform { .. }), "{others}");
    host.stop().await;
}

/// Checks that images can be mounted read-only.
async fn shown(client: &Arc<dyn ContainerRuntime>, folder: &std::path::Path, names: &[String]) {
    for (at, name) in names.iter().enumerate() {
        let (folder, key) = (folder.join(at.to_string()), at.to_string());
        client.mount_image(name, &key, &folder, None).await.expect("mounted");
        assert!(folder.join("bin/busybox").exists(), "{name}");
        let written = std::fs::write(folder.join("new"), "").expect_err("read only");
        assert_eq!(written.kind(), std::io::ErrorKind::ReadOnlyFilesystem);
        client.release_image(&key).await.expect("released");
        client.release_image(&key).await.expect("releasing is idempotent");
        nix::mount::umount(&folder).expect("unmounted");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pulls_through_mirror() {
    let host = Host::start().await;
    let mirror = Registry::start(host.folder(), false).await;
    mirror.push("team/app", "1", &Packing::Gzip);
    let folder = host.folder().join("certs.d/far.test");
    std::fs::create_dir_all(&folder).expect("a directory");
    // The first mirror is down. The registry itself, whose name does not resolve, is never contacted.
    let hosts = format!("[host.\"http://127.0.0.1:1\"]\n[host.\"http://{}\"]\n", mirror.address());
    std::fs::write(folder.join("hosts.toml"), hosts).expect("writes");
    let pulled = host.connect().await.pull("far.test/team/app:1", None).await.expect("the mirror has it");
    assert_eq!(pulled.reference, "far.test/team/app:1");
    host.stop().await;
}
