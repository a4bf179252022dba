//! Reads the container labels of the host's SELinux policy. All methods block.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use super::{Context, SeLinuxLabels};

/// The kernel rejects a write to this file unless it is a valid context.
const VALIDATOR: &str = "sys/fs/selinux/context";

/// The loaded policy.
#[derive(Debug)]
pub(crate) struct Policy {
    root: PathBuf,
}

impl Policy {
    /// Returns `None` if SELinux is disabled. `root` is `/` except in tests.
    pub(crate) fn detect(root: &Path) -> io::Result<Option<Self>> {
        match OpenOptions::new().write(true).open(root.join(VALIDATOR)) {
            Ok(_) => Ok(Some(Self { root: root.to_owned() })),
            // A read-only selinuxfs tells the processes in a container not to use SELinux.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ReadOnlyFilesystem) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the default labels, or `None` if the policy has no types for containers.
    pub(crate) fn container_labels(&self) -> io::Result<Option<SeLinuxLabels>> {
        let config = self.read("etc/selinux/config")?;
        let name = setting(&config, "SELINUXTYPE").unwrap_or("targeted");

        // container-selinux installs the first file. The second can name types whose module is not loaded.
        for path in ["usr/share/containers/selinux/contexts", &format!("etc/selinux/{name}/contexts/lxc_contexts")] {
            if let Some(labels) = parse_contexts(&self.read(path)?)
                && self.accepts(&labels)?
            {
                return Ok(Some(labels));
            }
        }

        Ok(None)
    }

    /// Returns whether both labels are valid in this policy.
    pub(crate) fn accepts(&self, labels: &SeLinuxLabels) -> io::Result<bool> {
        for context in [&labels.process, &labels.file] {
            // The file takes one write each time that it is opened.
            let mut validator = OpenOptions::new().write(true).open(self.root.join(VALIDATOR))?;
            match validator.write_all(context.to_string().as_bytes()) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => return Ok(false),
                result => result?,
            }
        }

        Ok(true)
    }

    /// Reads a file. A missing file is empty.
    fn read(&self, path: &str) -> io::Result<String> {
        match fs::read_to_string(self.root.join(path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            result => result,
        }
    }
}

/// Parses an `lxc_contexts` file.
pub(crate) fn parse_contexts(text: &str) -> Option<SeLinuxLabels> {
    let context = |name| setting(text, name).and_then(Context::parse);
    Some(SeLinuxLabels { process: context("process")?, file: context("file")? })
}

/// Returns the value of a line such as `name = "value"`.
fn setting<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, value) = text.lines().filter_map(|line| line.split_once('=')).find(|(key, _)| key.trim() == name)?;
    Some(value.trim().trim_matches('"'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_labels_of_the_configured_policy() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        assert!(Policy::detect(root.path()).unwrap().is_none());

        write(VALIDATOR, "");
        let policy = Policy::detect(root.path()).unwrap().unwrap();
        assert_eq!(policy.container_labels().unwrap(), None);

        write("etc/selinux/config", "# SELINUXTYPE=mls\nSELINUXTYPE=default\n");
        write("etc/selinux/default/contexts/lxc_contexts", "process = \"u:r:p:s0\"\nro_file = x\nfile = \"u:r:f:s0\"");
        let labels = policy.container_labels().unwrap().unwrap();
        assert_eq!([labels.process.to_string(), labels.file.to_string()], ["u:r:p:s0", "u:r:f:s0"]);
    }
}
