//! Runs `installer.py` on a fresh Debian machine that has neither containerd nor kubectl.

use std::path::Path;
use std::time::Duration;

use cluster::{Machine, clients, mesh, step};
use testkit::image::Image;

/// How long one stage of the script may take on a busy machine.
const STAGE_LIMIT: Duration = Duration::from_secs(400);

#[test]
fn one_line_leads_to_an_application_on_https() {
    let machine = Machine::boot("installer", 8).unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");

    let package = machine.root().join("mesh.deb");
    std::fs::rename(super::pack(mesh(), machine.root()).unwrap(), &package).unwrap();
    let kubectl = machine.root().join("kubectl");
    std::fs::copy(&clients().last().unwrap().path, &kubectl).unwrap();
    let image = machine.root().join("busybox.tar");
    Image::busybox("docker.io/library/busybox:1.36").unwrap().write(&image).unwrap();

    let files = [
        package,
        kubectl,
        image,
        "/usr/bin/pebble".into(),
        root.join("packaging/install.sh"),
        root.join("docs/install/https.md"),
        root.join("tests/cluster/tests/package/installer.py"),
    ];
    for file in files {
        machine.copy(&file).unwrap();
    }

    // The installer cannot reach Debian's archive from the machine's network, so it gets containerd from apt's cache.
    machine.apt("update").unwrap();
    machine.apt("install -y --no-install-recommends curl python3").unwrap();
    machine.apt("install -y --no-install-recommends --download-only containerd runc nftables").unwrap();
    machine.run("! which containerd && touch /root/disposable").unwrap().run().unwrap().prints(&[]).unwrap();

    for stage in ["rejects", "creates", "serves", "joins"] {
        step(stage, || {
            let script = machine.run(&format!("python3 /root/installer.py {stage}"))?;
            script.limit(STAGE_LIMIT).run()?.prints(&[]).map(drop)
        });
    }
}
