//! Tests the client against scripted servers and proxies on the loopback interface.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_rustls::TlsAcceptor;
use tower::ServiceExt;

use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";

/// The login of [`Server::as_proxy`].
const PROXY_LOGIN: &str = "Proxy-Authorization: Basic dTpwQHM=";

struct Server {
    listener: TcpListener,
    address: SocketAddr,
    acceptor: TlsAcceptor,
    trust: Trust,
}

impl Server {
    async fn new() -> Self {
        let identity = rcgen::generate_simple_self_signed(["a.test".into(), "127.0.0.1".into()]).unwrap();
        let chain = vec![identity.cert.der().clone()];
        let key = PrivateKeyDer::Pkcs8(identity.signing_key.serialize_der().into());
        let config = rustls::ServerConfig::builder_with_provider(tls_compat::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain.clone(), key);

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        Self { listener, address, acceptor: Arc::new(config.unwrap()).into(), trust: Trust::Only(chain) }
    }

    async fn accept(&self) -> Box<dyn Stream> {
        Box::new(self.listener.accept().await.unwrap().0)
    }

    async fn start_tls(&self, stream: Box<dyn Stream>) -> Box<dyn Stream> {
        Box::new(self.acceptor.accept(stream).await.unwrap())
    }

    fn as_proxy(&self, scheme: &str) -> Client {
        let proxy = Proxy::parse("test", &format!("{scheme}://u:p%40s@{}", self.address)).unwrap();
        Client::new(self.trust.clone(), Route::Through(proxy))
    }
}

/// Reads a request's head, sends `response`, and returns the head.
async fn respond(stream: &mut Box<dyn Stream>, response: &str) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }

    stream.write_all(response.as_bytes()).await.unwrap();
    stream.flush().await.unwrap();
    head
}

async fn get(client: Client, url: impl AsRef<str>) -> Result<Bytes, Error> {
    let response = client.send(Request::get(url.as_ref()).body(Bytes::new()).unwrap()).await?;
    response.into_body().read(4).await
}

#[tokio::test]
async fn tunnel_hides_the_proxy_login_from_the_server() {
    for scheme in ["http", "https"] {
        let server = Server::new().await;
        let script = async {
            let mut stream = server.accept().await;
            if scheme == "https" {
                stream = server.start_tls(stream).await;
            }

            let connect = respond(&mut stream, "HTTP/1.0 200 Connection established\r\n\r\n").await;
            assert!(connect.starts_with("CONNECT a.test:443 ") && connect.contains(PROXY_LOGIN), "{connect}");

            let request = respond(&mut server.start_tls(stream).await, OK).await;
            assert!(request.starts_with("GET /?q ") && !request.contains("Proxy"), "{request}");
        };

        let ((), body) = tokio::join!(script, get(server.as_proxy(scheme), "https://a.test?q"));
        assert_eq!(body.unwrap(), "{}");
    }
}

#[tokio::test]
async fn proxy_forwards_plain_http() {
    let server = Server::new().await;
    let script = async { respond(&mut server.accept().await, OK).await };

    let (request, body) = tokio::join!(script, get(server.as_proxy("http"), "http://a.test/x"));
    assert!(request.starts_with("GET http://a.test/x ") && request.contains(PROXY_LOGIN), "{request}");
    assert_eq!(body.unwrap(), "{}");
}

#[tokio::test]
async fn error_has_the_status_of_the_proxy() {
    let server = Server::new().await;
    let script = async { respond(&mut server.accept().await, "HTTP/1.1 403 No\r\n\r\n").await };

    let (_, body) = tokio::join!(script, get(server.as_proxy("http"), "https://a.test"));
    assert!(body.unwrap_err().to_string().starts_with(&format!("proxy {}: 403", server.address)));
}

