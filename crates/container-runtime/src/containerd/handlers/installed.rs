//! Discovers the shims and OCI runtimes that are installed on this machine.
//!
//! The handler `NAME` maps to `containerd-shim-NAME-vN`, which is how containerd resolves `io.containerd.NAME.vN`. This
//! covers gVisor's `runsc`, Kata's `kata` and `kata-qemu`, and the WebAssembly shims. Known runc-compatible runtimes
//! without a shim are listed in a table.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::SystemTime;

use parking_lot::{Mutex, MutexGuard};

use super::RuntimeHandler;

/// Runc-compatible OCI runtimes, by the handler name that RuntimeClasses commonly use.
const RUNC_COMPATIBLE: [(&str, &str); 6] = [
    ("crun", "crun"),
    ("krun", "krun"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-experimental", "nvidia-container-runtime-experimental"),
    ("youki", "youki"),
];

/// Directories searched in addition to `PATH`, because containerd's `PATH` may be longer.
const STANDARD_DIRS: [&str; 4] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];

/// The runc shim, which needs no handler.
const RUNC: &str = "runc";

/// The oldest crun that becomes the default. It is the one that `cargo xtask vm-test` runs.
const CRUN_MIN: [u32; 2] = [1, 21];

/// If crun has this AppArmor profile, it stacks the profile of a container with `no_new_privs` on it. Most profiles then
/// deny signals between the container's own processes.
const CRUN_PROFILE: &str = "/etc/apparmor.d/crun";

/// A cache of the installed runtime handlers.
#[derive(Debug)]
pub(in super::super) struct InstalledHandlers {
    dirs: Vec<PathBuf>,
    /// Whether the machine has only cgroup v2. crun does not support hybrid setups.
    is_unified: bool,
    pub(super) crun_profile: PathBuf,
    scan: Mutex<Scan>,
}

/// What the directories held when they were last read.
#[derive(Debug, Default)]
struct Scan {
    /// Their latest modification time.
    changed: Option<SystemTime>,
    handlers: Handlers,
    prefers_crun: bool,
}

/// Handlers by name.
type Handlers = BTreeMap<String, RuntimeHandler>;

impl InstalledHandlers {
    /// Searches this process's `PATH`, which usually matches containerd's.
    pub(in super::super) fn here(is_unified: bool) -> Self {
        let mut dirs: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
        for dir in STANDARD_DIRS.map(PathBuf::from) {
            if !dirs.contains(&dir) {
                dirs.push(dir);
            }
        }

        Self::within(dirs, is_unified)
    }

    pub(super) fn within(dirs: Vec<PathBuf>, is_unified: bool) -> Self {
        Self { dirs, is_unified, crun_profile: CRUN_PROFILE.into(), scan: Mutex::default() }
    }

    /// Returns an installed handler.
    pub(super) fn find(&self, handler: &str) -> Option<RuntimeHandler> {
        self.all().remove(handler)
    }

    /// Returns what to install for a handler.
    pub(super) fn install_hint(handler: &str) -> String {
        match RUNC_COMPATIBLE.iter().find(|(name, _)| *name == handler) {
            Some((_, binary)) => (*binary).to_owned(),
            None => format!("its shim (for example containerd-shim-{handler}-v2)"),
        }
    }

    /// Returns all installed handlers.
    pub(super) fn all(&self) -> Handlers {
        self.current().handlers.clone()
    }

    /// Returns whether crun can replace runc, which takes longer to start a container.
    pub(super) fn prefers_crun(&self) -> bool {
        self.current().prefers_crun
    }

    /// Returns the installed handlers, after scanning the directories again if they have changed.
    fn current(&self) -> MutexGuard<'_, Scan> {
        let changed = self.dirs.iter().filter_map(|dir| fs::metadata(dir).ok()?.modified().ok()).max();

        let mut scan = self.scan.lock();
        if changed.is_none() || scan.changed != changed {
            let prefers_crun = self.is_unified
                && !self.crun_profile.exists()
                && self.crun_version().is_some_and(|text| is_suitable_crun(&text));
            *scan = Scan { changed, handlers: self.find_handlers(), prefers_crun };
        }

        scan
    }

    fn path_of(&self, program: &str) -> Option<PathBuf> {
        self.dirs.iter().map(|dir| dir.join(program)).find(|path| path.is_file())
    }

    fn crun_version(&self) -> Option<String> {
        let output = Command::new(self.path_of("crun")?).arg("--version").output().ok()?;
        String::from_utf8(output.stdout).ok()
    }

    /// Returns a handler for each known OCI runtime and each containerd shim that is installed.
    fn find_handlers(&self) -> Handlers {
        let mut handlers = Handlers::new();
        for (name, binary) in RUNC_COMPATIBLE {
            if self.path_of(binary).is_some() {
                handlers.insert(name.to_owned(), RuntimeHandler::runc_compatible(Some(binary)));
            }
        }

        let files = self.dirs.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
        let mut file_names: Vec<_> = files.filter_map(|file| Some(file.file_name().to_str()?.to_owned())).collect();
        // After sorting, the highest version of each shim comes last and wins.
        file_names.sort();
        handlers.extend(file_names.iter().filter_map(|file| shim(file)));

        handlers
    }
}

/// Checks the output of `crun --version`. A build without one of these features would not confine containers.
fn is_suitable_crun(output: &str) -> bool {
    let version = output.lines().find_map(|line| line.strip_prefix("crun version ")).unwrap_or_default();
    let is_recent = version.split('.').map_while(|part| part.parse::<u32>().ok()).ge(CRUN_MIN);
    is_recent && ["+APPARMOR", "+CAP", "+SECCOMP", "+EBPF"].iter().all(|feature| output.contains(feature))
}

/// Derives a handler from a shim's file name.
fn shim(file: &str) -> Option<(String, RuntimeHandler)> {
    let (name, version) = file.strip_prefix("containerd-shim-")?.rsplit_once("-v")?;
    if version.parse::<u8>().is_err() || name.is_empty() || name == RUNC {
        return None;
    }

    Some((name.to_owned(), RuntimeHandler::by_shim(format!("io.containerd.{name}.v{version}"))))
}
