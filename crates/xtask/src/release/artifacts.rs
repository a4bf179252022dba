//! Collects the packages and clients of several platforms in one directory, checks them, and lists their checksums.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::system;

use crate::package::CLIENT;

const CHECKSUMS: &str = "SHA256SUMS";

/// The minor version of glibc 2 that the packages declare as their dependency.
const DECLARED_GLIBC: u32 = 34;

/// Verifies the files that the checksums in `source` list, and copies them.
pub(super) fn collect(source: &Path, version: &str, destination: &Path) -> Result<()> {
    let checksums = fs::read_to_string(source.join(CHECKSUMS)).context(CHECKSUMS)?;
    system::output(Command::new("sha256sum").args(["--check", "--strict", CHECKSUMS]).current_dir(source))?;

    let prefixes = [format!("mesh-{version}-"), format!("mesh_{version}_"), format!("{CLIENT}-{version}-")];
    for line in checksums.lines() {
        // On Windows, sha256sum marks each file as binary with an asterisk.
        let fields = line.split_once("  ").or_else(|| line.split_once(" *"));
        let (_, name) = fields.with_context(|| format!("{CHECKSUMS} has a line without a file name: {line}"))?;

        let has_version = prefixes.iter().any(|prefix| name.starts_with(prefix));
        ensure!(has_version && !name.contains('/'), "{name} is not a package of version {version}");
        ensure!(!destination.join(name).exists(), "another directory also has {name}");

        fs::copy(source.join(name), destination.join(name))?;
    }

    Ok(())
}

/// Returns the names of the client's files in `dir`.
pub(super) fn clients(dir: &Path) -> Result<Vec<String>> {
    let mut names = file_names(dir)?;
    names.retain(|name| name.starts_with(CLIENT));
    Ok(names)
}

/// Fails if a Linux binary needs a newer glibc than the packages declare. They would install, but not run.
pub(super) fn check_glibc(dir: &Path) -> Result<()> {
    let binary = dir.join("mesh");

    for name in file_names(dir)? {
        let Some(top) = name.strip_suffix(".tar.gz") else { continue };

        let mut tar = Command::new("tar");
        tar.args(["-xzOf", &name, &format!("{top}/usr/bin/mesh")]).current_dir(dir);
        system::run(tar.stdout(File::create(&binary)?))?;
        check_glibc_of(&binary, &name)?;
        fs::remove_file(&binary)?;
    }

    for name in clients(dir)?.iter().filter(|name| name.ends_with("-linux")) {
        check_glibc_of(&dir.join(name), name)?;
    }

    Ok(())
}

fn check_glibc_of(binary: &Path, name: &str) -> Result<()> {
    let needed = needed_glibc(&system::output(Command::new("readelf").arg("--version-info").arg(binary))?);
    ensure!(needed <= DECLARED_GLIBC, "{name} needs glibc 2.{needed}, not 2.{DECLARED_GLIBC}; build it on Debian 12");
    Ok(())
}

/// Returns the highest minor version of glibc in the output of `readelf --version-info`.
fn needed_glibc(versions: &str) -> u32 {
    let minors = versions.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_2.")?.parse().ok());
    minors.max().unwrap_or_default()
}

/// Writes the checksums of all files in `dir`.
pub(super) fn write_checksums(dir: &Path) -> Result<()> {
    let checksums = system::output(Command::new("sha256sum").args(file_names(dir)?).current_dir(dir))?;
    Ok(fs::write(dir.join(CHECKSUMS), checksums)?)
}

fn file_names(dir: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }

    names.retain(|name| name != CHECKSUMS);
    names.sort();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use tempfile::{TempDir, tempdir};

    use super::*;

    fn packages(name: &str) -> TempDir {
        let dir = tempdir().unwrap();
        fs::write(dir.path().join(name), name).unwrap();
        write_checksums(dir.path()).unwrap();
        dir
    }

    #[test]
    fn only_intact_packages_of_the_version_are_collected() {
        let release = tempdir().unwrap();
        let names = ["kubectl-mesh-1.0.1-aarch64-macos", "mesh-1.0.1-1.aarch64.rpm", "mesh_1.0.1_amd64.deb"];
        for name in names {
            collect(packages(name).path(), "1.0.1", release.path()).unwrap();
        }

        let damaged = packages("mesh_1.0.1_arm64.deb");
        fs::write(damaged.path().join("mesh_1.0.1_arm64.deb"), "").unwrap();
        let cases = [
            (damaged, "sha256sum failed"),
            (packages("mesh_1.0.10_arm64.deb"), "not a package of version"),
            (packages("kubectl-mesh-1.0.10-x86_64-linux"), "not a package of version"),
            (packages(names[0]), "another directory"),
            (tempdir().unwrap(), CHECKSUMS),
        ];
        for (source, expected) in cases {
            let error = collect(source.path(), "1.0.1", release.path()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }

        assert_eq!(file_names(release.path()).unwrap(), names);
        assert_eq!(clients(release.path()).unwrap(), names[..1]);
    }

    #[test]
    fn checksums_from_windows_are_understood() {
        let name = "kubectl-mesh-1.0.1-x86_64-windows.exe";
        let source = packages(name);
        let checksums = source.path().join(CHECKSUMS);
        fs::write(&checksums, fs::read_to_string(&checksums).unwrap().replace("  ", " *")).unwrap();

        let release = tempdir().unwrap();
        collect(source.path(), "1.0.1", release.path()).unwrap();

        assert_eq!(file_names(release.path()).unwrap(), [name]);
    }

    #[test]
    fn glibc_versions_are_compared_as_numbers() {
        assert_eq!(needed_glibc("Name: GLIBC_2.2.5\nName: GLIBC_2.39 Flags: none\nName: GLIBC_2.9\nName: GCC_4.2"), 39);
    }
}
