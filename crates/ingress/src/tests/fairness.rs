//! Tests that one client cannot use up the proxy's connections.

use connection_budget::Cost;
use tokio::net::TcpSocket;

use super::*;

const FLOOD: usize = 100;

/// Starts a proxy with capacity for far fewer than [`FLOOD`] connections. It trusts 127.0.0.9 as a proxy.
async fn small_proxy() -> (Proxy, u16) {
    let proxy =
        Proxy::with_budget(None, std::env::temp_dir(), Budget::fixed("test", Cost { bytes: 4 << 20, files: 32 }));
    let port = free().await;

    let mut table = table(&[(port, Protocol::Http)], vec![rule("/", "web", BackendProtocol::default())]);
    table.settings.trusted_proxies = vec!["127.0.0.9/32".parse().unwrap()];
    assert!(proxy.set_table(table, &none()).await.is_empty());
    proxy.set_endpoints(endpoint_map(&[("web", &[start("web").await])]), &[]);
    (proxy, port)
}

async fn connect_from(host: u8, port: u16, sent: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();

    let mut stream = socket.connect(([127, 0, 0, 1], port).into()).await.unwrap();
    stream.write_all(sent.as_bytes()).await.unwrap();
    stream
}

async fn websocket(host: u8, port: u16, forwarded_for: &str) -> io::Result<TcpStream> {
    let upgrade = "GET / HTTP/1.1\r\nhost: a.test\r\nconnection: upgrade\r\nupgrade: websocket";
    let mut stream = connect_from(host, port, &format!("{upgrade}\r\nx-forwarded-for: {forwarded_for}\r\n\r\n")).await;

    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await?);
    }
    Ok(stream)
}

async fn echoes(stream: &mut TcpStream) -> bool {
    stream.write_u8(7).await.is_ok() && stream.read_u8().await.is_ok()
}

#[tokio::test]
async fn flood_displaces_neither_other_clients_nor_an_open_websocket() {
    for sent in [
        "",
        "GET / HTTP/1.1\r\nhost: ",
        "GET /never HTTP/1.1\r\nhost: a.test\r\n\r\n",
        "GET /endless HTTP/1.1\r\nhost: a.test\r\n\r\n",
        "PUT /echo HTTP/1.1\r\nhost: a.test\r\ncontent-length: 9\r\n\r\n",
    ] {
        let (_proxy, port) = small_proxy().await;
        let mut open = websocket(2, port, "192.0.2.1").await.unwrap();

        let mut flood = Vec::new();
        for _ in 0..FLOOD {
            flood.push(connect_from(2, port, sent).await);
        }

        assert_eq!(send_request(port, get("/")).await.0, StatusCode::OK, "{sent}");
        assert!(echoes(&mut open).await, "{sent}");
    }
}

#[tokio::test]
async fn clients_of_a_trusted_proxy_have_their_own_shares() {
    let (_proxy, port) = small_proxy().await;
    let mut flood = Vec::new();
    for _ in 0..FLOOD {
        flood.extend(websocket(9, port, "192.0.2.1").await);
    }

    for _ in 0..4 {
        let mut visitor = websocket(9, port, "192.0.2.2").await.unwrap();
        assert!(echoes(&mut visitor).await);
        flood.push(visitor);
    }

    let mut open = 0;
    for stream in &mut flood {
        open += usize::from(echoes(stream).await);
    }
    assert!(open <= 16, "{open} WebSockets are open");
}
