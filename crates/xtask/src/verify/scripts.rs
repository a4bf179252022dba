//! Lints every shell script and Python file in the repository, except for a few old ones.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use testkit::system::{find, run};

use crate::{prerequisites, workspace};

/// The scripts that are older than the linters. Do not add to this list.
const EXEMPT: &[&str] = &[
    "net/pod/examples/overlay.sh",
    "packaging/docker/build.sh",
    "packaging/package/installed.sh",
    "packaging/package/keeping.sh",
    "packaging/package/purged.sh",
    "packaging/package/removed.sh",
    "packaging/package/removing.sh",
    "tests/cluster/src/machine/boot.sh",
    "tests/cluster/tests/metrics/adapter.py",
    "tests/cluster/tests/python/client.py",
    "tests/cluster/tests/ui/browser.py",
    "tests/cluster/tests/ui/steps.py",
];

pub(super) fn shellcheck() -> Result<()> {
    if find("shellcheck").is_none() {
        return prerequisites::skip("the shell check needs shellcheck");
    }

    let root = workspace::root()?;
    run(Command::new("shellcheck").arg(".ci/run").args(scripts(&root, "sh")?).current_dir(root))
}

/// The Python files are tests, so they get no type check.
pub(super) fn ruff() -> Result<()> {
    if find("ruff").is_none() {
        return prerequisites::skip("the Python check needs ruff");
    }

    let root = workspace::root()?;
    run(Command::new("ruff").args(["check", "--no-cache"]).args(scripts(&root, "py")?).current_dir(root))
}

/// Returns the files with this extension that are not exempt, relative to the root.
fn scripts(root: &Path, extension: &str) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let mut directories = vec![root.to_owned()];

    while let Some(directory) = directories.pop() {
        for entry in directory.read_dir().with_context(|| format!("cannot read {}", directory.display()))? {
            let entry = entry?;
            let path = entry.path();
            let name = entry.file_name().to_string_lossy().into_owned();

            if entry.file_type()?.is_dir() {
                let is_generated = name == ".git" || name == "target" || name.starts_with("target-");
                directories.extend((!is_generated).then_some(path));
            } else if path.extension().is_some_and(|end| end == extension) {
                found.push(path.strip_prefix(root)?.to_string_lossy().into_owned());
            }
        }
    }

    found.retain(|script| !EXEMPT.contains(&script.as_str()));
    found.sort();
    ensure!(!found.is_empty(), "there are no .{extension} files in {}", root.display());
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_script_is_linted_unless_it_is_exempt_or_generated() {
        let root = tempfile::tempdir().unwrap();
        for file in ["packaging/new.sh", "packaging/docker/build.sh", "target/tool.sh", "tests/new.py"] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }

        assert_eq!(scripts(root.path(), "sh").unwrap(), ["packaging/new.sh"]);
    }

    #[test]
    fn every_exempt_script_exists() {
        let root = workspace::root().unwrap();
        for script in EXEMPT {
            assert!(root.join(script).is_file(), "{script}");
        }
    }
}
