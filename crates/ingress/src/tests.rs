//! Tests the proxy against small hyper servers.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, Version};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use ingress_core::source::{BackendProtocol, Match, PathMatch, ToHttps};
use ingress_core::{Backend, Listener, Name, Port, Protocol, Route, Rule, Source};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::body::{Body, empty, text};

mod annotations;
mod fairness;
mod gateways;
mod growth;
mod key_exchange;
mod protection;
mod streams;

/// A test backend. Depending on the request, it echoes the request line and headers, the body, or an upgraded stream.
async fn backend(name: &'static str, mut request: Request<Incoming>) -> Result<Response<Body>, Infallible> {
    if request.headers().contains_key("upgrade") {
        let side = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let mut side = TokioIo::new(side.await.unwrap());
            let mut bytes = [0; 64];
            while let Ok(count @ 1..) = side.read(&mut bytes).await {
                side.write_all(&bytes[..count]).await.unwrap();
            }
        });
        let response = Response::builder().status(101).header("upgrade", "websocket").header("connection", "upgrade");
        return Ok(response.body(empty()).unwrap());
    }
    if request.headers().get("content-type").is_some_and(|kind| kind == "application/grpc") {
        assert_eq!(request.version(), Version::HTTP_2);
        let body = request.into_body().collect().await.unwrap().to_bytes();
        let trailers = [("grpc-status", "0"), ("grpc-message", name)];
        let trailers = trailers.map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
        let frames = [Ok(Frame::data(body)), Ok(Frame::trailers(HeaderMap::from_iter(trailers)))];
        return Ok(Response::new(BodyExt::boxed_unsync(StreamBody::new(futures::stream::iter(frames)))));
    }
    Ok(match request.uri().path() {
        "/auth" => {
            let user = request.headers().get("cookie").filter(|_| request.headers().contains_key("x-original-url"));
            let response =
                Response::builder().status(if user.is_some() { 202 } else { 401 }).header("set-cookie", "fresh=1");
            response.header("x-user", user.map_or(&b""[..], HeaderValue::as_bytes)).body(text("sign in")).unwrap()
        }
        // Approves like an authentication server, and reports the request's headers in `X-Seen`.
        "/reflect" => {
            let seen = request.headers().iter().map(|(name, value)| format!("[{name}={}]", value.to_str().unwrap()));
            let response = Response::builder().header("x-seen", seen.collect::<String>());
            let response = response.header("set-cookie", "fresh=1; Path=/in/a; Domain=in.test");
            response.header("location", "http://in.test/a").body(text("approved")).unwrap()
        }
        "/sink" => Response::new(text(request.into_body().collect().await.unwrap().to_bytes())),
        "/endless" => {
            let frames = futures::stream::repeat_with(|| Ok(Frame::data(Bytes::from_static(&[0; 16 << 10]))));
            Response::new(BodyExt::boxed_unsync(StreamBody::new(frames)))
        }
        "/never" => std::future::pending().await,
        "/echo" => Response::new(request.into_body().map_err(Into::into).boxed_unsync()),
        "/grpc" => {
            assert_eq!(
                (request.version(), &request.headers()["te"]),
                (Version::HTTP_2, &HeaderValue::from_static("trailers"))
            );
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", HeaderValue::from_static("0"));
            let frames = [Ok(Frame::data(body)), Ok(Frame::trailers(trailers))];
            Response::new(BodyExt::boxed_unsync(StreamBody::new(futures::stream::iter(frames))))
        }
        path => {
            let headers =
                request.headers().iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().unwrap()));
            let query = request.uri().query().map(|query| format!("query: {query}\n"));
            let lines: String = headers.chain(query).collect();
            Response::new(text(format!("{name} {} {path}\n{lines}", request.method())))
        }
    })
}

async fn start(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let serve = service_fn(move |request| backend(name, request));
                let builder = auto::Builder::new(TokioExecutor::new());
                drop(builder.serve_connection_with_upgrades(TokioIo::new(stream), serve).await);
            });
        }
    });
    address
}

/// No ports are reserved.
fn none() -> BTreeSet<u16> {
    BTreeSet::new()
}

async fn free() -> u16 {
    TcpListener::bind("[::]:0").await.unwrap().local_addr().unwrap().port()
}

fn service(name: &str) -> (Name, Port) {
    (Name::new("d", name), Port::Number(80))
}