#[tokio::test]
async fn socks_proxy_resolves_the_name() {
    let dialogue: [(&[u8], &[u8]); 3] = [
        (b"\x05\x01\x02", b"\x05\x02"),
        (b"\x01\x01u\x03p@s", b"\x01\0"),
        (b"\x05\x01\0\x03\x06a.test\0\x50", b"\x05\0\0\x01\0\0\0\0\0\0"),
    ];
    let server = Server::new().await;
    let script = async {
        let mut stream = server.accept().await;
        for (expected, reply) in dialogue {
            let mut received = vec![0; expected.len()];
            stream.read_exact(&mut received).await.unwrap();
            assert_eq!(received, expected);
            stream.write_all(reply).await.unwrap();
        }

        respond(&mut stream, OK).await
    };

    let (request, body) = tokio::join!(script, get(server.as_proxy("socks5"), "http://a.test/x"));
    assert!(request.starts_with("GET /x ") && !request.contains("Proxy"), "{request}");
    assert_eq!(body.unwrap(), "{}");
}

#[tokio::test]
async fn rejects_an_untrusted_server() {
    let server = Server::new().await;
    let wrong_name = Tls { server_name: Some("b.test".into()), ..server.trust.clone().into() };

    for tls in [Tls::default(), Trust::Only(Vec::new()).into(), wrong_name] {
        let script = async { server.acceptor.accept(server.accept().await).await.map(drop) };
        let request = get(Client::new(tls, Route::Direct), format!("https://{}", server.address));

        assert!(tokio::join!(script, request).1.unwrap_err().is_tls_mismatch());
    }
}

#[tokio::test]
async fn body_must_be_complete_and_within_the_limit() {
    let server = Server::new().await;

    for (response, is_accepted) in [
        (OK, true),
        ("HTTP/1.0 200 OK\r\n\r\n{}", true),
        ("HTTP/1.0 200 OK\r\n\r\n12345", false),
        ("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}", false),
        ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\n{}\r\n", false),
        ("", false),
    ] {
        // Dropping the stream sends no `close_notify`.
        let script = async { respond(&mut server.start_tls(server.accept().await).await, response).await };
        let request = get(Client::new(server.trust.clone(), Route::Direct), format!("https://{}", server.address));

        let (_, body) = tokio::join!(script, request);
        assert_eq!(body.ok(), is_accepted.then(|| "{}".into()), "{response:?}");
    }
}

#[tokio::test]
async fn waits_for_retry_after_unless_it_exceeds_the_timeout() {
    let server = Server::new().await;
    let script = async {
        respond(&mut server.accept().await, "HTTP/1.1 429 Busy\r\nRetry-After: 1\r\n\r\n").await;
        respond(&mut server.accept().await, "HTTP/1.1 503 Busy\r\nRetry-After: 3600\r\n\r\nlast").await;
    };

    let started = Instant::now();
    let request = get(Client::new(Trust::System, Route::Direct), format!("http://{}", server.address));
    assert_eq!(tokio::join!(script, request).1.unwrap(), "last");
    assert!(started.elapsed() >= Duration::from_secs(1));
}

#[tokio::test]
async fn falls_back_to_ipv4_while_ipv6_hangs() {
    // A listener whose queue is full drops connection attempts.
    let socket = TcpSocket::new_v6().unwrap();
    socket.bind("[::1]:0".parse().unwrap()).unwrap();
    let hanging = socket.listen(0).unwrap();
    let _queued = TcpStream::connect(hanging.local_addr().unwrap()).await.unwrap();

    let server = Server::new().await;
    let addresses = [hanging.local_addr().unwrap(), server.address];
    let resolver = tower::service_fn(move |_| std::future::ready(Ok::<_, Error>(addresses.into_iter())));

    let connecting = connect::connector(resolver, Duration::from_secs(600)).oneshot("http://a.test".parse().unwrap());
    let stream = tokio::time::timeout(Duration::from_secs(30), connecting).await.unwrap().unwrap();
    assert_eq!(stream.inner().peer_addr().unwrap(), server.address);
}
