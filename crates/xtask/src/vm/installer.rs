//! Runs the installer's test on a machine that does not have the package yet.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use testkit::image::Image;
use testkit::system;

use super::guest::Guest;

pub(super) const NAME: &str = "installer";

/// Provides the files that `installer.py` lists, and runs its stages.
pub(super) fn run(guest: &Guest, root: &Path, package: &Path) -> Result<()> {
    let dir = guest.shared(NAME);
    fs::create_dir_all(&dir)?;

    let files = [
        (package.to_owned(), "mesh.deb"),
        (root.join("packaging/install.sh"), "install.sh"),
        (root.join("docs/install/https.md"), "https.md"),
        (root.join("tests/cluster/tests/package/installer.py"), "installer.py"),
        (system::find("pebble").context("pebble is not installed")?, "pebble"),
    ];
    for (source, name) in files {
        fs::copy(&source, dir.join(name)).with_context(|| format!("cannot read {}", source.display()))?;
    }
    Image::busybox("docker.io/library/busybox:1.36")?.write(&dir.join("busybox.tar"))?;

    guest.run(
        "systemctl is-system-running --wait || true
        cp /share/installer/* /root/
        mv /usr/bin/kubectl /root/
        touch /root/disposable",
    )?;

    // Each command has its own timeout.
    for stage in ["rejects", "creates", "serves", "joins"] {
        guest.run(&format!("python3 /root/installer.py {stage}"))?;
    }

    Ok(())
}
