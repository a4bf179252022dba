//! Combines a node's two kinds of registry settings. They are read for each pull, so a change needs no restart.

use std::io;
use std::path::PathBuf;

use image_format::reference::Reference;

use super::hosts::{self, RegistryHost};
use super::k3s::RegistriesFile;

/// The locations of a node's registry settings.
#[derive(Clone, Debug, Default)]
pub struct RegistrySources {
    /// Directories with containerd's `HOST/hosts.toml` files.
    pub dirs: Vec<PathBuf>,
    /// Files in the format of k3s's `registries.yaml`. The first that exists is used.
    pub files: Vec<PathBuf>,
}

impl RegistrySources {
    /// Returns one message for each entry of the `registries.yaml` that does not work.
    ///
    /// # Errors
    /// Fails if the file is unreadable or invalid. Every pull then fails too, rather than bypass a mirror.
    pub fn check(&self) -> io::Result<Vec<String>> {
        Ok(RegistriesFile::find(&self.files)?.into_warnings(&self.dirs))
    }

    /// Returns whether the node has credentials for an image's registry or for one of its mirrors.
    pub(crate) fn has_credentials(&self, reference: &Reference) -> bool {
        self.hosts(reference).is_ok_and(|hosts| hosts.iter().any(|host| host.credentials.is_some()))
    }

    /// Returns the hosts to try for an image, in order.
    pub(super) fn hosts(&self, reference: &Reference) -> io::Result<Vec<RegistryHost>> {
        let file = RegistriesFile::find(&self.files)?;
        let mut hosts = match hosts::directory(&self.dirs, reference.registry()) {
            Some(dir) => hosts::read_directory(&dir, reference.registry())?,
            None => file.hosts(reference.registry(), reference.repository()),
        };

        for host in &mut hosts {
            host.credentials = file.credentials(host);
        }

        Ok(hosts)
    }
}
