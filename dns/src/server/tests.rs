//! Tests a real server, with a second one as its upstream.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use api_json::{Value, json};
use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::message::name;
use super::{Server, ServerConfig, Upstream};
use crate::zone::{Change, Object};

/// Longer than any of the server's timeouts.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn server(domain: &str, upstream: &[SocketAddr]) -> Server {
    let listen = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))];
    let upstream = Upstream { servers: upstream.to_vec() };
    Server::start(ServerConfig { listen, domain: domain.into(), upstream }).await.expect("a free port")
}

fn apply(server: &Server, kind: Object, name: &str, object: &Value) {
    server.zone().apply(Change { kind, namespace: "shop", name, object: Some(object) });
}

fn service(server: &Server, name: &str, spec: &Value) {
    apply(server, Object::Service, name, &json!({ "spec": spec }));
}

/// Starts the cluster's server and its upstream.
async fn servers() -> (Server, Server) {
    let internet = server("example.com", &[]).await;
    service(&internet, "www", &json!({ "type": "ClusterIP", "clusterIPs": ["192.0.2.80"] }));

    let cluster = server("cluster.local", internet.addresses()).await;
    service(&cluster, "web", &json!({ "type": "ClusterIP", "clusterIPs": ["10.43.0.7"] }));
    service(&cluster, "ext", &json!({ "type": "ExternalName", "externalName": "www.shop.svc.example.com" }));
    service(&cluster, "alias", &json!({ "type": "ExternalName", "externalName": "web.shop.svc.cluster.local" }));
    service(&cluster, "many", &json!({ "type": "ClusterIP", "clusterIPs": ["None"] }));

    let endpoints: Vec<Value> =
        (0..200).map(|n| json!({ "addresses": [format!("10.1.{}.{}", n / 100, n % 100 + 1)] })).collect();
    let slice = json!({ "metadata": { "labels": { "kubernetes.io/service-name": "many" } }, "endpoints": endpoints });
    apply(&cluster, Object::EndpointSlice, "many-1", &slice);
    (cluster, internet)
}

fn question(host: &str, kind: RecordType) -> Message {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name(host).expect("a name"), kind));
    message
}

async fn over_udp(server: SocketAddr, packet: &[u8]) -> Vec<u8> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a socket");
    socket.connect(server).await.expect("an address");
    socket.send(packet).await.expect("sent");

    let mut buffer = vec![0; 65_535];
    let received =
        tokio::time::timeout(TIMEOUT, socket.recv(&mut buffer)).await.expect("a response before the timeout");
    buffer.truncate(received.expect("an answer"));
    buffer
}

async fn send_query(server: &Server, message: &Message) -> Message {
    let answer = over_udp(server.addresses()[0], &message.to_vec().expect("encodes")).await;
    let answer = Message::from_vec(&answer).expect("decodes");
    assert_eq!(answer.metadata.id, message.metadata.id);
    assert!(answer.metadata.recursion_available);
    answer
}

fn summarize(answer: &Message) -> (ResponseCode, Vec<String>) {
    let record = |record: &hickory_proto::rr::Record| format!("{} {}", record.name, record.data);
    (answer.metadata.response_code, answer.answers.iter().map(record).collect())
}

async fn check(server: &Server, host: &str, kind: RecordType, code: ResponseCode, expect: &[&str]) {
    let answer = send_query(server, &question(host, kind)).await;
    let (found, records) = summarize(&answer);
    assert_eq!((found, records.iter().map(String::as_str).collect::<Vec<_>>()), (code, expect.to_vec()), "{host}");
}

#[tokio::test]
async fn stopping_server_answers_queued_queries() {
    let (cluster, _internet) = servers().await;
    let local = "web.shop.svc.cluster.local";
    let forwarded = "www.shop.svc.example.com";
    send_query(&cluster, &question(local, RecordType::A)).await;
    let client = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();

    // The lock holds the server's thread at the first query, so the second is still queued when the socket closes.
    {
        let _zone = cluster.shared.zone.0.write();
        for host in [local, forwarded] {
            client.send_to(&question(host, RecordType::A).to_vec().unwrap(), cluster.addresses()[0]).unwrap();
        }
        cluster.udp_listeners[0].close();
    }

    drop(cluster);
    client.set_nonblocking(true).unwrap();
    let client = UdpSocket::from_std(client).unwrap();

    let codes = [receive_code(&client).await, receive_code(&client).await];
    assert!(codes.contains(&ResponseCode::NoError) && codes.contains(&ResponseCode::ServFail), "{codes:?}");
}

