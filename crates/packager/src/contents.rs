//! The installed files and their paths, which are the same in every package format.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// The binary's path in the checkout's systemd units, and its path in packages.
const BINARY_PATHS: (&str, &str) = ("/usr/local/bin/mesh", "/usr/bin/mesh");

/// Files from the checkout: source and destination.
const FILES: &[(&str, &str)] = &[
    ("packaging/mesh.service", "usr/lib/systemd/system/mesh.service"),
    ("packaging/mesh-dataplane.service", "usr/lib/systemd/system/mesh-dataplane.service"),
    ("packaging/package/modules.conf", "usr/lib/modules-load.d/mesh.conf"),
    ("packaging/package/sysctl.conf", "usr/lib/sysctl.d/60-mesh.conf"),
    ("packaging/package/settings", "etc/default/mesh"),
    ("LICENSE", "usr/share/doc/mesh/copyright"),
];

/// Where the documents are installed. They keep their paths below it, because messages and links name those.
pub(crate) const DOC_DIR: &str = "usr/share/doc/mesh";

/// The manual, and the files and directories that it links to.
const DOCUMENTS: &[&str] = &[
    "README.md",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "SECURITY.md",
    "LICENSE",
    "Dockerfile",
    "docker-compose.yml",
    "docs",
    "examples",
];

/// Other files in those directories are source code, or something that a developer left behind, such as a kubeconfig.
const DOCUMENT_EXTENSIONS: &[&str] = &["md", "png", "svg", "yaml", "yml"];

/// Shell completions: shell and destination.
const COMPLETIONS: &[(&str, &str)] = &[
    ("bash", "usr/share/bash-completion/completions/mesh"),
    ("zsh", "usr/share/zsh/vendor-completions/_mesh"),
    ("fish", "usr/share/fish/vendor_completions.d/mesh.fish"),
];

/// A file to install.
#[derive(Clone, Debug)]
pub(crate) struct File {
    /// The path, without a leading slash.
    pub(crate) path: String,
    /// The permissions.
    pub(crate) mode: u32,
    /// The contents.
    pub(crate) content: Vec<u8>,
}

impl File {
    pub(crate) fn new(path: impl Into<String>, mode: u32, content: Vec<u8>) -> Self {
        Self { path: path.into(), mode, content }
    }

    /// Returns whether it is a configuration file, which upgrades must preserve.
    pub(crate) fn is_config(&self) -> bool {
        self.path.starts_with("etc/")
    }
}

/// The maintainer scripts, as shell code without a shebang.
#[derive(Clone, Debug)]
pub(crate) struct Scripts {
    /// Runs after an install or upgrade.
    pub(crate) installed: String,
    /// Runs before removal.
    pub(crate) removing: String,
    /// Runs after removal.
    pub(crate) removed: String,
    /// Runs before removal, in formats that support a later purge.
    pub(crate) keeping: String,
    /// Runs after a purge.
    pub(crate) purged: String,
}

/// All contents of a package, sorted by path.
#[derive(Clone, Debug)]
pub(crate) struct Contents {
    pub(crate) files: Vec<File>,
    pub(crate) scripts: Scripts,
}

impl Contents {
    /// Reads the checkout at `root`, and runs the binary to generate completions and manual pages.
    ///
    /// # Errors
    /// Fails if a file is missing or the binary cannot run on this machine.
    pub(crate) fn gather(root: &Path, binary: &Path, native: Option<&Path>) -> Result<Self> {
        let native = native.unwrap_or(binary);
        let mut files = vec![File::new("usr/bin/mesh", 0o755, read(binary)?)];
        for (from, to) in FILES {
            let text = String::from_utf8(read(&root.join(from))?)?.replace(BINARY_PATHS.0, BINARY_PATHS.1);
            files.push(File::new(*to, 0o644, text.into_bytes()));
        }
        for (shell, to) in COMPLETIONS {
            files.push(File::new(*to, 0o644, run_binary(native, &["completion", shell])?));
        }
        for path in DOCUMENTS {
            files.extend(documents(root, Path::new(path))?);
        }
        files.extend(man_pages(native)?);
        files.sort_by(|one, other| one.path.cmp(&other.path));

        let script =
            |name: &str| Ok::<_, anyhow::Error>(String::from_utf8(read(&root.join("packaging/package").join(name))?)?);
        let scripts = Scripts {
            installed: script("installed.sh")?,
            removing: script("removing.sh")?,
            removed: script("removed.sh")?,
            keeping: script("keeping.sh")?,
            purged: script("purged.sh")?,
        };

        Ok(Self { files, scripts })
    }