fn rule(path: &str, name: &str, protocol: BackendProtocol) -> Rule {
    let (service, port) = service(name);
    Rule {
        matches: vec![Match { path: PathMatch::Prefix(path.into()), ..Match::default() }],
        backends: vec![Backend { service, port, weight: 1, speaks: protocol, ..Backend::default() }],
        ..Rule::default()
    }
}

fn table(ports: &[(u16, Protocol)], rules: Vec<Rule>) -> Table {
    let listeners =
        ports.iter().map(|(port, protocol)| Listener { port: *port, protocol: *protocol, ..Listener::default() });
    let ports = ports.iter().map(|(port, _)| *port).collect();
    let routes = vec![Route { ports, hosts: vec!["a.test".into()], rules, ..Route::default() }];
    Table::new([("one", &Source { listeners: listeners.collect(), routes, ..Source::default() })])
}

/// Starts a proxy on a free port with these rules and endpoints.
async fn proxy(rules: Vec<Rule>, endpoints: &[(&str, &[SocketAddr])]) -> (Proxy, u16) {
    let proxy = Proxy::default();
    let port = free().await;
    assert!(proxy.set_table(table(&[(port, Protocol::Http)], rules), &none()).await.is_empty());
    proxy.set_endpoints(endpoint_map(endpoints), &[]);
    (proxy, port)
}

fn endpoint_map(endpoints: &[(&str, &[SocketAddr])]) -> BTreeMap<Name, ServiceEndpoints> {
    let endpoint = |address: &SocketAddr| UpstreamEndpoint { address: *address, protocol: None };
    let ports = |all: &[SocketAddr]| vec![(Port::Number(80), all.iter().map(endpoint).collect())];
    endpoints.iter().map(|(name, all)| (Name::new("d", name), ports(all))).collect()
}

async fn send_request(port: u16, request: Request<Full<Bytes>>) -> (StatusCode, HeaderMap, String) {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    (head.status, head.headers, String::from_utf8_lossy(&body).into_owned())
}

fn get(path: &str) -> Request<Full<Bytes>> {
    Request::builder().uri(path).header("host", "a.test").body(Full::default()).unwrap()
}

#[tokio::test]
async fn forwards_requests_with_forwarding_headers() {
    let web = start("web").await;
    let (_proxy, port) = proxy(
        vec![rule("/", "web", BackendProtocol::Http1), rule("/none", "none", BackendProtocol::Http1)],
        &[("web", &[web])],
    )
    .await;
    let mut request = get("/x?y=1");
    request.headers_mut().insert("x-forwarded-for", HeaderValue::from_static("10.9.9.9"));
    let (status, _, body) = send_request(port, request).await;
    assert_eq!(status, 200);
    assert!(body.starts_with("web GET /x\n"), "{body}");
    for line in ["host: a.test", "x-forwarded-for: 127.0.0.1", "x-forwarded-proto: http", "x-real-ip: 127.0.0.1"] {
        assert!(body.contains(line), "{line}: {body}");
    }
    assert_eq!(send_request(port, get("/none")).await.0, 503);
    let mut other = get("/");
    other.headers_mut().insert("host", HeaderValue::from_static("b.test"));
    assert_eq!(send_request(port, other).await.0, 404);
}

#[tokio::test]
async fn streams_bodies_and_relays_upgrades() {
    let web = start("web").await;
    let limited = Rule { body_limit: Some(10), ..rule("/small", "web", BackendProtocol::Http1) };
    let (_proxy, port) = proxy(vec![rule("/", "web", BackendProtocol::Http1), limited], &[("web", &[web])]).await;
    let large = "x".repeat(8 << 20);
    let post = |path: &str, body: &str| {
        Request::post(path).header("host", "a.test").body(Full::new(Bytes::from(body.to_owned()))).unwrap()
    };
    let (status, _, body) = send_request(port, post("/echo", &large)).await;
    assert_eq!((status.as_u16(), body.len()), (200, large.len()));
    assert_eq!(send_request(port, post("/small", "more than ten")).await.0, 413);
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream
        .write_all(b"GET /ws HTTP/1.1\r\nhost: a.test\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\r\n")
        .await
        .unwrap();
    let mut response = [0; 1024];
    let count = stream.read(&mut response).await.unwrap();
    assert!(response[..count].starts_with(b"HTTP/1.1 101"));
    stream.write_all(b"hello").await.unwrap();
    stream.read_exact(&mut response[..5]).await.unwrap();
    assert_eq!(&response[..5], b"hello");
}