/// A server whose client waits for a response that the upstream server has not sent yet.
struct PendingForward {
    server: Server,
    client: UdpSocket,
    upstream: UdpSocket,
    response: Vec<u8>,
}

async fn pending_forward() -> PendingForward {
    let upstream = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let server = server("cluster.local", &[upstream.local_addr().unwrap()]).await;
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    client.send_to(&question("slow.example", RecordType::A).to_vec().unwrap(), server.addresses()[0]).await.unwrap();

    let mut buffer = [0; 512];
    let (length, source) = upstream.recv_from(&mut buffer).await.unwrap();
    upstream.connect(source).await.unwrap();

    let mut response = Message::from_vec(&buffer[..length]).unwrap();
    response.metadata.message_type = MessageType::Response;
    PendingForward { server, client, upstream, response: response.to_vec().unwrap() }
}

async fn receive_code(client: &UdpSocket) -> ResponseCode {
    let mut buffer = [0; 512];
    let length = tokio::time::timeout(TIMEOUT, client.recv(&mut buffer)).await.unwrap().unwrap();
    Message::from_vec(&buffer[..length]).unwrap().metadata.response_code
}

#[tokio::test]
async fn dropped_server_loses_forwarded_queries() {
    let PendingForward { server, client, upstream, response } = pending_forward().await;
    let forwards = server.shared.forwards.clone();
    drop(server);

    upstream.send(&response).await.unwrap();
    let _finished = forwards.acquire_many(super::FORWARDS as u32).await.unwrap();
    assert!(client.into_std().unwrap().recv(&mut [0; 512]).is_err());
}

#[tokio::test]
async fn shutdown_finishes_forwarded_queries_while_the_successor_serves() {
    let PendingForward { server, client, upstream, response } = pending_forward().await;
    let listen = server.addresses().to_vec();
    let config = ServerConfig { listen, domain: "cluster.local".into(), upstream: Upstream::default() };
    let successor = Server::start(config).await.unwrap();

    // The grace period cannot end before the future is polled again.
    let mut shutdown = Box::pin(server.shutdown());
    assert!(futures::FutureExt::now_or_never(&mut shutdown).is_none());

    for _ in 0..20 {
        send_query(&successor, &question("svc.cluster.local", RecordType::A)).await;
    }
    assert_eq!(successor.metrics().local.get(), 20);

    upstream.send(&response).await.unwrap();
    assert_eq!(receive_code(&client).await, ResponseCode::NoError);
    shutdown.await;
}

#[tokio::test]
async fn shutdown_fails_queries_that_upstream_does_not_answer() {
    let pending = pending_forward().await;

    tokio::time::pause();
    pending.server.shutdown().await;
    tokio::time::resume();

    assert_eq!(receive_code(&pending.client).await, ResponseCode::ServFail);
}

#[tokio::test]
async fn zone_and_cache_are_served_while_the_runtime_is_blocked() {
    let (cluster, _internet) = servers().await;
    send_query(&cluster, &question("www.shop.svc.example.com", RecordType::A)).await;
    let _all_forwards = cluster.shared.forwards.try_acquire_many(super::FORWARDS as u32).unwrap();

    // This socket blocks the runtime's only thread.
    let client = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    client.connect(cluster.addresses()[0]).unwrap();

    // An empty packet must not be taken for the socket's shutdown.
    client.send(&[]).unwrap();

    let mut buffer = [0; 512];
    for (host, code) in [
        ("web.shop.svc.cluster.local", ResponseCode::NoError),
        ("www.shop.svc.example.com", ResponseCode::NoError),
        ("ext.shop.svc.cluster.local", ResponseCode::NoError),
        ("uncached.example.com", ResponseCode::ServFail),
    ] {
        client.send(&question(host, RecordType::A).to_vec().unwrap()).unwrap();
        let length = client.recv(&mut buffer).unwrap();
        assert_eq!(Message::from_vec(&buffer[..length]).unwrap().metadata.response_code, code, "{host}");
    }

    let metrics = cluster.metrics();
    assert_eq!(metrics.requests.get(), 6);
    assert_eq!(metrics.local.get(), 1);
    assert_eq!(metrics.cached.get(), 2);
    assert_eq!(metrics.dropped.get(), 2);
}

