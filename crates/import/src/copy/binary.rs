//! Finds the files with which this binary runs in any container: itself, its libraries and the dynamic loader.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::Command;

pub(super) const PROGRAM: &str = "mesh";
pub(super) const LOADER: &str = "ld.so";

/// Returns each file's path, by the name that it needs in the container.
pub(super) fn files() -> io::Result<BTreeMap<String, PathBuf>> {
    let program = PathBuf::from("/proc/self/exe");

    // With this variable, glibc's loader lists the libraries instead of running the binary, as it does for `ldd`.
    let listing = Command::new(&program).arg("--version").env("LD_TRACE_LOADED_OBJECTS", "1").output()?;

    let mut files: BTreeMap<_, _> = String::from_utf8_lossy(&listing.stdout).lines().filter_map(library).collect();
    files.insert(PROGRAM.to_owned(), program);
    Ok(files)
}

fn library(line: &str) -> Option<(String, PathBuf)> {
    let (library, _address) = line.trim().rsplit_once(" (0x")?;
    let (name, path) = library.split_once(" => ").unwrap_or((library, library));

    // The loader is listed by its path, after any preloaded libraries. The vDSO has no file.
    let name = if name.starts_with('/') { LOADER } else { name };
    path.starts_with('/').then(|| (name.to_owned(), path.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_loaders_listing() {
        let cases = [
            ("\tlinux-vdso.so.1 (0x7f)", None),
            ("\tlibc.so.6 => /my libs/libc-2.34.so (0x7f)", Some(("libc.so.6", "/my libs/libc-2.34.so"))),
            ("\t/lib/ld-linux-aarch64.so.1 (0x7f)", Some((LOADER, "/lib/ld-linux-aarch64.so.1"))),
            ("\t/lib64/ld.so.2 => /usr/lib64/ld.so.2 (0x7f)", Some((LOADER, "/usr/lib64/ld.so.2"))),
            ("mesh 0.3.0", None),
        ];

        for (line, expected) in cases {
            assert_eq!(library(line), expected.map(|(name, path)| (name.into(), path.into())), "{line}");
        }
    }
}
