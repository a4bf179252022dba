//! The servers behind the proxies: backends that record each request, and an authentication server.

use std::collections::HashMap;
use std::io::{self, BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::ops::Range;
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;

use crate::ingress::case::Backend;
use crate::ingress::head::Head;
use crate::ingress::uri::Parts;

/// The ports of every Service.
pub(crate) const PORTS: Range<u16> = 9000..9015;

/// The port and the pages that `vocabulary.yaml` names.
const AUTH_PORT: u16 = 9100;
const ERROR_PAGE: &str = "/error-page";
pub(crate) const SIGN_IN: &str = "https://sign-in.test/";

/// The header by which a client finds its request among the deliveries.
pub(crate) const ID_HEADER: &str = "x-compare-id";

/// Returns the address of a Service's endpoint.
pub(crate) fn address(service: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, service)
}

/// A request as a backend received it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Delivery {
    pub(crate) backend: Backend,
    pub(crate) target: String,
    /// The header `X-User`, which the authentication server sets and clients try to forge.
    pub(crate) user: Option<String>,
}

/// The deliveries by ID. They are recorded, not echoed, because a proxy could forward a request and return an error.
#[derive(Clone, Default)]
pub(crate) struct Backends(Arc<Mutex<HashMap<String, Delivery>>>);

impl Backends {
    /// Starts the servers, which run until the process exits.
    pub(crate) fn start() -> io::Result<Self> {
        let backends = Self::default();

        for port in PORTS.chain([AUTH_PORT]) {
            let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))?;
            let backends = backends.clone();
            thread::spawn(move || backends.accept(&listener));
        }

        Ok(backends)
    }

    pub(crate) fn take_delivery(&self, id: &str) -> Option<Delivery> {
        self.0.lock().remove(id)
    }

    fn accept(&self, listener: &TcpListener) {
        for stream in listener.incoming().flatten() {
            let backends = self.clone();
            thread::spawn(move || backends.serve(&stream));
        }
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let SocketAddr::V4(local) = stream.local_addr()? else { return Ok(()) };
        let backend = Backend { service: local.ip().octets()[3], port: local.port() };
        let mut reader = BufReader::new(stream);

        loop {
            let head = Head::read(&mut reader)?;
            // No request has content, but a proxy may send its last chunk, which reads like a head.
            if head.get("transfer-encoding").is_some() {
                Head::read(&mut reader)?;
            }

            let status = if backend.port == AUTH_PORT {
                authorize(&head)
            } else if target(&head) == ERROR_PAGE {
                "200 OK".to_owned()
            } else {
                let delivery = Delivery { backend, target: target(&head).to_owned(), user: head.get("x-user") };
                self.0.lock().insert(head.get(ID_HEADER).unwrap_or_default(), delivery);
                "200 OK".to_owned()
            };
            stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes())?;
        }
    }
}

fn target(head: &Head) -> &str {
    let after_method = head.first_line.split_once(' ').unwrap_or_default().1;
    after_method.strip_suffix(" HTTP/1.1").unwrap_or(after_method)
}

/// Returns the status and headers for an authentication request. Like a single sign-on server, it exempts some paths,
/// so the result depends on the path that the proxy reports.
fn authorize(head: &Head) -> String {
    let url_header = if target(head).starts_with("/nginx") { "x-original-url" } else { "x-forwarded-uri" };
    let path = Parts::of(&head.get(url_header).unwrap_or_default()).resolved_path();

    let cookies = head.get("cookie").unwrap_or_default();
    match cookies.split("; ").find_map(|cookie| cookie.strip_prefix("session=")) {
        Some("valid") => "200 OK\r\nx-user: ann".to_owned(),
        Some("banned") => "403 Forbidden".to_owned(),
        Some(_) => format!("302 Found\r\nlocation: {SIGN_IN}"),
        None if path.starts_with("/static") => "200 OK".to_owned(),
        None => "401 Unauthorized".to_owned(),
    }
}
