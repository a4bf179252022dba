//! Reads registry mirror and TLS settings from containerd's `certs.d/HOST/hosts.toml`.
//!
//! See <https://github.com/containerd/containerd/blob/main/docs/hosts.md>.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use http::{HeaderName, HeaderValue, Uri};
use http_client::Origin;
use jiff::SignedDuration;
use toml_edit::{DocumentMut, Item, TableLike, TomlError};

use crate::Credentials;

/// Docker Hub's name and its actual host.
const DOCKER_NAME: &str = "docker.io";
const DOCKER_HOST: &str = "registry-1.docker.io";

/// The directory for registries without their own configuration.
const DEFAULT: &str = "_default";

/// A registry or mirror host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RegistryHost {
    /// The API base URL, such as `https://registry.test/v2`.
    pub(super) base: String,
    /// Whether this host is a mirror.
    pub(super) is_mirror: bool,
    /// Whether it has the `resolve` capability.
    pub(super) resolves: bool,
    /// Whether it has the `pull` capability.
    pub(super) pulls: bool,
    pub(super) trust: TlsSettings,
    pub(super) headers: Vec<(HeaderName, HeaderValue)>,
    pub(super) dial_timeout: Option<Duration>,
    /// The repository's name on this host, if a rewrite changes it.
    pub(super) repository: Option<String>,
    pub(super) credentials: Option<Credentials>,
}

/// The TLS settings for a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TlsSettings {
    /// CA files to trust in addition to the system's.
    pub(super) ca_files: Vec<PathBuf>,
    pub(super) identity: Option<ClientIdentity>,
    pub(super) skip_verify: bool,
}

/// The files of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClientIdentity {
    pub(super) certificate: PathBuf,
    /// `None` if the key is in the certificate's file.
    pub(super) key: Option<PathBuf>,
}

/// The reason why a `hosts.toml` is invalid.
#[derive(Debug, thiserror::Error)]
enum HostsError {
    #[error("{}", .0.message())]
    Syntax(TomlError),
    #[error("host {0:?} has no settings")]
    NoSettings(String),
    #[error("{0:?} is not a valid URL")]
    Url(String),
    #[error("dial_timeout: expected a duration such as \"1s\"")]
    DialTimeout,
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    #[error("header {0}: invalid value")]
    HeaderValue(HeaderName),
}

/// Returns the directory that configures a registry.
pub(super) fn directory(dirs: &[PathBuf], registry: &str) -> Option<PathBuf> {
    let names = names(registry);
    let mut candidates = dirs.iter().flat_map(|dir| names.iter().map(move |name| dir.join(name)));
    candidates.find(|dir| dir.is_dir())
}

/// Returns the hosts to try for a registry, in order. The registry itself is last.
pub(super) fn read_directory(dir: &Path, registry: &str) -> io::Result<Vec<RegistryHost>> {
    let file = dir.join("hosts.toml");
    match fs::read_to_string(&file) {
        Ok(text) => read(&text, dir, registry)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", file.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(vec![RegistryHost { trust: read_docker_certificates(dir)?, ..default_host(registry) }])
        }
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", file.display()))),
    }
}

/// Returns the possible directory names for a registry.
fn names(registry: &str) -> Vec<String> {
    let mut names = Vec::new();
    // containerd also accepts this spelling of a port, because Windows forbids colons in file names.
    if let Some((host, port)) = registry.rsplit_once(':')
        && port.bytes().all(|byte| byte.is_ascii_digit())
    {
        names.push(format!("{host}_{port}_"));
    }

    names.extend([registry.to_owned(), DEFAULT.to_owned()]);
    names
}

/// Returns the host that serves a registry.
pub(super) fn actual_host(registry: &str) -> &str {
    if registry == DOCKER_NAME { DOCKER_HOST } else { registry }
}

/// Returns the host and port of a URL.
pub(super) fn authority(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}

/// Returns the host that serves a registry without any configuration.
pub(super) fn default_host(registry: &str) -> RegistryHost {
    let host = actual_host(registry);
    // As in other runtimes, a loopback registry uses plain HTTP.
    let scheme = if is_loopback(host) { "http" } else { "https" };
    RegistryHost { base: format!("{scheme}://{host}/v2"), resolves: true, pulls: true, ..RegistryHost::default() }
}

pub(super) fn is_loopback(host: &str) -> bool {
    let origin = format!("http://{host}").parse().ok().and_then(|url| Origin::of(&url).ok());
    origin.is_some_and(|origin| origin.is_loopback())
}

