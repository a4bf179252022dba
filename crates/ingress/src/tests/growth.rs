//! Tests the proxy with concurrent clients, which it spreads over its threads.

use futures::future::join_all;
use hyper::client::conn::http2;

use super::*;

fn to_service(name: &str) -> Vec<Rule> {
    vec![rule("/", name, BackendProtocol::Http1)]
}

async fn tls_client() -> (Proxy, tokio_rustls::client::TlsStream<TcpStream>) {
    let proxy = Proxy::default();
    let port = free().await;
    proxy.set_endpoints(endpoint_map(&[("web", &[start("web").await])]), &[]);
    assert!(proxy.set_table(table(&[(port, Protocol::Https)], to_service("web")), &none()).await.is_empty());

    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    (proxy, pool::tls::connect_http2("a.test".try_into().unwrap(), stream).await.unwrap())
}

#[tokio::test]
async fn route_changes_fail_no_request_and_lose_no_count() {
    const CLIENTS: u32 = 8;
    const ROUNDS: u32 = 40;

    let web = start("web").await;
    let (proxy, port) = proxy(to_service("0"), &[("0", &[web])]).await;
    let client = async |_| {
        for round in 0..ROUNDS {
            let service = (round % 8).to_string();
            proxy.set_endpoints(endpoint_map(&[(&service, &[web])]), &[]);
            assert!(proxy.set_table(table(&[(port, Protocol::Http)], to_service(&service)), &none()).await.is_empty());
            assert_eq!(send_request(port, get("/")).await.0, StatusCode::OK);
        }
    };
    join_all((0..CLIENTS).map(client)).await;

    let samples = proxy.observer().samples().into_iter();
    let requests = samples.filter(|(labels, _)| labels["__name__"] == "nginx_ingress_controller_requests");
    assert_eq!(requests.map(|(_, count)| count).sum::<f64>(), f64::from(CLIENTS * ROUNDS));
}

#[test]
fn an_endpoint_lives_until_its_last_service_drops_it() {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    let mut upstreams = Upstreams::default();
    let mut update = |services| upstreams.update(services, &Network::default()).len();

    assert_eq!(update(endpoint_map(&[("a", &[address]), ("b", &[address])])), 0);
    assert_eq!(update(endpoint_map(&[("a", &[])])), 0);
    assert_eq!(update(endpoint_map(&[("b", &[]), ("c", &[address])])), 0);
    assert_eq!(update([(Name::new("d", "c"), Vec::new())].into()), 1);
}

#[tokio::test]
async fn batched_http2_streams_arrive_intact() {
    let (_proxy, stream) = tls_client().await;
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);

    let echo = async |size: usize| {
        let sent: Bytes = (0..=250).cycle().take(size).collect();
        let request = Request::post("https://a.test/sink").body(Full::new(sent.clone())).unwrap();
        let response = sender.clone().send_request(request).await.unwrap();
        assert!(response.into_body().collect().await.unwrap().to_bytes() == sent, "{size}");
    };
    join_all([0, 1, 1000, 16 << 10, 64 << 10, 1 << 20, 3 << 20].map(echo)).await;
}

#[tokio::test]
async fn websocket_works_although_the_client_negotiated_http2() {
    let (_proxy, mut stream) = tls_client().await;
    let request = b"GET / HTTP/1.1\r\nhost: a.test\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\nhello";
    stream.write_all(request).await.unwrap();

    let mut received = Vec::new();
    while !received.ends_with(b"\r\n\r\nhello") {
        received.push(stream.read_u8().await.unwrap());
    }
}
