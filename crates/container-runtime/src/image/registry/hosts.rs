//! Reads registry mirror and TLS settings from containerd's `certs.d/HOST/hosts.toml`.
//!
//! See <https://github.com/containerd/containerd/blob/main/docs/hosts.md>.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use http::{HeaderName, HeaderValue, Uri};
use http_client::Origin;
use jiff::SignedDuration;
use toml_edit::{DocumentMut, Item, TableLike};

/// Docker Hub's name and its actual host.
const DOCKER: (&str, &str) = ("docker.io", "registry-1.docker.io");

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
}

/// The TLS settings for a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct TlsSettings {
    /// CA files to trust in addition to the system's.
    pub(super) ca_files: Vec<PathBuf>,
    /// The client certificate and key. If the key is `None`, both are in one file.
    pub(super) identity: Option<(PathBuf, Option<PathBuf>)>,
    pub(super) skip_verify: bool,
}

/// Returns the hosts to try for a registry, in order. The registry itself is last.
pub(super) fn of(dirs: &[PathBuf], registry: &str) -> io::Result<Vec<RegistryHost>> {
    let names = names(registry);
    let found = dirs.iter().flat_map(|dir| names.iter().map(move |name| dir.join(name)));
    let Some(dir) = found.into_iter().find(|dir| dir.is_dir()) else { return Ok(vec![default_host(registry)]) };
    let file = dir.join("hosts.toml");
    match fs::read_to_string(&file) {
        Ok(text) => read(&text, &dir, registry)
            .map_err(|why| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", file.display()))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Ok(vec![RegistryHost { trust: docker(&dir)?, ..default_host(registry) }])
        }
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", file.display()))),
    }
}

/// Returns the possible directory names for a registry.
fn names(registry: &str) -> Vec<String> {
    let port = registry.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()));
    let with_port = port.map(|(host, port)| format!("{host}_{port}_"));
    with_port.into_iter().chain([registry.to_owned(), DEFAULT.to_owned()]).collect()
}

fn default_host(registry: &str) -> RegistryHost {
    let host = if registry == DOCKER.0 { DOCKER.1 } else { registry };
    // As in other runtimes, a loopback registry uses plain HTTP.
    let scheme = if is_loopback(host) { "http" } else { "https" };
    RegistryHost { base: format!("{scheme}://{host}/v2"), resolves: true, pulls: true, ..RegistryHost::default() }
}

fn is_loopback(host: &str) -> bool {
    let origin = format!("http://{host}").parse().ok().and_then(|url| Origin::of(&url).ok());
    origin.is_some_and(|origin| origin.is_loopback())
}

/// Returns whether a base URL names a host other than the registry.
fn is_other_host(base: &str, registry: &str) -> bool {
    let host = base.split('/').nth(2).unwrap_or_default();
    host != registry && (registry, host) != DOCKER
}

fn dial_timeout(item: &Item) -> Result<Duration, &'static str> {
    let timeout = item.as_str().and_then(|text| text.parse::<SignedDuration>().ok()?.try_into().ok());
    timeout.ok_or("dial_timeout: expected a duration such as \"1s\"")
}

fn read(text: &str, dir: &Path, registry: &str) -> Result<Vec<RegistryHost>, String> {
    let document: DocumentMut = text.parse().map_err(|error: toml_edit::TomlError| error.message().to_owned())?;
    let mut all = Vec::new();
    for (address, item) in document.get("host").and_then(Item::as_table_like).into_iter().flat_map(|hosts| hosts.iter())
    {
        let table = item.as_table_like().ok_or_else(|| format!("host {address:?} has no settings"))?;
        all.push(RegistryHost { is_mirror: true, ..host(address, table, dir)? });
    }
    let own = match document.get("server").and_then(Item::as_str) {
        Some(server) => host(server, document.as_table(), dir)?,
        None => RegistryHost {
            base: default_host(registry).base,
            ..host(&default_host(registry).base, document.as_table(), dir)?
        },
    };
    all.push(RegistryHost { is_mirror: is_other_host(&own.base, registry), ..own });
    Ok(all)
}