/// Returns whether a base URL names a host other than the registry.
pub(super) fn is_other_host(base: &str, registry: &str) -> bool {
    let host = authority(base);
    let is_docker_hub = registry == DOCKER_NAME && host == DOCKER_HOST;
    host != registry && !is_docker_hub
}

/// Reads `dial_timeout`. Zero counts as unset.
fn dial_timeout(table: &dyn TableLike) -> Result<Option<Duration>, HostsError> {
    let Some(item) = table.get("dial_timeout") else { return Ok(None) };

    match item.as_str().and_then(|text| text.parse::<SignedDuration>().ok()?.try_into().ok()) {
        None => Err(HostsError::DialTimeout),
        Some(Duration::ZERO) => Ok(None),
        timeout => Ok(timeout),
    }
}

/// Parses a `hosts.toml`. Returns its mirrors in order, followed by its `server` or else the registry itself.
fn read(text: &str, dir: &Path, registry: &str) -> Result<Vec<RegistryHost>, HostsError> {
    let document: DocumentMut = text.parse().map_err(HostsError::Syntax)?;

    let mut hosts = Vec::new();
    if let Some(mirrors) = document.get("host").and_then(Item::as_table_like) {
        for (address, item) in mirrors.iter() {
            let table = item.as_table_like().ok_or_else(|| HostsError::NoSettings(address.to_owned()))?;
            hosts.push(RegistryHost { is_mirror: true, ..host(address, table, dir)? });
        }
    }

    let default = default_host(registry);
    let address = document.get("server").and_then(Item::as_str).unwrap_or(&default.base);
    let server = host(address, document.as_table(), dir)?;
    hosts.push(RegistryHost { is_mirror: is_other_host(&server.base, registry), ..server });

    Ok(hosts)
}

/// Reads one host's settings from its table in `hosts.toml`. Certificate paths are relative to `dir`.
fn host(address: &str, table: &dyn TableLike, dir: &Path) -> Result<RegistryHost, HostsError> {
    let flag = |name: &str| table.get(name).and_then(Item::as_bool).unwrap_or_default();
    let ca_files = table.get("ca").map(texts).unwrap_or_default();

    Ok(RegistryHost {
        base: base_url(address, flag("override_path"))?,
        is_mirror: false,
        resolves: has_capability(table, "resolve"),
        pulls: has_capability(table, "pull"),
        dial_timeout: dial_timeout(table)?,
        trust: TlsSettings {
            ca_files: ca_files.into_iter().map(|name| dir.join(name)).collect(),
            identity: table.get("client").and_then(|client| client_identity(client, dir)),
            skip_verify: flag("skip_verify"),
        },
        headers: headers(table)?,
        repository: None,
        credentials: None,
    })
}

/// Returns a host's API base URL. The scheme defaults to HTTPS, and `/v2` is appended unless `override_path` is set.
fn base_url(address: &str, override_path: bool) -> Result<String, HostsError> {
    let url = if address.contains("://") { address.to_owned() } else { format!("https://{address}") };
    let url = url.trim_end_matches('/');

    let base = if override_path || url.ends_with("/v2") { url.to_owned() } else { format!("{url}/v2") };
    base.parse::<Uri>().map_err(|_| HostsError::Url(address.to_owned()))?;
    Ok(base)
}

/// Returns whether a host has a capability. A host without a list of capabilities has all of them.
fn has_capability(table: &dyn TableLike, name: &str) -> bool {
    let Some(capabilities) = table.get("capabilities") else { return true };
    texts(capabilities).iter().any(|capability| capability.eq_ignore_ascii_case(name))
}

/// Reads `client`: a file, or a list of files or of `[certificate, key]` pairs. Only the first entry is used.
fn client_identity(client: &Item, dir: &Path) -> Option<ClientIdentity> {
    let entry = match client.as_array() {
        Some(entries) => entries.get(0)?,
        None => client.as_value()?,
    };
    if let Some(file) = entry.as_str() {
        return Some(ClientIdentity { certificate: dir.join(file), key: None });
    }

    let mut files = entry.as_array()?.iter().filter_map(|file| file.as_str());
    let certificate = dir.join(files.next()?);
    let key = files.next().filter(|key| !key.is_empty()).map(|key| dir.join(key));
    Some(ClientIdentity { certificate, key })
}

/// Reads a string or a list of strings.
fn texts(item: &Item) -> Vec<&str> {
    match item.as_array() {
        Some(list) => list.iter().filter_map(|value| value.as_str()).collect(),
        None => Vec::from_iter(item.as_str()),
    }
}

