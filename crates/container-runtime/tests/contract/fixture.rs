//! A private containerd for a test, with its own root, state directory and socket.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use container_runtime::{ContainerRuntime, Containerd, ContainerdConfig, RegistrySources};

/// The startup timeout. containerd starts in 35 ms on an idle machine.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(30);

/// The polling interval, because containerd sends no readiness notification.
pub(crate) const START_POLL: Duration = Duration::from_millis(20);

/// containerd's hard limit on open files.
pub(crate) const OPEN_FILES_MAX: u64 = 4000;

/// A running containerd. Dropping it removes everything that it started.
pub(crate) struct Host {
    dir: tempfile::TempDir,
    containerd: Child,
}

impl Host {
    /// Starts containerd in a temporary directory.
    pub(crate) async fn start() -> Self {
        let missing: Vec<&str> =
            ["containerd", "runc", "busybox"].into_iter().filter(|name| find(name).is_none()).collect();
        assert!(missing.is_empty(), "this test needs {missing:?}");
        assert!(nix::unistd::geteuid().is_root(), "this test needs root to run containerd");

        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().display();
        let config = format!(
            "version = 2\nroot = \"{path}/root\"\nstate = \"{path}/state\"\n\
             disabled_plugins = [\"io.containerd.grpc.v1.cri\", \"io.containerd.internal.v1.opt\"]\n\
             [grpc]\naddress = \"{path}/c.sock\"\n[ttrpc]\naddress = \"{path}/c.sock.ttrpc\"\n"
        );
        fs::write(dir.path().join("config.toml"), config).expect("writes");

        let log = fs::File::create(dir.path().join("containerd.log")).expect("a log");
        // systemd gives containerd 2 this soft limit.
        let containerd = Command::new("prlimit")
            .args([&format!("--nofile=1024:{OPEN_FILES_MAX}"), "containerd"])
            .env("PATH", host_path(dir.path()))
            .arg("--config")
            .arg(dir.path().join("config.toml"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("containerd starts");
        let host = Self { dir, containerd };

        let socket = host.socket();
        let listening = async {
            while UnixStream::connect(&socket).is_err() {
                // awaited: containerd's socket, for which there is no readiness notification.
                tokio::time::sleep(START_POLL).await;
            }
        };
        tokio::time::timeout(START_TIMEOUT, listening).await.expect("containerd listens");
        host
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.dir.path().join("c.sock")
    }

    /// Creates an independent client.
    pub(crate) async fn connect(&self) -> Containerd {
        let config = ContainerdConfig {
            socket: self.socket(),
            // runc keeps its state outside the test directory, by namespace.
            namespace: format!("mesh-test-{}", std::process::id()),
            snapshotter: "overlayfs".into(),
            registries: RegistrySources { dirs: vec![self.dir.path().join("certs.d")], files: Vec::new() },
            config: self.dir.path().join("config.toml"),
            state: self.dir.path().join("pods"),
            helper: env!("CARGO_BIN_EXE_container-helper").into(),
        };
        Containerd::connect(config).await.expect("connects")
    }

    /// Removes all containers and stops containerd.
    pub(crate) async fn stop(self) {
        let client = self.connect().await;
        for sandbox in client.sandboxes().await.expect("lists") {
            client.remove_sandbox(&sandbox.id).await.expect("removes");
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.containerd.kill();
        let _ = self.containerd.wait();

        if std::thread::panicking() {
            let log = fs::read_to_string(self.dir.path().join("containerd.log")).unwrap_or_default();
            let tail: Vec<&str> = log.lines().rev().take(30).collect();
            eprintln!("containerd's log, newest line first:\n{}", tail.join("\n"));
        }

        kill_shims(self.dir.path());
        // runc leaves this directory behind. It is empty unless a test failed.
        let _ = fs::remove_dir(format!("/run/containerd/runc/mesh-test-{}", std::process::id()));
        unmount(self.dir.path());
    }
}

/// Kills the shims that a failed test left behind.
fn kill_shims(dir: &Path) {
    for id in shims(dir) {
        let _ = nix::sys::signal::kill(nix::unistd::Pid::from_raw(id), nix::sys::signal::Signal::SIGKILL);
    }
}

/// Returns the process IDs of the shims of the containerd in `dir`.
pub(crate) fn shims(dir: &Path) -> Vec<i32> {
    let path = dir.display().to_string();
    let shim = |process: fs::DirEntry| {
        let line = fs::read_to_string(process.path().join("cmdline")).ok()?;
        process.file_name().to_str()?.parse().ok().filter(|_| line.contains("containerd-shim") && line.contains(&path))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(shim).collect()
}

/// Returns containerd's `PATH`, which starts with the test's own `bin` directory.
fn host_path(dir: &Path) -> std::ffi::OsString {
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    std::env::join_paths([dir.join("bin")].into_iter().chain(std::env::split_paths(&inherited))).expect("a search path")
}

fn unmount(dir: &Path) {
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let points =
        mounts.lines().filter_map(|line| line.split(' ').nth(1)).filter(|point| Path::new(point).starts_with(dir));
    for point in points.collect::<Vec<_>>().into_iter().rev() {
        let _ = nix::mount::umount2(point, nix::mount::MntFlags::MNT_DETACH);
    }
}

pub(crate) fn find(program: &str) -> Option<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH")?).map(|dir| dir.join(program)).find(|path| path.is_file())
}
