//! Builds packages for Fedora, Red Hat, SUSE and related distributions.

use anyhow::Result;
use rpm::{BuildConfig, CompressionWithLevel, Dependency, FileOptions, PackageBuilder};

use crate::contents::{Contents, DOC_DIR, File};
use crate::{DESCRIPTION, MAINTAINER, Release, SUMMARY};

/// The same dependencies as the Debian package, under their Fedora and Red Hat names. Docker's `containerd.io` provides
/// the first two. SUSE packages with other names also provide these.
const REQUIRES: &[&str] = &["containerd", "runc", "nftables", "iproute", "ca-certificates"];

/// The SELinux types for containers. It is only recommended, because it would install a policy on hosts without one.
const SELINUX_POLICY: &str = "container-selinux";

/// Paths that differ from Debian's.
const PATH_OVERRIDES: &[(&str, &str)] = &[("usr/share/zsh/vendor-completions/", "usr/share/zsh/site-functions/")];

/// Returns the package's file name.
pub(crate) fn name(release: &Release) -> String {
    format!("mesh-{}-1.{}.rpm", release.version, release.processor)
}

/// Builds the package.
pub(crate) fn package(release: &Release, contents: &Contents) -> Result<Vec<u8>> {
    let config = BuildConfig::v4().source_date(release.time).compression(CompressionWithLevel::Gzip(9));
    let mut package = PackageBuilder::new("mesh", &release.version, "Apache-2.0", &release.processor, SUMMARY);
    package.using_config(config).description(DESCRIPTION).packager(MAINTAINER).build_host("localhost");

    for dependency in REQUIRES {
        package.requires(Dependency::any(*dependency));
    }
    package.requires(Dependency::any("libc.so.6(GLIBC_2.34)(64bit)"));
    package.recommends(Dependency::any(SELINUX_POLICY));

    // A directory that only this package uses needs an owner, or it would remain after removal.
    for dir in contents.dirs().iter().filter(|dir| dir.starts_with(DOC_DIR)) {
        package.with_dir_entry(FileOptions::dir(format!("/{dir}")))?;
    }
    for file in &contents.files {
        package.with_file_contents(file.content.clone(), options(file))?;
    }

    let scripts = &contents.scripts;
    // rpm passes the number of versions that remain, which is 0 on removal.
    let removing = format!("[ \"$1\" -eq 0 ] || exit 0\n{}", scripts.removing);
    package.post_install_script(scripts.installed.as_str());
    package.pre_uninstall_script(removing).post_uninstall_script(scripts.removed.as_str());

    let mut bytes = Vec::new();
    package.build()?.write(&mut bytes)?;
    Ok(bytes)
}

fn options(file: &File) -> rpm::FileOptions {
    let mode = u16::try_from(file.mode).unwrap_or(0o644);
    let path = PATH_OVERRIDES.iter().fold(file.path.clone(), |path, (debian, here)| path.replace(debian, here));
    let options = FileOptions::new(format!("/{path}")).permissions(mode);
    if file.is_config() { options.config().noreplace().into() } else { options.into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_lists_files_and_is_reproducible() {
        let (release, mut contents) = crate::sample();
        contents.files.push(File::new(format!("{DOC_DIR}/docs/README.md"), 0o644, Vec::new()));

        let bytes = package(&release, &contents).expect("packed");
        assert_eq!(bytes, package(&release, &contents).expect("packed"));
        let read = rpm::Package::parse(&mut bytes.as_slice()).expect("a package");
        let paths = read.metadata.get_file_paths().expect("paths");
        assert_eq!(paths.len(), 5, "expected three files and the manual's two directories: {paths:?}");
        assert_eq!(name(&release), "mesh-1.2.3-1.x86_64.rpm");
    }
}