#[tokio::test]
async fn grpc_trailers_are_preserved() {
    let web = start("web").await;
    let (_proxy, port) = proxy(vec![rule("/", "web", BackendProtocol::H2c)], &[("web", &[web])]).await;
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    let request =
        Request::post("http://a.test/grpc").header("te", "trailers").body(Full::new(Bytes::from("abc"))).unwrap();
    let response = sender.send_request(request).await.unwrap().into_body().collect().await.unwrap();
    assert_eq!(response.trailers().unwrap()["grpc-status"], "0");
    assert_eq!(response.to_bytes(), "abc");
}

#[tokio::test]
async fn no_response_to_head_has_a_body_in_http2() {
    let rules = vec![rule("/up", "web", BackendProtocol::Http1), rule("/down", "none", BackendProtocol::Http1)];
    let (_proxy, port) = proxy(rules, &[("web", &[start("web").await]), ("none", &[])]).await;
    let mut sender = streams::connect_http2(port).await;

    for (path, status) in [("/up", 200), ("/down", 503), ("/unknown", 404)] {
        let request = Request::head(format!("http://a.test{path}")).body(empty()).unwrap();
        let response = sender.send_request(request).await.unwrap();

        assert_eq!(response.status(), status, "{path}");
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "", "{path}");
    }
}

#[tokio::test]
async fn fails_over_from_dead_endpoint() {
    let web = start("web").await;
    let refusing = SocketAddr::from(([127, 0, 0, 1], free().await));
    let (proxy, port) = proxy(vec![rule("/", "web", BackendProtocol::Http1)], &[("web", &[refusing, web])]).await;
    for _ in 0..20 {
        let request = Request::post("/").header("host", "a.test").body(Full::new(Bytes::from("once"))).unwrap();
        assert_eq!(send_request(port, request).await.0, 200);
    }
    // This endpoint accepts a request and hangs until its node is marked dead.
    let hanging = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let address = hanging.local_addr().unwrap();
    proxy.set_endpoints(endpoint_map(&[("web", &[address])]), &[]);
    let waiting = tokio::spawn(send_request(port, get("/")));
    let (_held, _) = hanging.accept().await.unwrap();
    proxy.set_endpoints(endpoint_map(&[("web", &[web])]), &["127.0.0.2/32".parse().unwrap()]);
    assert_eq!(waiting.await.unwrap().0, 200);
}

#[tokio::test]
async fn request_that_cannot_be_repeated_waits_for_a_suspected_endpoint() {
    let post = Request::post("/").header("host", "a.test").body(Full::new(Bytes::from("once"))).unwrap();

    for (request, others) in [(post, vec![start("web").await]), (get("/"), Vec::new())] {
        let suspected = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let rules = vec![rule("/", "web", BackendProtocol::Http1)];
        let (proxy, port) = proxy(rules, &[("web", &[suspected.local_addr().unwrap()])]).await;

        let waiting = tokio::spawn(send_request(port, request));
        let (mut backend, _) = suspected.accept().await.unwrap();
        backend.read_u8().await.unwrap();

        proxy.set_endpoints(endpoint_map(&[("web", &others)]), &["127.0.0.2/32".parse().unwrap()]);
        assert_eq!(send_request(port, get("/")).await.0, if others.is_empty() { 503 } else { 200 });

        backend.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        assert_eq!(waiting.await.unwrap().0, 204);
    }
}

#[tokio::test]
async fn closed_backend_connection_is_not_reused() {
    let web = start("web").await;
    let (_proxy, port) = proxy(vec![rule("/", "web", BackendProtocol::Http1)], &[("web", &[web])]).await;
    let late = Rule { backend_timeout: Some(50), ..rule("/never", "web", BackendProtocol::Http1) };
    assert_eq!(send_request(port, get("/")).await.0, 200);
    assert!(_proxy.set_table(table(&[(port, Protocol::Http)], vec![late]), &none()).await.is_empty());
    assert_eq!(send_request(port, get("/never")).await.0, 504);
    assert_eq!(send_request(port, get("/")).await.0, 404, "the new table applies immediately");
}

