//! Tests of what a real container sees: devices, volumes, limits and signals.

use std::fs;
use std::time::Duration;

use container_runtime::{HostDevice, Mount};
use nix::mount::{MsFlags, mount};

use crate::fixture::{Host, OPEN_FILES_MAX};
use crate::real::{exec_output, pod};

const SLEEP: &[&str] = &["/bin/sleep", "600"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn privileged_container_gets_its_devices_and_a_raised_file_limit() {
    let host = Host::start().await;
    let pod = pod(&host, "devices").await;

    let mut spec = pod.spec("privileged", SLEEP);
    spec.security.privileged = true;
    spec.devices.push(HostDevice { source: "/dev/null".into(), target: "/dev/full".into(), access: "r".into() });
    let id = pod.run(&spec).await;

    assert_eq!(exec_output(&pod, &id, "busybox stat -c %t:%T /dev/full").await, "1:3\n");
    let limits = exec_output(&pod, &id, "ulimit -Sn; busybox awk '/open files/ { print $4 }' /proc/1/limits").await;
    assert_eq!(limits, format!("{OPEN_FILES_MAX}\n").repeat(2));
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn declared_volumes_are_writable_copies_that_go_with_the_container() {
    let host = Host::start().await;
    let pod = pod(&host, "declared").await;
    let dir = host.dir().join("volumes");

    let mut spec = pod.spec("read-only", SLEEP);
    spec.security.read_only_root = true;
    spec.anonymous_volumes_dir = Some(dir.clone());
    let id = pod.run(&spec).await;

    let script = "busybox touch /x /etc/x /new/x; ls /x /etc/passwd /etc/x /new/x";
    assert_eq!(exec_output(&pod, &id, script).await, "/etc/passwd\n/etc/x\n/new/x\n");

    pod.runtime.remove(&id).await.expect("removes");
    assert!(!dir.exists());

    spec.devices.push(HostDevice { source: host.dir().join("missing"), ..HostDevice::default() });
    pod.runtime.create(&spec).await.expect_err("the device is missing");
    assert!(!dir.exists());
    assert_eq!(pod.runtime.writable_layer(&id).await.expect("responds"), None);
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recursive_read_only_covers_submounts() {
    let host = Host::start().await;
    let pod = pod(&host, "recursive").await;
    let source = host.dir().join("volume");
    fs::create_dir_all(source.join("sub")).expect("a directory");
    mount(Some("tmpfs"), &source.join("sub"), Some("tmpfs"), MsFlags::empty(), None::<&str>).expect("mounts");

    let mut spec = pod.spec("reader", SLEEP);
    let plain = Mount { source, target: "plain".into(), read_only: true, ..Mount::default() };
    spec.mounts = vec![Mount { target: "recursive".into(), recursive_read_only: true, ..plain.clone() }, plain];
    let id = pod.run(&spec).await;

    assert_eq!(exec_output(&pod, &id, "busybox touch /plain/sub/a /recursive/sub/b; ls /plain/sub").await, "a\n");
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn repeated_stop_sends_one_signal() {
    let host = Host::start().await;
    let pod = pod(&host, "signals").await;
    let script = "trap 'echo TERM >> /signals' TERM; > /ready; while true; do usleep 10000; done";
    let id = pod.run(&pod.spec("counter", &["/bin/sh", "-c", script])).await;
    exec_output(&pod, &id, "until [ -e /ready ]; do usleep 10000; done").await;

    tokio::select! {
        result = pod.runtime.stop(&id, Duration::from_secs(600)) => panic!("the container ignores the signal: {result:?}"),
        _ = exec_output(&pod, &id, "until [ -e /signals ]; do usleep 10000; done") => {}
    }
    pod.runtime.stop(&id, Duration::from_millis(500)).await.expect("stops");

    let layer = pod.runtime.writable_layer(&id).await.expect("responds").expect("a layer");
    assert_eq!(fs::read_to_string(layer.join("signals")).expect("reads"), "TERM\n");
    host.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn memory_limit_leaves_no_swap_after_a_resize() {
    // Prints the bytes of swap that the container may use, with cgroup v2 or v1.
    const SWAP: &str = "cd /sys/fs/cgroup; cat memory.swap.max || \
        echo $(($(cat memory/memory.memsw.limit_in_bytes) - $(cat memory/memory.limit_in_bytes)))";

    let host = Host::start().await;
    let pod = pod(&host, "swap").await;
    let mut spec = pod.spec("limited", SLEEP);
    spec.resources.memory_bytes_max = Some(64 << 20);
    let cgroup = crate::suite::sandbox_spec("swap").cgroup_parent;
    pod.runtime.set_cgroup_limits(&cgroup, &Default::default()).await.expect("creates the pod's cgroup");

    let id = pod.run(&spec).await;
    assert_eq!(exec_output(&pod, &id, SWAP).await, "0\n", "this test needs swap accounting");

    for bytes in [128 << 20, 32 << 20] {
        spec.resources.memory_bytes_max = Some(bytes);
        pod.runtime.update(&id, &spec.resources, &[("size".into(), bytes.to_string())].into()).await.expect("resizes");
        assert_eq!(exec_output(&pod, &id, SWAP).await, "0\n");
    }

    host.stop().await;
}
