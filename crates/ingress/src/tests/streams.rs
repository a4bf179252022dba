//! Tests streams that stay open for a long time.

use futures::channel::mpsc::{UnboundedSender, unbounded};
use hyper::client::conn::http2::{self, SendRequest};
use tokio::time::timeout;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(30);

type Upload = UnboundedSender<Result<Frame<Bytes>, body::Error>>;

pub(super) async fn connect_http2(port: u16) -> SendRequest<Body> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Opens a stream on which the backend echoes the upload.
async fn open_echo(sender: &mut SendRequest<Body>) -> (Upload, Incoming) {
    let (upload, frames) = unbounded();
    let request = Request::post("http://a.test/echo").body(StreamBody::new(frames).boxed_unsync()).unwrap();

    let response = timeout(TIMEOUT, sender.send_request(request)).await.unwrap().unwrap();
    assert_eq!(response.status(), 200);
    (upload, response.into_body())
}

/// Advances the clocks of the proxy's threads. Meanwhile this thread is blocked, so its clients answer nothing.
fn skip_ten_minutes(proxy: &Proxy) {
    for runtime in proxy.listeners.workers.runtimes() {
        let skipping = runtime.spawn(async {
            tokio::time::pause();
            for _ in 0..600 {
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            tokio::time::resume();
        });
        futures::executor::block_on(skipping).unwrap();
    }
}

/// Starts an HTTP/2 backend that allows two streams on a connection. It can send GOAWAY after the first request.
async fn limited_backend(goes_away: bool) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    let serve = move |stream| async move {
        let requested = tokio::sync::Notify::new();
        let service = service_fn(|request| {
            requested.notify_one();
            backend("web", request)
        });

        let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        let mut connection =
            Box::pin(builder.max_concurrent_streams(2).serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            _ = &mut connection => return,
            () = requested.notified(), if goes_away => connection.as_mut().graceful_shutdown(),
        }
        drop(connection.await);
    };
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream));
        }
    });
    address
}

#[tokio::test]
async fn a_backend_connection_that_takes_no_more_streams_is_not_waited_for() {
    for goes_away in [false, true] {
        let web = limited_backend(goes_away).await;
        let (_proxy, port) = proxy(vec![rule("/", "web", BackendProtocol::H2c)], &[("web", &[web])]).await;
        let mut sender = connect_http2(port).await;

        let mut open = Vec::new();
        for _ in 0..7 {
            open.push(open_echo(&mut sender).await);
        }
    }
}

#[tokio::test]
async fn a_stream_survives_a_client_that_neither_sends_nor_reads() {
    for protocol in [BackendProtocol::H2c, BackendProtocol::Http1] {
        let (proxy, port) = proxy(vec![rule("/", "web", protocol)], &[("web", &[start("web").await])]).await;
        let mut sender = connect_http2(port).await;
        let (upload, download) = open_echo(&mut sender).await;

        skip_ten_minutes(&proxy);
        upload.unbounded_send(Ok(Frame::data("late".into()))).unwrap();
        drop(upload);
        assert_eq!(download.collect().await.unwrap().to_bytes(), "late");
    }
}

#[tokio::test]
async fn a_connection_is_idle_only_once_its_client_has_the_whole_response() {
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a.test\r\n\r\n";

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let rules = vec![rule("/", "web", BackendProtocol::Http1)];
    let (proxy, port) = proxy(rules, &[("web", &[listener.local_addr().unwrap()])]).await;

    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    let mut client = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
    client.write_all(REQUEST).await.unwrap();

    // The response fits into the proxy's socket, but not into the client's.
    let (mut backend, _) = listener.accept().await.unwrap();
    backend.read_u8().await.unwrap();
    let response = format!("HTTP/1.0 200 OK\r\ncontent-length: 30001\r\n\r\n{}$", "a".repeat(30_000));
    backend.write_all(response.as_bytes()).await.unwrap();
    backend.read_to_end(&mut Vec::new()).await.unwrap();
    drop(listener);

    skip_ten_minutes(&proxy);
    let mut version = [0; 8];
    client.read_exact(&mut version).await.unwrap();
    assert_eq!(&version, b"HTTP/1.1", "the backend's version does not reach the client");

    while client.read_u8().await.unwrap() != b'$' {}
    client.write_all(REQUEST).await.unwrap();
    assert_eq!(client.read_u8().await.unwrap(), b'H');

    // This acknowledges the response at once.
    client.write_all(b"\r\n").await.unwrap();
    skip_ten_minutes(&proxy);
    timeout(TIMEOUT, client.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
}