fn headers(table: &dyn TableLike) -> Result<Vec<(HeaderName, HeaderValue)>, HostsError> {
    let Some(entries) = table.get("header").and_then(Item::as_table_like) else { return Ok(Vec::new()) };

    let mut headers = Vec::new();
    for (name, values) in entries.iter() {
        let name = HeaderName::try_from(name).map_err(|_| HostsError::HeaderName(name.to_owned()))?;
        for text in texts(values) {
            let value = HeaderValue::try_from(text.as_bytes()).map_err(|_| HostsError::HeaderValue(name.clone()))?;
            headers.push((name.clone(), value));
        }
    }

    Ok(headers)
}

/// Reads Docker's layout: CAs are `*.crt`, and a client certificate is `*.cert` with `*.key`.
fn read_docker_certificates(dir: &Path) -> io::Result<TlsSettings> {
    let mut trust = TlsSettings::default();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        match path.extension().and_then(|extension| extension.to_str()) {
            Some("crt") => trust.ca_files.push(path),
            Some("cert") => {
                trust.identity = Some(ClientIdentity { key: Some(path.with_extension("key")), certificate: path })
            }
            _ => {}
        }
    }

    trust.ca_files.sort();
    Ok(trust)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)], registry: &str, expected: &[&str]) -> Vec<RegistryHost> {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a directory")).expect("creates the directory");
            fs::write(path, text).expect("writes");
        }

        let sources = crate::RegistrySources { dirs: vec![dir.path().to_owned()], files: Vec::new() };
        let found = sources.hosts(&image_format::reference::parse(&format!("{registry}/app")).expect("a reference"));
        let bases = match &found {
            Ok(hosts) => hosts.iter().map(|host| host.base.clone()).collect(),
            Err(error) => vec![error.to_string().rsplit('/').next().unwrap_or_default().to_owned()],
        };

        assert_eq!(bases, expected, "{registry}");
        found.unwrap_or_default()
    }

    const MIRRORED: &str = r#"
server = "https://docker.io"
[host."https://first.test"]
  capabilities = ["pull"]
  ca = "first.crt"
  dial_timeout = "500ms"
  [host."https://first.test".header]
    x-who = "mesh"
[host."http://second.test:5000/nested"]
  override_path = true
  skip_verify = true
  client = [["a.pem", "b.pem"]]
"#;

    #[test]
    fn mirrors_come_first_in_order() {
        let hosts = check(
            &[("docker.io/hosts.toml", MIRRORED)],
            "docker.io",
            &["https://first.test/v2", "http://second.test:5000/nested", "https://docker.io/v2"],
        );

        assert!(hosts[0].is_mirror && hosts[0].pulls && !hosts[0].resolves && !hosts[2].is_mirror);
        assert!(hosts[0].trust.ca_files[0].ends_with("docker.io/first.crt") && hosts[0].headers.len() == 1);
        assert_eq!(hosts[0].dial_timeout, Some(Duration::from_millis(500)));
        assert!(
            hosts[1].trust.skip_verify
                && hosts[1].trust.identity.as_ref().is_some_and(|identity| identity.key.is_some())
        );
    }

    #[test]
    fn finds_registry_directory() {
        check(&[], "docker.io", &["https://registry-1.docker.io/v2"]);
        check(&[], "localhost:5000", &["http://localhost:5000/v2"]);

        let plain = [("a.test:5000/hosts.toml", "server = \"http://a.test:5000\"")];
        check(&plain, "a.test:5000", &["http://a.test:5000/v2"]);
        check(&plain, "b.test:5000", &["https://b.test:5000/v2"]);

        let all = [("_default/hosts.toml", "[host.\"https://cache.test\"]")];
        check(&all, "b.test", &["https://cache.test/v2", "https://b.test/v2"]);

        let own = check(&[("b.test/ca.crt", ""), ("b.test/me.cert", "")], "b.test", &["https://b.test/v2"]);
        assert!(own[0].trust.ca_files.len() == 1 && own[0].trust.identity.is_some());
    }

    #[test]
    fn only_loopback_registries_use_plain_http() {
        for host in ["localhost", "localhost:5000", "127.1.2.3", "[::1]", "[::1]:5000"] {
            assert!(is_loopback(host), "{host}");
        }
        for host in ["registry.test", "10.0.0.1:5000", "localhost.test", "127.0.0.1.test:5000"] {
            assert!(!is_loopback(host), "{host}");
        }
    }

    #[test]
    fn parse_error_names_the_file() {
        let bad = [("a.test/hosts.toml", "server = ")];
        check(&bad, "a.test", &["hosts.toml: string values must be quoted, expected literal string"]);
    }
}
