//! The host check against a real containerd whose parts are broken and then repaired.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use container_runtime::{ContainerRuntime, Containerd, HostPart, HostReport};

use crate::fixture::Host;

async fn blocked_parts(runtime: &Containerd) -> Vec<HostPart> {
    runtime.check_host().await.blockers().map(|problem| problem.part).collect()
}

#[tokio::test]
async fn broken_runtime_or_shim_is_reported_until_it_is_repaired() {
    let host = Host::start().await;
    let runtime = host.connect().await;
    let bin = host.dir().join("bin");
    fs::create_dir_all(&bin).unwrap();

    // containerd remembers where it found the shim, so that path must stay valid.
    let shim = "containerd-shim-runc-v2";
    symlink("/bin/false", bin.join(shim)).unwrap();
    assert_eq!(blocked_parts(&runtime).await, [HostPart::OciRuntime]);
    fs::remove_file(bin.join(shim)).unwrap();
    symlink(crate::fixture::find(shim).unwrap(), bin.join(shim)).unwrap();

    let programs = [bin.join("runc"), bin.join("crun")];
    programs.iter().for_each(|program| symlink("/bin/false", program).unwrap());
    assert_eq!(blocked_parts(&runtime).await, [HostPart::OciRuntime]);

    programs.iter().for_each(|program| fs::remove_file(program).unwrap());
    assert_eq!(runtime.check_host().await, HostReport::default());
    runtime.purge().await.expect("nothing is left in the namespace");
}

/// This is the situation of a node in a container that has no volume for containerd's root.
#[tokio::test]
async fn overlayfs_on_overlayfs_is_reported() {
    let host = Host::start().await;
    let runtime = host.connect().await;

    let script = "mkdir lower upper work && mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay \
        root/io.containerd.snapshotter.v1.overlayfs/snapshots";
    assert!(Command::new("sh").args(["-c", script]).current_dir(host.dir()).status().unwrap().success());

    assert_eq!(blocked_parts(&runtime).await, [HostPart::Snapshotter]);
}
