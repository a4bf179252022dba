//! The scheme, host and port of a URL.

use std::net::IpAddr;

use http::Uri;

use crate::Error;

/// Identifies a server. Credentials for one origin must not be sent to another.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// A lowercase name, or an IP address without brackets.
    pub host: String,
    /// The URL's port, or the scheme's default.
    pub port: u16,
}

impl Origin {
    /// Returns the origin of a URL.
    ///
    /// # Errors
    /// Fails unless the URL is an absolute HTTP or HTTPS URL.
    pub fn of(url: &Uri) -> Result<Self, Error> {
        let is_tls = match url.scheme_str() {
            Some("https") => true,
            Some("http") => false,
            _ => return Err(Error::InvalidUrl),
        };

        let host = url.host().filter(|host| !host.is_empty()).ok_or(Error::InvalidUrl)?;
        let port = url.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        Ok(Self::new(is_tls, host, port))
    }

    pub(crate) fn new(is_tls: bool, host: &str, port: u16) -> Self {
        Self { is_tls, host: host.trim_matches(['[', ']']).to_ascii_lowercase(), port }
    }

    /// Returns `host:port`, with brackets around an IPv6 address.
    pub fn address(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Returns the host's address if the URL contains one. Names are not resolved.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host.parse().ok().map(|ip: IpAddr| ip.to_canonical())
    }

    /// Returns whether the host is `localhost` or a loopback address.
    pub fn is_loopback(&self) -> bool {
        self.host == "localhost" || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Returns the address in the form that hyper-util's connectors take.
    pub(crate) fn tcp_url(&self) -> Result<Uri, Error> {
        format!("http://{}", self.address()).parse().map_err(|_| Error::InvalidUrl)
    }
}
