//! Builds packages for Debian and Ubuntu. See deb(5) and <https://www.debian.org/doc/debian-policy/>.

use anyhow::Result;

use crate::contents::{Contents, File};
use crate::{DESCRIPTION, MAINTAINER, Release, SUMMARY, tarball};

/// A node's runtime dependencies: a C library no newer than Debian 12's, and the container and network tools.
const DEPENDS: &str =
    "libc6 (>= 2.34), containerd (>= 1.6) | containerd.io, runc | containerd.io, nftables, iproute2, ca-certificates";

/// Returns the package's file name.
pub(crate) fn name(release: &Release) -> String {
    format!("mesh_{}_{}.deb", release.version, architecture(release))
}

fn architecture(release: &Release) -> &str {
    match release.processor.as_str() {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Builds the package.
pub(crate) fn package(release: &Release, contents: &Contents) -> Result<Vec<u8>> {
    let control = tarball::archive(release.time, &[], &control(release, contents))?;
    let data = tarball::archive(release.time, &contents.dirs(), &contents.files)?;

    let mut package = ar::Builder::new(Vec::new());
    for (name, bytes) in [("debian-binary", b"2.0\n".to_vec()), ("control.tar.gz", control), ("data.tar.gz", data)] {
        let mut header = ar::Header::new(name.into(), bytes.len() as u64);
        header.set_mode(0o100_644);
        header.set_mtime(release.time.into());
        package.append(&header, bytes.as_slice())?;
    }

    Ok(package.into_inner()?)
}

fn control(release: &Release, contents: &Contents) -> Vec<File> {
    let size: usize = contents.files.iter().map(|file| file.content.len()).sum();
    let control_fields = format!(
        "Package: mesh\nVersion: {}\nArchitecture: {}\nMaintainer: {MAINTAINER}\nInstalled-Size: {}\nDepends: {DEPENDS}\n\
         Section: admin\nPriority: optional\nDescription: {SUMMARY}\n {DESCRIPTION}\n",
        release.version,
        architecture(release),
        size.div_ceil(1024),
    );

    let config_files = contents.files.iter().filter(|file| file.is_config()).map(|file| format!("/{}\n", file.path));
    let scripts = &contents.scripts;
    // dpkg passes the reason as the first argument. An upgrade removes the old files but not the package.
    let removing = format!("[ \"$1\" = remove ] || exit 0\n{}{}", scripts.removing, scripts.keeping);
    let removed = format!("{}[ \"$1\" = purge ] || exit 0\n{}", scripts.removed, scripts.purged);

    let text = |name: &str, text: String| File::new(name, 0o644, text.into_bytes());
    let script = |name: &str, text: &str| File::new(name, 0o755, format!("#!/bin/sh\nset -e\n{text}").into_bytes());
    vec![
        text("control", control_fields),
        text("conffiles", config_files.collect()),
        script("postinst", &scripts.installed),
        script("prerm", &removing),
        script("postrm", &removed),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_has_three_members_in_order() {
        let (release, contents) = crate::sample();
        let bytes = package(&release, &contents).expect("packed");
        let mut archive = ar::Archive::new(bytes.as_slice());
        let mut names = Vec::new();
        while let Some(entry) = archive.next_entry() {
            names.push(String::from_utf8_lossy(entry.expect("an entry").header().identifier()).into_owned());
        }
        assert_eq!(names, ["debian-binary", "control.tar.gz", "data.tar.gz"]);
        assert_eq!(name(&release), "mesh_1.2.3_amd64.deb");
    }

    #[test]
    fn only_purge_removes_data() {
        let (release, contents) = crate::sample();
        let control = control(&release, &contents);
        let output = |script: &str, reason: &str| {
            let script = control.iter().find(|file| file.path == script).expect("a script");
            let text = String::from_utf8_lossy(&script.content).into_owned();
            let output =
                std::process::Command::new("sh").args(["-c", &text, "dpkg", reason]).output().expect("it runs");
            String::from_utf8_lossy(&output.stdout).split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert_eq!([output("prerm", "upgrade"), output("prerm", "remove")], ["", "removing keeping"]);
        assert_eq!([output("postrm", "remove"), output("postrm", "purge")], ["removed", "removed purged"]);
    }

    #[test]
    fn upgrade_preserves_config_files() {
        let (release, contents) = crate::sample();
        let control = control(&release, &contents);
        let config_files = control.iter().find(|file| file.path == "conffiles").expect("a list");
        assert_eq!(config_files.content, b"/etc/default/mesh\n");
    }
}
