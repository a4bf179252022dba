//! Discovers the shims and OCI runtimes that are installed on this machine.
//!
//! The handler `NAME` maps to `containerd-shim-NAME-vN`, which is how containerd resolves `io.containerd.NAME.vN`. This
//! covers gVisor's `runsc`, Kata's `kata` and `kata-qemu`, and the WebAssembly shims. Known runc-compatible runtimes
//! without a shim are listed in a table.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::time::SystemTime;

use parking_lot::Mutex;

use super::RuntimeHandler;

/// Runc-compatible OCI runtimes, by the handler name that RuntimeClasses commonly use.
const RUNC_COMPATIBLE: [(&str, &str); 4] =
    [("crun", "crun"), ("krun", "krun"), ("nvidia", "nvidia-container-runtime"), ("youki", "youki")];

/// Directories searched in addition to `PATH`, because containerd's `PATH` may be longer.
const STANDARD_DIRS: [&str; 4] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];

/// The runc shim, which needs no handler.
const RUNC: &str = "runc";

/// A cache of the installed runtime handlers.
#[derive(Debug)]
pub(in super::super) struct InstalledHandlers {
    dirs: Vec<PathBuf>,
    /// The latest modification time of the directories, and the handlers found then.
    found: Mutex<(Option<SystemTime>, Handlers)>,
}

/// Handlers by name.
type Handlers = BTreeMap<String, RuntimeHandler>;

impl InstalledHandlers {
    /// Searches this process's `PATH`, which usually matches containerd's.
    pub(in super::super) fn here() -> Self {
        let mut dirs: Vec<PathBuf> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
        for usual in STANDARD_DIRS.map(PathBuf::from) {
            if !dirs.contains(&usual) {
                dirs.push(usual);
            }
        }
        Self::within(dirs)
    }

    pub(super) fn within(dirs: Vec<PathBuf>) -> Self {
        Self { dirs, found: Mutex::default() }
    }

    /// Returns an installed handler.
    pub(super) fn find(&self, handler: &str) -> Option<RuntimeHandler> {
        self.all().remove(handler)
    }

    /// Returns what to install for a handler.
    pub(super) fn install_hint(handler: &str) -> String {
        let known = RUNC_COMPATIBLE.iter().find(|(name, _)| *name == handler);
        known.map_or_else(
            || format!("its shim (for example containerd-shim-{handler}-v2)"),
            |(_, program)| (*program).to_owned(),
        )
    }

    /// Returns all installed handlers. The directories are rescanned only after they change.
    pub(super) fn all(&self) -> Handlers {
        let changed = self.dirs.iter().filter_map(|dir| fs::metadata(dir).ok()?.modified().ok()).max();
        let mut found = self.found.lock();
        if changed.is_none() || found.0 != changed {
            *found = (changed, self.scan());
        }
        found.1.clone()
    }

    fn scan(&self) -> Handlers {
        let there = |program: &str| self.dirs.iter().any(|dir| dir.join(program).is_file());
        let known = RUNC_COMPATIBLE.iter().filter(|(_, program)| there(program));
        let known = known.map(|(name, program)| ((*name).to_owned(), RuntimeHandler::runc_compatible(Some(program))));
        let files = self.dirs.iter().filter_map(|dir| fs::read_dir(dir).ok()).flatten().flatten();
        let mut shims: Vec<_> = files.filter_map(|file| Some(file.file_name().to_str()?.to_owned())).collect();
        // After sorting, the highest version of each shim comes last and wins.
        shims.sort();
        known.chain(shims.iter().filter_map(|file| shim(file))).collect()
    }
}

/// Derives a handler from a shim's file name.
fn shim(file: &str) -> Option<(String, RuntimeHandler)> {
    let (name, version) = file.strip_prefix("containerd-shim-")?.rsplit_once("-v")?;
    let good = version.parse::<u8>().is_ok() && !["", RUNC].contains(&name);
    good.then(|| (name.to_owned(), RuntimeHandler::by_shim(format!("io.containerd.{name}.v{version}"))))
}