#[tokio::test]
async fn label_with_a_dot_has_its_own_cache_entry() {
    let (cluster, _internet) = servers().await;
    let host = "www.shop.svc.example.com";

    let mut lookalike = question(host, RecordType::A);
    lookalike.queries[0].name = Name::from_labels(["www.shop.svc", "example", "com"].map(str::as_bytes)).unwrap();
    assert_eq!(send_query(&cluster, &lookalike).await.metadata.response_code, ResponseCode::NXDomain);

    check(&cluster, host, RecordType::A, ResponseCode::NoError, &["www.shop.svc.example.com. 192.0.2.80"]).await;
}

#[tokio::test]
async fn rewritten_names_and_stub_domains_resolve() {
    let (cluster, _internet) = servers().await;
    let corp = server("corp.test", &[]).await;
    service(&corp, "git", &json!({ "type": "ClusterIP", "clusterIPs": ["192.0.2.9"] }));

    let rewrites = "rewrite name web.test web.shop.svc.cluster.local\nrewrite name www.test www.shop.svc.example.com";
    let stub = format!("corp.test {{\n forward . {}\n}}", corp.addresses()[0]);
    let files = [("a.override".to_owned(), rewrites.to_owned()), ("b.server".to_owned(), stub)];
    cluster.zone().set_custom(Some(crate::Custom::parse(&files.into()).expect("valid").0));

    for (name, address) in
        [("web.test", "10.43.0.7"), ("www.test", "192.0.2.80"), ("git.shop.svc.corp.test", "192.0.2.9")]
    {
        check(&cluster, name, RecordType::A, ResponseCode::NoError, &[&format!("{name}. {address}")]).await;
    }
}

#[tokio::test]
async fn answers_for_the_cluster_and_forwards_the_rest() {
    let (cluster, _internet) = servers().await;
    let ok = ResponseCode::NoError;
    let none = ResponseCode::NXDomain;

    check(&cluster, "web.shop.svc.cluster.local", RecordType::A, ok, &["web.shop.svc.cluster.local. 10.43.0.7"]).await;
    check(&cluster, "WEB.shop.svc.Cluster.local", RecordType::A, ok, &["WEB.shop.svc.Cluster.local. 10.43.0.7"]).await;
    check(&cluster, "web.shop.svc.cluster.local", RecordType::AAAA, ok, &[]).await;
    check(&cluster, "nope.shop.svc.cluster.local", RecordType::A, none, &[]).await;
    check(&cluster, "www.shop.svc.example.com", RecordType::A, ok, &["www.shop.svc.example.com. 192.0.2.80"]).await;
    check(&cluster, "nope.shop.svc.example.com", RecordType::A, none, &[]).await;
    check(
        &cluster,
        "ext.shop.svc.cluster.local",
        RecordType::A,
        ok,
        &["ext.shop.svc.cluster.local. www.shop.svc.example.com.", "www.shop.svc.example.com. 192.0.2.80"],
    )
    .await;
    check(
        &cluster,
        "alias.shop.svc.cluster.local",
        RecordType::A,
        ok,
        &["alias.shop.svc.cluster.local. web.shop.svc.cluster.local.", "web.shop.svc.cluster.local. 10.43.0.7"],
    )
    .await;
    check(
        &cluster,
        "7.0.43.10.in-addr.arpa",
        RecordType::PTR,
        ok,
        &["7.0.43.10.in-addr.arpa. web.shop.svc.cluster.local."],
    )
    .await;
}

#[tokio::test]
async fn takeover_at_same_address_loses_no_query() {
    let old = server("cluster.local", &[]).await;
    let config = ServerConfig {
        listen: old.addresses().to_vec(),
        domain: "cluster.local".into(),
        upstream: Upstream { servers: Vec::new() },
    };
    let new = Server::start(config).await.expect("the address can be shared");
    for server in [&old, &new] {
        service(server, "web", &json!({ "type": "ClusterIP", "clusterIPs": ["10.43.0.7"] }));
    }

    let expect = ["web.shop.svc.cluster.local. 10.43.0.7"];
    let check_lookup = || check(&new, "web.shop.svc.cluster.local", RecordType::A, ResponseCode::NoError, &expect);
    // Each query has its own source port, so the kernel spreads them over both servers.
    for _ in 0..20 {
        check_lookup().await;
    }

    old.shutdown().await;
    for _ in 0..20 {
        check_lookup().await;
    }
    assert!(new.metrics().local.get() >= 20, "the new server answers all queries once it is alone");
}

