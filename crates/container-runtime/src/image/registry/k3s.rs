//! Mirrors, rewrites, credentials and TLS settings from k3s's `registries.yaml`.
//!
//! See <https://docs.k3s.io/installation/private-registry>.

mod document;
mod parse;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use regex::Regex;

use super::hosts::{self, RegistryHost, TlsSettings, actual_host, authority, default_host, is_other_host};
use super::tls;
use crate::Credentials;

/// The key for registries without an entry of their own.
const WILDCARD: &str = "*";

/// A valid `registries.yaml`. The default is like an empty file.
#[derive(Debug, Default)]
pub(crate) struct RegistriesFile {
    path: PathBuf,
    /// By the registry in an image's name.
    mirrors: BTreeMap<String, Mirror>,
    /// By the host and port that a request goes to.
    configs: BTreeMap<String, HostConfig>,
    warnings: Vec<String>,
}

#[derive(Debug, Default)]
struct Mirror {
    /// API base URLs.
    endpoints: Vec<String>,
    rewrites: Vec<Rewrite>,
}

#[derive(Debug)]
struct Rewrite {
    pattern: Regex,
    replacement: String,
}

#[derive(Debug, Default, PartialEq)]
struct HostConfig {
    trust: TlsSettings,
    credentials: Option<Credentials>,
}

impl Mirror {
    /// Applies the first rewrite that matches, if any.
    fn rewrite(&self, repository: &str) -> Option<String> {
        let rewrite = self.rewrites.iter().find(|rewrite| rewrite.pattern.is_match(repository))?;
        Some(rewrite.pattern.replace_all(repository, &rewrite.replacement).into_owned())
    }
}

impl RegistriesFile {
    /// Reads the first of the files that exists.
    pub(super) fn find(paths: &[PathBuf]) -> io::Result<Self> {
        for path in paths {
            match Self::read(path) {
                Ok(file) => return Ok(file),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
            }
        }

        Ok(Self::default())
    }

    fn read(path: &Path) -> io::Result<Self> {
        let mut bytes = Vec::new();
        // The extra byte lets the parser detect a file that is too large.
        File::open(path)?.take(parse::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
        Self::parse(&bytes, path).map_err(io::Error::other)
    }

    /// Returns the hosts to try for a repository, without their credentials. The registry itself is last.
    pub(super) fn hosts(&self, registry: &str, repository: &str) -> Vec<RegistryHost> {
        let mut hosts = Vec::new();
        if let Some(mirror) = self.mirror(registry) {
            hosts.extend(mirror.endpoints.iter().map(|base| RegistryHost {
                base: base.clone(),
                is_mirror: is_other_host(base, registry),
                repository: mirror.rewrite(repository),
                ..default_host(registry)
            }));
        }
        hosts.push(default_host(registry));

        for host in &mut hosts {
            if let Some(config) = self.configs.get(authority(&host.base)).or(self.configs.get(WILDCARD)) {
                host.trust = config.trust.clone();
            }
        }

        hosts
    }

    /// Returns a registry's mirror, or else the wildcard mirror. As in k3s, settings under `configs` also exempt a
    /// registry from the wildcard mirror.
    fn mirror(&self, registry: &str) -> Option<&Mirror> {
        let has_config = self.configs.get(actual_host(registry)).is_some_and(|config| *config != HostConfig::default());
        let fallback = if has_config { None } else { self.mirrors.get(WILDCARD) };

        self.mirrors.get(registry).or(fallback)
    }

    /// Returns the credentials for exactly this host and port.
    pub(super) fn credentials(&self, host: &RegistryHost) -> Option<Credentials> {
        self.configs.get(authority(&host.base))?.credentials.clone()
    }

    /// Describes the entries that do not work, including those that a `certs.d` directory overrides.
    pub(super) fn into_warnings(mut self, dirs: &[PathBuf]) -> Vec<String> {
        for registry in std::mem::take(&mut self.mirrors).into_keys() {
            self.warn_if_overridden(&format!("mirrors.{registry}"), &registry, dirs);
        }

        for (host, config) in std::mem::take(&mut self.configs) {
            let setting = format!("configs.{host}.tls");
            if let Err(error) = tls::load(&config.trust) {
                self.warnings.push(format!("{}: {setting}: {error}", self.path.display()));
            } else if config.trust != TlsSettings::default() {
                self.warn_if_overridden(&setting, &host, dirs);
            }
        }

        self.warnings
    }

    fn warn_if_overridden(&mut self, setting: &str, registry: &str, dirs: &[PathBuf]) {
        if let Some(dir) = hosts::directory(dirs, registry) {
            self.warn(setting, &format!("{} takes precedence", dir.display()));
        }
    }

    fn warn(&mut self, setting: &str, reason: &str) {
        self.warnings.push(format!("{}: ignoring {setting}: {reason}", self.path.display()));
    }
}
