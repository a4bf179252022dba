//! Tests that `mesh chaos power-cut` loses unsynced writes, and that a new image survives it.

use std::fs::{self, File};
use std::time::Duration;

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Program, Sandbox, mesh};

const BOOT_TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn imported_image_survives() -> Result<()> {
    let sandbox = Sandbox::with_disks("power-cut", 1)?;
    let chaos = |command: &str| {
        Program::new(mesh(), &format!("chaos {command} --name {}", sandbox.name)).limit(BOOT_TIMEOUT).run()?.prints(&[])
    };

    let synced = sandbox.node_dir("node-1").join("synced");
    let unsynced = synced.with_file_name("unsynced");
    fs::write(&synced, "data")?;
    File::open(&synced)?.sync_all()?;
    fs::write(&unsynced, "data")?;

    chaos("power-cut node-1")?;
    ensure!(fs::read(&synced)? == b"data", "a synced write was lost");
    ensure!(fs::read(&unsynced).unwrap_or_default() != b"data", "an unsynced write survived");

    chaos("heal")?;
    let kubectl = sandbox.newest("node-1");
    kubectl.becomes(
        &format!("run app --image={BUSYBOX} --restart=Never --command -- echo intact"),
        &["created"],
        BOOT_TIMEOUT,
    )?;
    kubectl.becomes("logs app", &["intact"], BOOT_TIMEOUT).map(drop)
}
