//! Tests of user namespaces: root in the pod is unprivileged on the host, and file ownership looks the same as in other
//! pods.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/user-namespaces/>.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::PathBuf;
use std::sync::Arc;

use container_runtime::log::log_path;
use container_runtime::{ContainerRuntime, ContainerState, Mount, SandboxSpec, UserNamespaceSpec};
use nix::mount::{MsFlags, mount};

use crate::fixture::Host;
use crate::image;
use crate::real::exec_output;
use crate::suite::{Pod, exit, sandbox_spec};

/// The host ID of the pod's root user.
const ROOT: u32 = 7 << 16;

/// A script that checks the pod's namespaces: its ID map, hostname, sysctls and shared memory.
const WITHIN: &str = "cat /proc/self/uid_map; hostname; cd /proc/sys; \
    cat net/core/somaxconn kernel/shm_rmid_forced fs/mqueue/msg_max; echo x > /dev/shm/x && ls -ln /dev/shm/x";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pod_root_is_unprivileged_on_host() {
    let host = Host::start().await;
    // The OCI runtime accesses this directory as the pod's root user.
    fs::set_permissions(host.dir(), Permissions::from_mode(0o711)).expect("changes");
    let client = host.connect().await;
    client.import(&image::write(host.dir())).await.expect("imports");
    assert_eq!(client.features().await.expect("answers").userns_error, None);

    for shared_pid in [false, true] {
        let name = format!("users-{shared_pid}");
        let path = |what: &str| host.dir().join(format!("{name}-{what}"));
        let users = UserNamespaceSpec { path: path("namespace"), first: ROOT, count: 1 << 16 };
        let holder = client.create_userns_network(&users).await.expect("the namespaces are created");

        fs::write(path("net"), "").expect("writes");
        let bind = |from: PathBuf, to: PathBuf| mount(Some(&from), &to, None::<&str>, MsFlags::MS_BIND, None::<&str>);
        bind(holder.namespace("net"), path("net")).expect("mounts");
        drop(holder);

        let mut spec = SandboxSpec { hostname: "inside".into(), ..sandbox_spec(&name) };
        spec.sysctls.insert("net.core.somaxconn".into(), "77".into());
        spec.sysctls.insert("kernel.shm_rmid_forced".into(), "1".into());
        spec.sysctls.insert("fs.mqueue.msg_max".into(), "23".into());
        spec.namespaces.network = Some(path("net"));
        spec.namespaces.users = Some(users);
        spec.namespaces.shared_pid = shared_pid;

        let sandbox = client.run_sandbox(&spec).await.expect("a sandbox");
        let pod = Pod { runtime: Arc::new(client.clone()), sandbox };
        check_file_ownership(&pod, &host, path("volume")).await;
        pod.end().await;
    }

    host.stop().await;
}

async fn check_file_ownership(pod: &Pod, host: &Host, volume: PathBuf) {
    fs::create_dir(&volume).expect("a directory");
    for (name, user) in [("secret", 0), ("of-web", 33)] {
        fs::write(volume.join(name), name).expect("writes");
        fs::set_permissions(volume.join(name), Permissions::from_mode(0o600)).expect("changes");
        chown(volume.join(name), Some(user), Some(user)).expect("gives");
    }

    let file = volume.with_extension("hosts");
    fs::write(&file, "hosts").expect("writes");
    let volume_mount = |source: &PathBuf, target: &str, read_only| Mount {
        source: source.clone(),
        target: target.into(),
        read_only,
        ..Mount::default()
    };

    // Like a Secret volume: a tmpfs with restrictive flags.
    let memory = volume.with_extension("memory");
    fs::create_dir(&memory).expect("a directory");
    mount(Some("tmpfs"), &memory, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, None::<&str>).expect("mounts");
    fs::write(memory.join("token"), "token").expect("writes");

    let script =
        "cat /memory/token /volume/secret /etc/hosts && echo out > /dev/stdout && echo err > /dev/stderr && sleep 60";
    let mut spec = pod.spec("root", &["/bin/sh", "-c", script]);
    spec.security.user = Some(0);
    spec.mounts = vec![
        volume_mount(&volume, "/volume", false),
        volume_mount(&volume, "/same", true),
        volume_mount(&file, "/etc/hosts", false),
    ];
    spec.mounts.push(volume_mount(&memory, "/memory", true));
    spec.log_path = Some(log_path(&host.dir().join("logs"), &sandbox_spec("users").pod, "root", 0));
    let id = pod.run(&spec).await;

    let within = exec_output(pod, &id, WITHIN).await;
    assert!(within.contains(&format!("{ROOT}      65536\ninside\n77\n1\n23\n")), "{within}");
    assert!(within.contains(" 0        0 "), "{within}");

    let seen =
        exec_output(pod, &id, "busybox stat -c %u:%a:%n /volume/* /bin/busybox /etc/hosts; echo x > /volume/new").await;
    assert_eq!(seen, "33:600:/volume/of-web\n0:600:/volume/secret\n0:755:/bin/busybox\n0:644:/etc/hosts\n");

    exec_output(pod, &id, "busybox chown 5:6 /volume/new; echo x > /same/refused").await;
    let written = fs::metadata(volume.join("new")).expect("the container wrote the file");
    assert_eq!((written.uid(), written.gid()), (5, 6));
    assert!(!volume.join("refused").exists());

    let all = pod.runtime.containers().await.expect("lists");
    let ContainerState::Running { pid, .. } =
        all.iter().find(|container| container.id == id).expect("the container is running").state
    else {
        panic!("{all:?}")
    };
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("the container is running");
    assert!(status.contains(&format!("\nUid:\t{ROOT}\t{ROOT}\t")), "{status}");

    // Repeat as a non-root user in the pod, who must also be able to write to stdout.
    let mut other =
        pod.spec("web", &["/bin/sh", "-c", "cat /volume/of-web > /dev/stdout && test $(id -u) = 33 && exit 9"]);
    other.security.user = None;
    other.mounts = spec.mounts.clone();
    other.log_path = spec.log_path.clone().map(|path| path.with_extension("2"));
    let other = pod.run(&other).await;
    assert_eq!(exit(&pod.runtime, &other).await.code, Some(9));

    let log = fs::read_to_string(spec.log_path.expect("a log")).expect("a log");
    assert!(["tokensecrethosts", "out", "err"].iter().all(|text| log.contains(text)), "{log}");

    let mounts = fs::read_to_string("/proc/self/mounts").expect("reads");
    let points: Vec<&str> = mounts.lines().filter_map(|line| line.split(' ').nth(1)).collect();
    assert!(!points.iter().any(|point| point.contains("/shown/")), "{points:?}");
}
