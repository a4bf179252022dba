//! Sends requests byte for byte. An HTTP library would reject or repair the odd ones.

mod http1;
mod http2;

use std::collections::HashMap;
use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use anyhow::{Context, Result};
use rustls::{ClientConnection, StreamOwned};
use socket2::{Domain, Socket, Type};

use crate::ingress::api::TIMEOUT;
use crate::ingress::case::{ClientCertificate, Protocol, Request};
use crate::ingress::certificates::Certificates;

/// The address that `node.sh` gives the node.
pub(crate) const NODE: Ipv4Addr = Ipv4Addr::new(10, 250, 0, 1);

/// The header with which nginx marks the response for a path that no Ingress declares.
pub(crate) const UNDECLARED_HEADER: &str = "x-undeclared";

/// The ports of a proxy.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    pub(crate) http: u16,
    pub(crate) https: u16,
}

pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) location: Option<String>,
    pub(crate) is_undeclared: bool,
    is_reusable: bool,
}

impl Response {
    /// Stands for a reset, which is how HTTP/2 rejects a malformed request.
    const RESET: Self = Self { status: 400, location: None, is_undeclared: false, is_reusable: false };
}

trait Transport: Read + Write {}
impl<T: Read + Write> Transport for T {}

type Stream = BufReader<Box<dyn Transport>>;

enum Connection {
    Http1(Stream),
    Http2(Box<http2::Connection>),
}

#[derive(PartialEq, Eq, Hash)]
struct ConnectionKey {
    client: Ipv4Addr,
    protocol: Protocol,
    server_name: Option<String>,
    certificate: Option<ClientCertificate>,
}

impl ConnectionKey {
    fn of(request: &Request) -> Self {
        let server_name = request.protocol.has_tls().then(|| request.server_name.clone());
        Self { client: request.client, protocol: request.protocol, server_name, certificate: request.certificate }
    }
}

/// A client of one proxy. It reuses connections, which also shows state that leaks from one request to the next.
pub(crate) struct Client<'a> {
    certificates: &'a Certificates,
    ports: Ports,
    idle: HashMap<ConnectionKey, Connection>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(ports: Ports, certificates: &'a Certificates) -> Self {
        Self { certificates, ports, idle: HashMap::new() }
    }

    pub(crate) fn send(&mut self, request: &Request, id: &str) -> Result<Response> {
        // The proxy may have closed an idle connection without notice.
        if let Some(connection) = self.idle.remove(&ConnectionKey::of(request))
            && let Ok(response) = self.exchange(connection, request, id)
        {
            return Ok(response);
        }

        let ports = self.ports;
        let connection = self.connect(request).with_context(|| format!("cannot connect to {ports:?}"))?;
        self.exchange(connection, request, id).with_context(|| format!("no response from {ports:?}: {request}"))
    }

    fn exchange(&mut self, mut connection: Connection, request: &Request, id: &str) -> io::Result<Response> {
        let response = match &mut connection {
            Connection::Http1(stream) => http1::exchange(stream, request, id)?,
            Connection::Http2(connection) => connection.exchange(request, id)?,
        };

        if response.is_reusable {
            self.idle.insert(ConnectionKey::of(request), connection);
        }
        Ok(response)
    }

    fn connect(&self, request: &Request) -> Result<Connection> {
        let port = if request.protocol.has_tls() { self.ports.https } else { self.ports.http };
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::from((request.client, 0)).into())?;
        socket.connect(&SocketAddr::from((NODE, port)).into())?;
        // Closed connections would otherwise use up the ports in a long run.
        socket.set_linger(Some(std::time::Duration::ZERO))?;

        let stream = TcpStream::from(socket);
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        if !request.protocol.has_tls() {
            return Ok(Connection::Http1(BufReader::new(Box::new(stream))));
        }

        let session =
            ClientConnection::new(self.certificates.client_config(request), request.server_name.clone().try_into()?)?;
        let stream: Stream = BufReader::new(Box::new(StreamOwned::new(session, stream)));

        Ok(if request.protocol == Protocol::Http2 {
            Connection::Http2(Box::new(http2::Connection::open(stream)?))
        } else {
            Connection::Http1(stream)
        })
    }
}