fn host(address: &str, table: &dyn TableLike, dir: &Path) -> Result<RegistryHost, String> {
    let is = |name: &str| table.get(name).and_then(Item::as_bool).unwrap_or_default();
    let url = if address.contains("://") { address.to_owned() } else { format!("https://{address}") };
    let url = url.trim_end_matches('/');
    let ready = is("override_path") || url.ends_with("/v2");
    let base = if ready { url.to_owned() } else { format!("{url}/v2") };
    base.parse::<Uri>().map_err(|_| format!("{address:?} is not a valid URL"))?;
    let can = |name: &str| {
        table
            .get("capabilities")
            .is_none_or(|all| texts(all).iter().any(|capability| capability.eq_ignore_ascii_case(name)))
    };
    let file = |name: String| dir.join(name);
    let identity = table.get("client").and_then(|client| match client.as_array()?.get(0)? {
        pair if pair.is_array() => {
            let pair: Vec<String> = pair.as_array()?.iter().filter_map(|one| one.as_str().map(str::to_owned)).collect();
            Some((file(pair.first()?.clone()), pair.get(1).filter(|key| !key.is_empty()).cloned().map(file)))
        }
        one => Some((file(one.as_str()?.to_owned()), None)),
    });
    let single = table.get("client").and_then(Item::as_str).map(|one| (file(one.to_owned()), None));
    Ok(RegistryHost {
        base,
        is_mirror: false,
        resolves: can("resolve"),
        pulls: can("pull"),
        dial_timeout: table.get("dial_timeout").map(dial_timeout).transpose()?.filter(|timeout| !timeout.is_zero()),
        trust: TlsSettings {
            ca_files: table.get("ca").map(texts).unwrap_or_default().into_iter().map(file).collect(),
            identity: identity.or(single),
            skip_verify: is("skip_verify"),
        },
        headers: table.get("header").and_then(Item::as_table_like).map(headers).transpose()?.unwrap_or_default(),
    })
}

/// Reads a string or a list of strings.
fn texts(item: &Item) -> Vec<String> {
    let list = item.as_array().into_iter().flatten().filter_map(|one| one.as_str().map(str::to_owned));
    item.as_str().map(str::to_owned).into_iter().chain(list).collect()
}

fn headers(table: &dyn TableLike) -> Result<Vec<(HeaderName, HeaderValue)>, String> {
    let header = |(name, values): (&str, &Item)| {
        let name = HeaderName::try_from(name).map_err(|_| format!("{name:?} is not a valid header name"))?;
        let value = |value: String| HeaderValue::try_from(value).map_err(|_| format!("header {name}: invalid value"));
        texts(values).into_iter().map(|text| Ok((name.clone(), value(text)?))).collect::<Result<Vec<_>, String>>()
    };
    Ok(table.iter().map(header).collect::<Result<Vec<_>, _>>()?.into_iter().flatten().collect())
}

/// Reads Docker's layout: CAs are `*.crt`, and a client certificate is `*.cert` with `*.key`.
fn docker(dir: &Path) -> io::Result<TlsSettings> {
    let mut trust = TlsSettings::default();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        match path.extension().and_then(|end| end.to_str()) {
            Some("crt") => trust.ca_files.push(path),
            Some("cert") => trust.identity = Some((path.clone(), Some(path.with_extension("key")))),
            _ => {}
        }
    }
    trust.ca_files.sort();
    Ok(trust)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)], registry: &str, expect: &[&str]) -> Vec<RegistryHost> {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a directory")).expect("creates the directory");
            fs::write(path, text).expect("writes");
        }
        let found = of(&[dir.path().to_owned()], registry);
        let bases = match &found {
            Ok(hosts) => hosts.iter().map(|host| host.base.clone()).collect(),
            Err(error) => vec![error.to_string().rsplit('/').next().unwrap_or_default().to_owned()],
        };
        assert_eq!(bases, expect, "{registry}");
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
        assert!(hosts[1].trust.skip_verify && hosts[1].trust.identity.as_ref().is_some_and(|(_, key)| key.is_some()));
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