#[tokio::test]
async fn negative_answer_includes_soa() {
    let (cluster, _internet) = servers().await;
    for (host, kind) in
        [("nope.shop.svc.cluster.local", RecordType::A), ("web.shop.svc.cluster.local", RecordType::AAAA)]
    {
        let answer = send_query(&cluster, &question(host, kind)).await;
        let [authority] = &answer.authorities[..] else { panic!("one authority for {host}") };
        assert_eq!(
            (authority.record_type(), authority.ttl, authority.name.to_string()),
            (RecordType::SOA, 5, "cluster.local.".into())
        );
        assert!(answer.metadata.authoritative);
    }
}

#[tokio::test]
async fn large_response_is_truncated_and_served_over_tcp() {
    let (cluster, _internet) = servers().await;
    let mut message = question("many.shop.svc.cluster.local", RecordType::A);
    let cut = send_query(&cluster, &message).await;
    assert!(cut.metadata.truncation);
    assert_eq!(cut.answers.len(), 29, "512 bytes have space for these");

    let mut edns = Edns::new();
    edns.set_max_payload(4096);
    message.set_edns(edns);
    assert!(send_query(&cluster, &message).await.metadata.truncation, "responses are never fragmented");

    let packet = message.to_vec().expect("encodes");
    let mut stream = TcpStream::connect(cluster.addresses()[0]).await.expect("connected");
    for _ in 0..2 {
        stream.write_u16(u16::try_from(packet.len()).expect("short")).await.expect("sent");
        stream.write_all(&packet).await.expect("sent");
        let mut answer = vec![0; stream.read_u16().await.expect("a length").into()];
        stream.read_exact(&mut answer).await.expect("an answer");
        assert_eq!(Message::from_vec(&answer).expect("decodes").answers.len(), 200);
    }
}

#[tokio::test]
async fn forwarded_addresses_are_rotated() {
    let (cluster, internet) = servers().await;
    service(&internet, "pool", &json!({ "clusterIPs": ["192.0.2.1", "192.0.2.2"] }));

    let mut message = question("pool.shop.svc.example.com", RecordType::A);
    let first = send_query(&cluster, &message).await;
    message.metadata.id ^= 1;
    let second = send_query(&cluster, &message).await;

    assert_eq!(first.answers[0].data, second.answers[1].data);
}

#[tokio::test]
async fn only_negative_answers_in_the_cluster_domain_have_its_soa_record() {
    let (cluster, _internet) = servers().await;

    for (host, expected) in [("web.shop.svc.cluster.local", 1), ("7.0.43.10.in-addr.arpa", 0)] {
        let response = send_query(&cluster, &question(host, RecordType::CNAME)).await;
        assert_eq!(response.authorities.len(), expected, "{host}");
    }
}

#[tokio::test]
async fn rejects_or_drops_invalid_packets() {
    let (cluster, _internet) = servers().await;
    let mut class = question("web.shop.svc.cluster.local", RecordType::A);
    class.queries[0].set_query_class(DNSClass::CH);
    let mut edns = question("web.shop.svc.cluster.local", RecordType::A);
    edns.set_edns(Edns::new().set_version(1).clone());
    let mut notify = question("web.shop.svc.cluster.local", RecordType::A);
    notify.metadata.op_code = OpCode::Notify;
    let any = question("web.shop.svc.cluster.local", RecordType::ANY);

    let cases = [
        (class, ResponseCode::Refused),
        (edns, ResponseCode::BADVERS),
        (notify, ResponseCode::NotImp),
        (any, ResponseCode::NoError),
        (question("cluster.local", RecordType::AXFR), ResponseCode::Refused),
    ];
    for (message, code) in cases {
        // Compare numerically, because two response codes share a number.
        assert_eq!(u16::from(send_query(&cluster, &message).await.metadata.response_code), u16::from(code));
    }

    let broken = over_udp(cluster.addresses()[0], &[7, 7, 1, 0, 0, 9, 0, 0, 0, 0, 0, 0, 1]).await;
    assert_eq!((&broken[..2], broken[3] & 15), (&[7, 7][..], 1), "FORMERR");

    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a socket");
    socket.send_to(&[1, 2, 3], cluster.addresses()[0]).await.expect("sent");
    check(
        &cluster,
        "dns-version.cluster.local",
        RecordType::TXT,
        ResponseCode::NoError,
        &["dns-version.cluster.local. 1.1.0"],
    )
    .await;
    assert_eq!(cluster.metrics().dropped.get(), 1);
}