#[tokio::test]
async fn selects_certificate_by_sni() {
    let web = start("web").await;
    let proxy = Proxy::default();
    let port = free().await;
    let secret = Name::new("d", "tls");
    let certificates = vec![secret.clone()];
    let listener = Listener { port, protocol: Protocol::Https, host: "*.test".into(), certificates, claimant: None };
    let rules = vec![Rule { to_https: ToHttps::Always, ..rule("/", "web", BackendProtocol::Http1) }];
    let routes = vec![Route { ports: vec![port], hosts: vec!["a.test".into()], rules, ..Route::default() }];
    let source = Source { listeners: vec![listener], routes, ..Source::default() };
    assert!(proxy.set_table(Table::new([("one", &source)]), &none()).await.is_empty());
    proxy.set_endpoints(endpoint_map(&[("web", &[web])]), &[]);
    let made = rcgen::generate_simple_self_signed(["*.test".to_owned()]).unwrap();
    let mut known = Certificates::default();
    assert!(known.put(secret.clone(), b"no", b"no").is_err());
    known.put(secret, made.cert.pem().as_bytes(), made.signing_key.serialize_pem().as_bytes()).unwrap();
    proxy.set_certificates(known);
    for (name, expect) in [("a.test", true), ("other.example", false)] {
        let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let mut stream = pool::tls::connect_to(name.try_into().unwrap(), stream).await.unwrap();
        let shown = stream.get_ref().1.peer_certificates().unwrap()[0].clone();
        assert_eq!(shown == *made.cert.der(), expect, "{name}");
        stream.write_all(b"GET / HTTP/1.1\r\nhost: a.test\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut response = String::new();
        // Some servers close without a TLS close_notify.
        let _ = stream.read_to_string(&mut response).await;
        assert!(response.starts_with("HTTP/1.1 200") && response.contains("x-forwarded-proto: https"), "{response}");
    }
}

#[tokio::test]
async fn port_in_use_is_reported_and_retried() {
    let other = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let proxy = Proxy::default();
    let port = other.local_addr().unwrap().port();
    let desired_table = || table(&[(port, Protocol::Http)], Vec::new());
    assert_eq!(proxy.set_table(desired_table(), &none()).await[&port].kind(), io::ErrorKind::AddrInUse);
    drop(other);
    assert!(proxy.set_table(desired_table(), &none()).await.is_empty());
    assert_eq!(send_request(port, get("/")).await.0, 404);
    assert!(proxy.set_table(Table::default(), &none()).await.is_empty());
    assert!(TcpStream::connect(("127.0.0.1", port)).await.is_err());
}

#[tokio::test]
async fn translated_port_serves_each_gateway_address() {
    let web = start("web").await;
    let port = free().await;
    // There is no DNAT in this test, so the listeners use the proxy's translated port directly.
    let part = |address: &str, protocol, hosts: &[&str]| ingress_core::source::Dedicated {
        gateway: Name::new("d", address),
        addresses: vec![address.parse().unwrap()],
        listeners: hosts
            .iter()
            .map(|host| Listener { port, protocol, host: (*host).into(), ..Listener::default() })
            .collect(),
        routes: vec![Route {
            ports: vec![port],
            hosts: vec!["a.test".into()],
            rules: vec![rule("/", "web", BackendProtocol::Http1)],
            ..Route::default()
        }],
        canaries: Vec::new(),
    };
    let dedicated =
        vec![part("127.0.0.1", Protocol::Http, &[""]), part("127.0.0.2", Protocol::Https, &["a.test", "b.test"])];
    let proxy = Proxy::default().translated_to(port);
    let source = Source { dedicated, ..Source::default() };
    assert!(proxy.set_table(Table::new([("one", &source)]), &none()).await.is_empty());
    proxy.set_endpoints(endpoint_map(&[("web", &[web])]), &[]);
    assert_eq!(send_request(port, get("/")).await.0, 200);
    for (name, expect) in [("a.test", b"HTTP/1.1 200"), ("b.test", b"HTTP/1.1 421")] {
        let stream = TcpStream::connect(("127.0.0.2", port)).await.unwrap();
        let mut stream = pool::tls::connect_to(name.try_into().unwrap(), stream).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nhost: a.test\r\n\r\n").await.unwrap();
        let mut response = [0; 12];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, expect, "{name}");
    }
    let mut nobodys = TcpStream::connect(("127.0.0.3", port)).await.unwrap();
    assert_eq!(nobodys.read(&mut [0]).await.unwrap(), 0);
}
