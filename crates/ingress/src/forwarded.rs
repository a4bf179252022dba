//! Finds the original client of a request that arrives through trusted proxies.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::HeaderMap;
use ingress_core::settings::ProxySettings;
use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::handler::Client;

/// The maximum length of a version 1 header of the PROXY protocol.
const V1_BYTES: usize = 107;

/// A request as its original client sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) address: IpAddr,
    pub(crate) secure: bool,
    pub(crate) port: u16,
    /// Whether the request came from a trusted proxy.
    pub(crate) is_forwarded: bool,
}

impl Origin {
    pub(crate) fn of(client: &Client, headers: &HeaderMap, settings: &ProxySettings) -> Self {
        let direct = Self { address: client.address, secure: client.secure, port: client.port, is_forwarded: false };
        if !settings.trusts(client.address) {
            return direct;
        }

        // Each proxy appends, so only the last entries can be believed.
        let last = |name| crate::headers::list(headers, name).next_back();
        let address = first_untrusted_hop(client.address, headers, settings);
        let mut origin = Self { address, is_forwarded: true, ..direct };

        if let Some(scheme) = last("x-forwarded-proto") {
            origin.secure = scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss");
            origin.port = default_port(origin.scheme());
        }
        if let Some(Ok(port)) = last("x-forwarded-port").map(str::parse) {
            origin.port = port;
        }
        origin
    }

    pub(crate) fn scheme(self) -> &'static str {
        if self.secure { "https" } else { "http" }
    }
}

/// Returns the port of a URL that names none.
pub(crate) fn default_port(scheme: &str) -> u16 {
    if scheme == "https" { 443 } else { 80 }
}

/// Follows `X-Forwarded-For` back from a trusted proxy. If all hops are trusted, returns the earliest.
fn first_untrusted_hop(proxy: IpAddr, headers: &HeaderMap, settings: &ProxySettings) -> IpAddr {
    let mut address = proxy;
    for hop in crate::headers::list(headers, "x-forwarded-for").rev() {
        let hop = hop.parse().or_else(|_| hop.parse().map(|with_port: SocketAddr| with_port.ip()));
        // The address of a proxy may be on an allowlist, so it must not stand in for an unreadable one.
        address = hop.map_or(Ipv4Addr::UNSPECIFIED.into(), |hop| hop.to_canonical());
        if !settings.trusts(address) {
            break;
        }
    }
    address
}

/// Reads a PROXY protocol header and nothing after it. Returns the client's address, or `None` for the proxy's own
/// connection, such as a health check. See <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>.
pub(crate) async fn read_proxy_header(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; v2::PROTOCOL_PREFIX.len()];
    stream.read_exact(&mut header).await?;

    if header == v2::PROTOCOL_PREFIX {
        let command = stream.read_u16().await?;
        let length = stream.read_u16().await?;
        header.extend(command.to_be_bytes());
        header.extend(length.to_be_bytes());
        stream.take(length.into()).read_to_end(&mut header).await?;

        let header = v2::Header::try_from(&header[..]).map_err(io::Error::other)?;
        return Ok(match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(addresses)) => Some(addresses.source_address.into()),
            (v2::Command::Proxy, v2::Addresses::IPv6(addresses)) => Some(addresses.source_address.to_canonical()),
            _ => None,
        });
    }

    // A version 1 header has no length, so it is read byte by byte.
    while header.starts_with(b"PROXY ") && !header.ends_with(b"\n") && header.len() < V1_BYTES {
        header.push(stream.read_u8().await?);
    }
    Ok(match v1::Header::try_from(&header[..]).map_err(io::Error::other)?.addresses {
        v1::Addresses::Tcp4(addresses) => Some(addresses.source_address.into()),
        v1::Addresses::Tcp6(addresses) => Some(addresses.source_address.to_canonical()),
        v1::Addresses::Unknown => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn reads_exactly_the_proxy_header() {
        let binary =
            [v2::PROTOCOL_PREFIX, b"\x21\x11\x00\x0c\xc0\x00\x02\x07\x0a\x00\x00\x01\x00\x01\x00\x50"].concat();
        for (header, expect) in [
            (&b"PROXY TCP4 192.0.2.7 10.0.0.1 1 80\r\n"[..], Some("192.0.2.7")),
            (b"PROXY UNKNOWN\r\n", None),
            (&binary, Some("192.0.2.7")),
        ] {
            let sent = [header, b"GET /"].concat();
            let mut stream = &sent[..];
            let address = read_proxy_header(&mut stream).await.unwrap();
            assert_eq!((address, stream), (expect.map(|text| text.parse().unwrap()), &b"GET /"[..]));
        }
        assert!(read_proxy_header(&mut &b"GET / HTTP/1.1\r\n\r\n"[..]).await.is_err());
    }
}
