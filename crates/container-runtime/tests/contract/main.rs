//! The contract test suite for all runtimes, and tests that need real containers.
//!
//! The real tests need root, containerd, runc and busybox, which `cargo xtask test` installs. They fail without them.

mod detached;
mod environment;
mod fixture;
mod host_check;
mod image;
mod interrupted;
mod partial_pulls;
mod pulls;
mod real;
mod registry;
mod sharing;
mod shims;
mod suite;
mod users;

use std::sync::Arc;

use container_runtime::{ContainerRuntime, ImageConfig, MemoryRuntime};

#[tokio::test]
async fn fake_runtime_satisfies_contract() {
    let fake = MemoryRuntime::default();
    fake.add_image("mesh.test/busybox:1", ImageConfig::default());
    suite::configure_fake(&fake);
    suite::all(Arc::new(fake.clone()), Arc::new(fake)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containerd_satisfies_contract() {
    let host = fixture::Host::start().await;
    let first = host.connect().await;
    first.import(&image::write(host.dir())).await.expect("imports");
    // The second client shares no state with the first.
    suite::all(Arc::new(first), Arc::new(host.connect().await)).await;
    host.stop().await;
}