    /// Returns the directories that contain the files, parents first.
    pub(crate) fn dirs(&self) -> Vec<String> {
        let parents = self.files.iter().flat_map(|file| Path::new(&file.path).ancestors().skip(1));
        let mut dirs: Vec<String> = parents.map(|path| path.display().to_string()).collect();
        dirs.retain(|dir| !dir.is_empty());
        dirs.sort();
        dirs.dedup();
        dirs
    }
}

/// Returns the documents at or below `path`, which is relative to `root`.
fn documents(root: &Path, path: &Path) -> Result<Vec<File>> {
    let source = root.join(path);
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let mut files = Vec::new();

    if source.is_dir() {
        for entry in fs::read_dir(&source)? {
            files.extend(documents(root, &path.join(entry?.file_name()))?);
        }
    } else if DOCUMENT_EXTENSIONS.contains(&extension) || DOCUMENTS.iter().any(|listed| path == Path::new(listed)) {
        files.push(File::new(format!("{DOC_DIR}/{}", path.display()), 0o644, read(&source)?));
    }

    Ok(files)
}

fn man_pages(binary: &Path) -> Result<Vec<File>> {
    let dir = tempfile::tempdir()?;
    run_binary(binary, &["manual", &dir.path().display().to_string()])?;

    let pages = fs::read_dir(dir.path())?.map(|page| {
        let page = page?;
        let name = page.file_name().display().to_string();
        Ok(File::new(format!("usr/share/man/man1/{name}"), 0o644, read(&page.path())?))
    });
    pages.collect()
}

fn run_binary(binary: &Path, arguments: &[&str]) -> Result<Vec<u8>> {
    let binary = fs::canonicalize(binary).with_context(|| format!("cannot find {}", binary.display()))?;
    let output = Command::new(&binary).args(arguments).output();
    let output = output.with_context(|| {
        format!("cannot run {} on this machine: pass a native binary with --native", binary.display())
    })?;

    ensure!(
        output.status.success(),
        "mesh {} failed: {}",
        arguments.join(" "),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_keeps_the_paths_that_messages_cite() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let contents = Contents::gather(&root, Path::new("/bin/true"), None).expect("the contents");
        let paths: Vec<&str> = contents.files.iter().map(|file| file.path.as_str()).collect();

        assert!(paths.contains(&"usr/share/doc/mesh/docs/operate/quorum-loss.md"), "{paths:?}");
        assert!(!paths.contains(&"usr/share/doc/mesh/examples/app/Cargo.toml"));
    }

    #[test]
    fn links_in_the_manual_lead_to_packaged_files() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let contents = Contents::gather(&root, Path::new("/bin/true"), None).expect("the contents");
        let installed = tempfile::tempdir().expect("a directory");
        for file in &contents.files {
            let path = installed.path().join(&file.path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs::write(path, "").expect("written");
        }

        for page in contents.files.iter().filter(|file| file.path.ends_with(".md")) {
            let text = String::from_utf8_lossy(&page.content);
            let links = text.split("](").skip(1).filter_map(|rest| rest.split([')', '#']).next());

            for link in links.filter(|link| !link.is_empty() && !link.contains("://")) {
                assert!(installed.path().join(&page.path).with_file_name(link).exists(), "{}: {link}", page.path);
            }
        }
    }

    #[test]
    fn parent_directories_come_first() {
        let (_, contents) = crate::sample();
        assert_eq!(contents.dirs(), ["etc", "etc/default", "usr", "usr/bin"]);
    }
}