#[tokio::test]
async fn caches_responses_and_merges_identical_queries() {
    let (cluster, internet) = servers().await;

    let sent_query = question("www.shop.svc.example.com", RecordType::A);
    for _ in 0..3 {
        send_query(&cluster, &sent_query).await;
    }
    assert_eq!((cluster.metrics().forwarded.get(), cluster.metrics().cached.get()), (1, 2));

    let page = cluster.metrics().render();
    assert!(page.contains("coredns_cache_hits_total 2\n"), "{page}");
    assert!(page.contains("coredns_dns_responses_total{rcode=\"NOERROR\"} 3\n"), "{page}");

    let fresh = question("none.shop.svc.example.com", RecordType::A);
    futures::future::join_all((0..20).map(|_| send_query(&cluster, &fresh))).await;
    assert_eq!(internet.metrics().requests.get(), 2);
}

#[tokio::test]
async fn stopped_server_frees_its_address() {
    let unresponsive = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a socket");
    let first = server("cluster.local", &[unresponsive.local_addr().expect("bound")]).await;
    let client = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a socket");
    let packet = question("slow.example", RecordType::A).to_vec().expect("encodes");
    client.send_to(&packet, first.addresses()[0]).await.expect("sent");
    unresponsive.recv(&mut [0; 512]).await.expect("forwarded");

    let listen = first.addresses().to_vec();
    first.shutdown().await;
    let config = ServerConfig { listen, domain: "cluster.local".into(), upstream: Upstream::default() };
    assert!(Server::start(config).await.is_ok());
}

#[tokio::test]
async fn forwarding_loop_ends_with_servfail() {
    let first = server("one.example", &[]).await;
    let second = server("two.example", first.addresses()).await;
    first.set_upstream(&Upstream { servers: second.addresses().to_vec() });

    let skip_timeout = async {
        while first.metrics().requests.get() < 2 {
            tokio::task::yield_now().await;
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(10)).await;
        tokio::time::resume();
    };
    let looping = question("somewhere.else", RecordType::A);
    let (answer, ()) = tokio::join!(send_query(&first, &looping), skip_timeout);
    assert_eq!(answer.metadata.response_code, ResponseCode::ServFail);
    assert!(first.metrics().requests.get() < 20, "{}", first.metrics().requests.get());

    first.set_upstream(&Upstream { servers: first.addresses().to_vec() });
    let answer = send_query(&first, &question("another.else", RecordType::A)).await;
    assert_eq!(answer.metadata.response_code, ResponseCode::ServFail, "the server never queries itself");
}

#[tokio::test]
async fn unresponsive_upstream_costs_one_short_delay() {
    let unresponsive = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a socket");
    let (_, internet) = servers().await;
    service(&internet, "api", &json!({ "type": "ClusterIP", "clusterIPs": ["192.0.2.81"] }));
    let own =
        server("cluster.local", &[unresponsive.local_addr().expect("a local address"), internet.addresses()[0]]).await;

    let started = std::time::Instant::now();
    let expect = "www.shop.svc.example.com. 192.0.2.80";
    check(&own, "www.shop.svc.example.com.", RecordType::A, ResponseCode::NoError, &[expect]).await;
    assert!(started.elapsed() < Duration::from_secs(2), "the timeout is not awaited");

    let mut packet = [0; 512];
    assert!(unresponsive.try_recv(&mut packet).is_ok(), "it was queried first");
    while unresponsive.try_recv(&mut packet).is_ok() {}

    let expect = "api.shop.svc.example.com. 192.0.2.81";
    check(&own, "api.shop.svc.example.com.", RecordType::A, ResponseCode::NoError, &[expect]).await;
    assert!(unresponsive.try_recv(&mut packet).is_err(), "it is now queried last");
}
