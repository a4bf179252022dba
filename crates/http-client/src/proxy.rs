//! Chooses the proxy for a request.

use std::fmt;

use http::{HeaderValue, Uri};
use parking_lot::RwLock;
use percent_encoding::percent_decode_str;
use url::Url;

use crate::{Error, NoProxy, Origin, basic_auth};

const SOCKS_PORT: u16 = 1080;

type HostFilter = Box<dyn Fn(&Origin) -> bool + Send + Sync>;

/// Extends `NO_PROXY`, and is therefore process-wide like the environment.
static CLUSTER_HOSTS: RwLock<Option<HostFilter>> = RwLock::new(None);

/// Exempts the servers that `is_in_cluster` accepts from the proxy variables, for every client in this process.
pub fn set_cluster_hosts(is_in_cluster: impl Fn(&Origin) -> bool + Send + Sync + 'static) {
    *CLUSTER_HOSTS.write() = Some(Box::new(is_in_cluster));
}

/// How a client chooses its proxy.
#[derive(Clone, Debug)]
pub enum Route {
    /// Follow `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
    Environment,
    /// Also fall back to `ALL_PROXY`, which Go programs ignore. For the clients that read it in release 0.2.0.
    EnvironmentWithAllProxy,
    /// Never use a proxy.
    Direct,
    /// Always use this proxy.
    Through(Proxy),
}

impl Route {
    /// Returns the proxy for a server. `lookup` reads an environment variable.
    pub(crate) fn proxy_for(
        &self,
        server: &Origin,
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Proxy>, Error> {
        let for_scheme = if server.is_tls { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let names: &[&'static str] = match self {
            Self::Direct => return Ok(None),
            Self::Through(proxy) => return Ok(Some(proxy.clone())),
            Self::Environment => &[for_scheme],
            Self::EnvironmentWithAllProxy => &[for_scheme, "ALL_PROXY"],
        };

        let non_empty = |name: &str| lookup(name).filter(|value| !value.trim().is_empty());
        let variable = |name: &str| non_empty(name).or_else(|| non_empty(&name.to_ascii_lowercase()));
        let Some((name, url)) = names.iter().find_map(|name| Some((*name, variable(name)?))) else {
            return Ok(None);
        };

        let no_proxy = NoProxy::parse(&variable("NO_PROXY").unwrap_or_default());
        if no_proxy.matches(server) || is_internal(server) {
            return Ok(None);
        }

        Proxy::parse(name, &url).map(Some)
    }
}

fn is_internal(server: &Origin) -> bool {
    let name = server.host.trim_end_matches('.');
    if server.is_loopback() || name.ends_with(".svc") || name.ends_with(".cluster.local") {
        return true;
    }

    CLUSTER_HOSTS.read().as_ref().is_some_and(|is_in_cluster| is_in_cluster(server))
}

/// An HTTP, HTTPS or SOCKS5 proxy. `Debug` omits its credentials.
#[derive(Clone)]
pub struct Proxy {
    pub(crate) origin: Origin,
    pub(crate) is_socks: bool,
    pub(crate) login: Option<Login>,
}

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) username: String,
    pub(crate) password: String,
}

impl Proxy {
    /// Parses `[scheme://][user:password@]host[:port]`.
    ///
    /// # Errors
    /// The error names `setting` instead of quoting the text, which may contain a password.
    pub fn parse(setting: &'static str, text: &str) -> Result<Self, Error> {
        let invalid = || Error::InvalidProxy(setting);
        let default_scheme = if text.contains("://") { "" } else { "http://" };
        let url = Url::parse(&format!("{default_scheme}{}", text.trim())).map_err(|_| invalid())?;

        let is_socks = match url.scheme() {
            "http" | "https" => false,
            "socks5" | "socks5h" => true,
            _ => return Err(invalid()),
        };

        let port = url.port_or_known_default().unwrap_or(SOCKS_PORT);
        let origin = Origin::new(url.scheme() == "https", url.host_str().ok_or_else(invalid)?, port);
        origin.address().parse::<Uri>().map_err(|_| invalid())?;

        let decode = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let has_login = !url.username().is_empty() || url.password().is_some();
        let login = Login { username: decode(url.username()), password: decode(url.password().unwrap_or_default()) };

        Ok(Self { origin, is_socks, login: has_login.then_some(login) })
    }

    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        self.login.as_ref().map(|login| basic_auth(&login.username, &login.password))
    }

    pub(crate) fn error(&self, cause: impl fmt::Display) -> Error {
        Error::Proxy { address: self.origin.address(), cause: cause.to_string() }
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxy").field("origin", &self.origin).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(route: Route, environment: &str, url: &str) -> String {
        let lookup = |name: &str| {
            let mut assignments = environment.split(' ');
            assignments.find_map(|assignment| Some(assignment.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };

        match route.proxy_for(&Origin::of(&url.parse().unwrap()).unwrap(), lookup) {
            Ok(Some(proxy)) => proxy.origin.address(),
            Ok(None) => "direct".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn reads_the_variables_like_go() {
        for (environment, url, expected) in [
            ("HTTPS_PROXY=p:3128", "https://a.test", "p:3128"),
            ("HTTPS_PROXY=p:3128", "http://a.test", "direct"),
            ("HTTP_PROXY=p", "https://a.test", "direct"),
            ("HTTP_PROXY=p http_proxy=q", "http://a.test", "p:80"),
            ("HTTP_PROXY= http_proxy=https://q/", "http://a.test", "q:443"),
            ("https_proxy=socks5://[2001:db8::1]", "https://a.test", "[2001:db8::1]:1080"),
            ("HTTPS_PROXY=p no_proxy=test", "https://a.test", "direct"),
            ("ALL_PROXY=p", "https://a.test", "direct"),
        ] {
            assert_eq!(choose(Route::Environment, environment, url), expected, "{environment} {url}");
        }

        assert_eq!(choose(Route::EnvironmentWithAllProxy, "all_proxy=p", "https://a.test"), "p:80");
        assert_eq!(choose(Route::Direct, "HTTPS_PROXY=p", "https://a.test"), "direct");
    }

    #[test]
    fn cluster_traffic_bypasses_the_proxy() {
        set_cluster_hosts(|server| server.host == "node-1");

        for host in ["localhost", "127.0.0.9", "[::1]", "a.b.svc", "a.b.svc.cluster.local.", "node-1"] {
            assert_eq!(choose(Route::Environment, "HTTPS_PROXY=p", &format!("https://{host}")), "direct", "{host}");
        }
    }

    #[test]
    fn invalid_proxy_fails_without_showing_its_password() {
        for value in ["ftp://u:secret@p", "http://u:secret#@p", "http://"] {
            let message = choose(Route::Environment, &format!("HTTPS_PROXY={value}"), "https://a.test");
            assert!(message.starts_with("HTTPS_PROXY is invalid") && !message.contains("secret"), "{message}");
        }
    }
}
