//! Tests of how long the layers of an unfinished pull stay on disk.

use std::collections::BTreeSet;
use std::time::Duration;

use async_trait::async_trait;
use container_runtime::{ContainerRuntime, LayerFetcher, MissingLayer, PullError, RuntimeError};
use tokio::sync::Notify;

use crate::fixture::Host;
use crate::image::{Codec, content, digest};
use crate::registry::Registry;

/// What happens after a layer is stored.
enum Fault<'a> {
    Network,
    Disk,
    Stall(&'a Notify),
}

#[async_trait]
impl LayerFetcher for Fault<'_> {
    async fn fetch_layer(&self, layer: MissingLayer<'_>) -> Result<(), PullError> {
        (layer.store)(layer.origin.await?).await?;

        let reference = String::new();
        match self {
            Self::Network => Err(PullError::Unreachable { reference, reason: "connection reset".into() }),
            Self::Disk => {
                let source = RuntimeError::Refused { call: "store content", message: "no space left".into() };
                Err(PullError::Runtime { reference, source })
            }
            Self::Stall(stored) => {
                stored.notify_one();
                std::future::pending().await
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn layers_stay_only_while_a_retry_can_use_them() {
    let host = Host::start().await;
    let registry = Registry::start(host.dir(), false).await;
    registry.push("app", "latest", &Codec::Gzip);
    let runtime = host.connect().await;

    let image = format!("{}/app", registry.address());
    let wanted = BTreeSet::from([image.clone()]);
    let blobs = host.dir().join("root/io.containerd.content.v1.content/blobs");
    let layer = blobs.join(digest(&content(&Codec::Gzip).layer).replace(':', "/"));
    let survives = async |runtime: &dyn ContainerRuntime, except: &BTreeSet<String>| {
        runtime.discard_partial_pulls(except).await.expect("discards");
        layer.exists()
    };

    runtime.pull_shared(&image, &Fault::Disk).await.expect_err("the disk is full");
    assert!(!layer.exists(), "a full disk is freed at once");

    runtime.pull_shared(&image, &Fault::Network).await.expect_err("the network fails");
    assert!(survives(&runtime, &wanted).await, "a pod will retry");
    assert!(!survives(&runtime, &BTreeSet::new()).await, "the pod is gone");

    runtime.pull_shared(&image, &Fault::Network).await.expect_err("the network fails");
    assert!(!survives(&host.connect().await, &wanted).await, "the process has restarted");

    let stored = Notify::new();
    let stall = Fault::Stall(&stored);
    let mut pull = runtime.pull_shared(&image, &stall);
    tokio::select! {
        result = &mut pull => panic!("the pull has not stalled: {result:?}"),
        () = stored.notified() => {}
    }
    assert!(survives(&runtime, &BTreeSet::new()).await, "the pull is in progress");
    drop(pull);
    assert!(!survives(&runtime, &BTreeSet::new()).await, "the pull was cancelled");

    let pulled = runtime.pull(&image, None).await.expect("the image exists");
    assert!(survives(&runtime, &BTreeSet::new()).await, "the image has the layer");
    let ages = host.connect().await.image_ages().await.expect("lists");
    assert!(ages[&pulled.reference] < Duration::from_secs(300), "the age survives a restart");
    host.stop().await;
}
