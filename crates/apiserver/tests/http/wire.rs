//! A small HTTP client, and [`check`], which asserts on a request's response.

use std::convert::Infallible;

use api_json::Value;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Method, Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};

/// The client side of a TLS stream.
pub(crate) type Tls<S> = tokio_rustls::client::TlsStream<S>;

type Body = UnsyncBoxBody<Bytes, Infallible>;

/// The HTTP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    H1,
    H2,
}

impl Protocol {
    pub(crate) fn alpn(self) -> &'static [u8] {
        match self {
            Self::H1 => b"http/1.1",
            Self::H2 => b"h2",
        }
    }
}

/// Both HTTP versions.
pub(crate) const BOTH: [Protocol; 2] = [Protocol::H1, Protocol::H2];

/// A request to send.
pub(crate) struct TestRequest {
    what: String,
    request: Request<Body>,
}

/// Builds a request without a body from a line such as `GET /path`.
pub(crate) fn http_request(line: &str) -> TestRequest {
    let (method, path) = line.split_once(' ').unwrap();
    let builder = Request::builder().method(Method::from_bytes(method.as_bytes()).unwrap());
    let request = builder.uri(format!("https://localhost{path}")).body(Full::default().boxed_unsync()).unwrap();
    TestRequest { what: line.to_owned(), request }
}

impl TestRequest {
    pub(crate) fn with(self, name: &'static str, value: &str) -> Self {
        self.header(name, value.parse().unwrap())
    }

    pub(crate) fn header(mut self, name: &'static str, value: http::HeaderValue) -> Self {
        self.request.headers_mut().insert(name, value);
        self
    }

    pub(crate) fn json(self, value: &Value) -> Self {
        self.with("content-type", "application/json").bytes(value.to_string())
    }

    pub(crate) fn bytes(mut self, body: impl Into<Bytes>) -> Self {
        *self.request.body_mut() = Full::new(body.into()).boxed_unsync();
        self
    }

    /// Streams the body from `chunks`.
    pub(crate) fn chunks(mut self, chunks: impl futures::Stream<Item = Bytes> + Send + 'static) -> Self {
        *self.request.body_mut() = StreamBody::new(chunks.map(|c| Ok(Frame::data(c)))).boxed_unsync();
        self
    }
}

/// A complete response.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) code: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl TestResponse {
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

/// A client connection. An HTTP/2 sender can be cloned for concurrent requests.
#[derive(Debug)]
pub(crate) enum Connection {
    H1(http1::SendRequest<Body>),
    H2(http2::SendRequest<Body>),
}

impl Connection {
    pub(crate) async fn new<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(stream: S, protocol: Protocol) -> Self {
        let io = TokioIo::new(stream);
        match protocol {
            Protocol::H1 => {
                let (sender, connection) = http1::handshake(io).await.unwrap();
                tokio::spawn(connection);
                Self::H1(sender)
            }
            Protocol::H2 => {
                let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await.unwrap();
                tokio::spawn(connection);
                Self::H2(sender)
            }
        }
    }

    /// Sends a request and returns once the response headers have arrived.
    pub(crate) async fn begin(&mut self, req: TestRequest) -> hyper::Result<Response<Incoming>> {
        let mut request = req.request;
        match self {
            Self::H1(sender) => {
                *request.uri_mut() = request.uri().path_and_query().unwrap().as_str().parse().unwrap();
                request.headers_mut().insert("host", "localhost".parse().unwrap());
                sender.ready().await?;
                sender.send_request(request).await
            }
            Self::H2(sender) => {
                sender.ready().await?;
                sender.send_request(request).await
            }
        }
    }

    pub(crate) async fn send(&mut self, req: TestRequest) -> TestResponse {
        let what = req.what.clone();
        let (head, body) = self.begin(req).await.unwrap_or_else(|e| panic!("{what}: {e:?}")).into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        TestResponse { code: head.status.as_u16(), headers: head.headers, body }
    }
}

/// Sends a request, and asserts that the response has `code` and that its body contains `expect`.
pub(crate) async fn check(connection: &mut Connection, req: TestRequest, code: u16, expect: &str) -> TestResponse {
    let what = req.what.clone();
    let reply = connection.send(req).await;
    assert_eq!(reply.code, code, "{what}: {}", reply.text());
    assert!(reply.text().contains(expect), "{what}: {}", reply.text());
    if code >= 400 && reply.header("content-type") == "application/json" {
        assert_eq!(reply.json()["code"], code, "{what}: the Status has the same code");
    }
    assert!(!reply.header("audit-id").is_empty(), "{what}: every response has an audit ID");
    reply
}
