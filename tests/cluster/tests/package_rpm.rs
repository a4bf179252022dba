//! Tests the RPM package in a private root and database: its dependencies, its files, and the systemd calls of its
//! scripts on install, upgrade and removal. `package.rs` tests the same with a running node.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster::{Program, ProgramOutput, mesh, packager, step};

/// The dependencies, under their Fedora, Red Hat and Docker names.
const NEEDED: &[&str] =
    &["containerd", "runc", "nftables", "iproute", "ca-certificates", "libc.so.6(GLIBC_2.34)(64bit)", "/bin/sh"];

/// The spec of a stub package that provides all of them.
const STAND_IN: &str = "Name: others\nVersion: 1\nRelease: 1\nSummary: s\nLicense: MIT\nBuildArch: noarch\n";

/// The paths of Debian's busybox-static, in different releases.
const BUSYBOX: [&str; 2] = ["/bin/busybox", "/usr/bin/busybox"];

/// The busybox applets that the scripts call.
const CALLED: [&str; 6] = ["sh", "rm", "mkdir", "ln", "cp", "echo"];

/// A root directory for rpm.
struct Root(tempfile::TempDir);

impl Root {
    /// Creates a root with a shell and a `systemctl` stub that logs its arguments.
    fn make() -> Result<Self> {
        let root = Self(tempfile::tempdir()?);
        for dir in ["bin", "usr/bin", "run/systemd/system"] {
            fs::create_dir_all(root.path(dir))?;
        }
        let busybox = BUSYBOX.iter().find(|path| Path::new(path).exists()).context("busybox-static is missing")?;
        fs::copy(busybox, root.path("bin/busybox"))?;
        CALLED.iter().try_for_each(|name| symlink("busybox", root.path("bin").join(name)))?;
        let systemctl = root.path("usr/bin/systemctl");
        fs::write(&systemctl, "#!/bin/sh\necho $* >> /asked\n")?;
        fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755))?;
        Ok(root)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn rpm(&self, arguments: &str, package: &Path) -> Result<ProgramOutput> {
        let program = Program::new(Path::new("rpm"), "--force-debian --root").arg(self.0.path());
        arguments.split(' ').fold(program, Program::arg).arg(package).run()
    }

    /// Returns the `systemctl` calls since the last check.
    fn systemctl_calls(&self) -> Result<String> {
        let systemctl_calls = fs::read_to_string(self.path("asked"))?;
        fs::remove_file(self.path("asked"))?;
        Ok(systemctl_calls)
    }
}

/// Builds the package of a version, with a small stand-in for the binary.
fn pack(dir: &Path, version: &str) -> Result<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let program = Program::new(&packager()?, "--time 1700000000 --binary /bin/true --version").arg(version);
    program
        .arg("--native")
        .arg(mesh())
        .arg("--root")
        .arg(root)
        .arg("--output")
        .arg(dir)
        .run()?
        .prints(&[".deb", ".rpm", ".tar.gz"])?;
    let files = fs::read_dir(dir)?.flatten().map(|file| file.path());
    let of_version = |path: &PathBuf| path.to_string_lossy().ends_with(&format!("mesh-{version}-1.x86_64.rpm"));
    files.into_iter().find(of_version).context("no RPM package of this version was built")
}

fn stand_in(dir: &Path) -> Result<PathBuf> {
    let spec = dir.join("others.spec");
    let provided: String = NEEDED.iter().map(|name| format!("Provides: {name}\n")).collect();
    fs::write(&spec, format!("{STAND_IN}{provided}%description\nd\n%files\n"))?;
    let program = Program::new(Path::new("rpmbuild"), "-bb --define").arg(format!("_topdir {}", dir.display()));
    program.arg(&spec).run()?.prints(&[])?;
    Ok(dir.join("RPMS/noarch/others-1-1.noarch.rpm"))
}

#[test]
fn rpm_installs_upgrades_and_uninstalls() {
    let dir = tempfile::tempdir().unwrap();
    let root = Root::make().unwrap();
    let [first, second] = ["1.0.0", "1.1.0"].map(|version| pack(dir.path(), version).unwrap());
    let settings = root.path("etc/default/mesh");

    step("rpm reports missing dependencies", || root.rpm("-i", &first)?.fails_with(NEEDED).map(drop));
    step("the package installs and starts nothing", || {
        root.rpm("-i", &stand_in(dir.path())?)?.prints(&[])?;
        root.rpm("-i", &first)?.prints(&[])?;
        let systemctl_calls = root.systemctl_calls()?;
        ensure!(systemctl_calls.contains("daemon-reload") && !systemctl_calls.contains("enable"), "{systemctl_calls}");
        for file in ["usr/bin/mesh", "usr/lib/systemd/system/mesh.service", "usr/share/zsh/site-functions/_mesh"] {
            ensure!(root.path(file).is_file(), "{file} is missing");
        }
        let unit = fs::read_to_string(root.path("usr/lib/systemd/system/mesh.service"))?;
        ensure!(unit.contains("ExecStart=/usr/bin/mesh up"), "{unit}");
        Ok(())
    });
    step("an upgrade keeps settings and restarts running services", || {
        fs::write(&settings, "NODE_FLAGS=--name mine\n")?;
        root.rpm("-U", &second)?.prints(&[])?;
        let systemctl_calls = root.systemctl_calls()?;
        ensure!(
            systemctl_calls.contains("try-restart mesh.service") && !systemctl_calls.contains("disable"),
            "{systemctl_calls}"
        );
        ensure!(fs::read_to_string(&settings)?.contains("mine"), "settings were overwritten");
        root.rpm("-q", Path::new("mesh"))?.prints(&["mesh-1.1.0-1"]).map(drop)
    });
    step("after an erase, the files are gone and the data remains", || {
        fs::create_dir_all(root.path("var/lib/mesh"))?;
        root.rpm("-e", Path::new("mesh"))?.prints(&[])?;
        let systemctl_calls = root.systemctl_calls()?;
        ensure!(systemctl_calls.contains("disable --now mesh.service"), "{systemctl_calls}");
        for gone in ["usr/bin/mesh", "usr/share/doc/mesh", "etc/default/mesh"] {
            ensure!(!root.path(gone).exists(), "{gone} is left");
        }
        // The user's configuration and data are preserved.
        ensure!(
            root.path("etc/default/mesh.rpmsave").exists() && root.path("var/lib/mesh").exists(),
            "data was removed"
        );
        Ok(())
    });
}
