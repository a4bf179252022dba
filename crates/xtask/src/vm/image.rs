//! Builds the machine's disk image, kernel and initramfs, and reuses them until their scripts change.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use testkit::system;

/// The build stages: a name and a shell script that runs in the VM directory. The first takes several minutes.
const STAGES: [(&str, &str); 4] = [
    ("install", include_str!("install.sh")),
    ("extend", include_str!("extend.sh")),
    ("selinux", include_str!("selinux.sh")),
    ("configure", include_str!("configure.sh")),
];

/// Ensures that `dir` has an up-to-date `base.raw`, `vmlinuz` and `initrd`.
pub(super) fn ensure_built(dir: &Path) -> Result<()> {
    run_stages(dir, &STAGES)
}

/// Runs the first stage whose script has changed, and all later ones.
pub(super) fn run_stages(dir: &Path, stages: &[(&str, &str)]) -> Result<()> {
    fs::create_dir_all(dir)?;

    // A stamp holds the script that last succeeded.
    let stamp = |name: &str| dir.join(format!("{name}.done"));
    let is_current = |(name, script): &&(&str, &str)| fs::read_to_string(stamp(name)).is_ok_and(|done| done == *script);
    let outdated: Vec<_> = stages.iter().skip_while(is_current).collect();

    // If the build is interrupted, the later stages must not look current.
    for (name, _) in &outdated {
        fs::write(stamp(name), "")?;
    }

    for (name, script) in outdated {
        println!("building the machine's image: {name}");
        let file = dir.join(format!("{name}.sh"));
        fs::write(&file, script)?;

        // The mount namespace ensures that no mount outlives the script.
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-eu"]).arg(file).current_dir(dir).env("DEBIAN_FRONTEND", "noninteractive");
        system::run(&mut command)?;

        fs::write(stamp(name), script)?;
    }

    Ok(())
}
