//! Locates or builds the `mesh` binary under test and its helper binaries. `MESH_BIN` overrides the default, which is
//! built in the tests' profile.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

/// The number of hex digits in the data plane's build ID.
const BUILD_DIGITS: usize = 16;

static BINARY: OnceLock<PathBuf> = OnceLock::new();

/// Returns the `mesh` binary, running cargo at most once per test process.
///
/// # Panics
/// Panics if it cannot be built.
pub fn mesh() -> &'static Path {
    BINARY.get_or_init(|| find().expect("the mesh binary exists or can be built"))
}

/// Makes [`mesh`] return this binary, whatever `MESH_BIN` names.
///
/// # Errors
/// Fails if another binary is already in use.
pub fn use_binary(path: &Path) -> Result<()> {
    let used = BINARY.get_or_init(|| path.to_owned());
    ensure!(used == path, "{} is already in use", used.display());
    Ok(())
}

/// Returns the example app, building it unless it is next to `mesh`.
///
/// # Errors
/// Fails if it cannot be built.
pub fn hello() -> Result<PathBuf> {
    beside("hello")
}

/// Returns the kubectl plugin.
///
/// # Errors
/// Fails if it cannot be built.
pub fn plugin() -> Result<PathBuf> {
    beside("kubectl-mesh")
}

/// Returns the package builder.
///
/// # Errors
/// Fails if it cannot be built.
pub fn packager() -> Result<PathBuf> {
    beside("packager")
}

/// Returns the test CSI driver.
///
/// # Errors
/// Fails if it cannot be built.
pub fn volume_driver() -> Result<PathBuf> {
    beside("csi-driver")
}

/// Returns the test DRA driver.
///
/// # Errors
/// Fails if it cannot be built.
pub fn device_driver() -> Result<PathBuf> {
    beside("dra-driver")
}

fn beside(name: &str) -> Result<PathBuf> {
    let beside = mesh().with_file_name(name);
    if !beside.is_file() {
        let (target, profile) = target_and_profile(&std::env::current_exe()?)
            .context("the test binary is not in <target>/<profile>/deps")?;
        build(&target, &profile, name)?;
        return Ok(target.join(&profile).join(name));
    }
    Ok(beside)
}

/// Writes a copy of the binary with a different data plane build ID, so that each replaces the other's data plane.
///
/// # Errors
/// Fails if the binary contains no build ID or the copy cannot be written.
pub fn copy_with_other_build_id(copy: &Path) -> Result<()> {
    let mut bytes = std::fs::read(mesh())?;
    let version = concat!(env!("CARGO_PKG_VERSION"), "-").as_bytes();
    let named: Vec<usize> = (0..bytes.len()).filter(|at| starts_with_build_id(&bytes[*at..], version)).collect();
    ensure!(!named.is_empty(), "{} contains no data plane build ID", mesh().display());
    named.into_iter().for_each(|at| bytes[at + version.len()..][..BUILD_DIGITS].rotate_left(1));
    std::fs::write(copy, bytes)?;
    std::fs::set_permissions(copy, std::fs::metadata(mesh())?.permissions())?;
    Ok(())
}

/// Returns whether the bytes start with a build ID: the version and a hash.
fn starts_with_build_id(bytes: &[u8], version: &[u8]) -> bool {
    let hash = bytes.strip_prefix(version).and_then(|rest| rest.get(..BUILD_DIGITS));
    hash.is_some_and(|hash| hash.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')))
}

fn find() -> Result<PathBuf> {
    if let Some(named) = std::env::var_os("MESH_BIN") {
        let path = PathBuf::from(named);
        ensure!(path.is_file(), "MESH_BIN={}: no such file", path.display());
        return Ok(path);
    }
    let test = std::env::current_exe()?;
    let (target, profile) = target_and_profile(&test).context("the test binary is not in <target>/<profile>/deps")?;
    build(&target, &profile, "mesh")?;
    Ok(target.join(&profile).join("mesh"))
}

/// Extracts both from a path like `<target>/<profile>/deps/<test>`.
fn target_and_profile(test: &Path) -> Option<(PathBuf, OsString)> {
    let profile = test.parent()?.parent()?;
    Some((profile.parent()?.to_owned(), profile.file_name()?.to_owned()))
}

fn build(target: &Path, profile: &std::ffi::OsStr, package: &str) -> Result<()> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let name = if profile == "debug" { "dev".into() } else { profile.to_owned() };
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "-p", package, "--target-dir"]).arg(target).arg("--profile").arg(name);
    command.current_dir(env!("CARGO_MANIFEST_DIR"));
    let status = command.status().context("cannot run cargo")?;
    ensure!(status.success(), "{package} does not build; set MESH_BIN to use a prebuilt binary");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derives_target_and_profile_from_path() {
        let found = target_and_profile(Path::new("/t/fast/deps/boot-1"));
        assert_eq!(found, Some(("/t".into(), "fast".into())));
    }
}
