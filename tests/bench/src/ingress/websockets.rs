//! Measures the memory of open WebSockets in Mesh and in nginx. This process is both their client and their backend.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::process::{self, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::eventually;

use super::clients::{HOST, TIMEOUT, connect};
use super::testbed::{NGINX_TLS, Testbed};
use crate::lab::Lab;
use crate::node::QUORUM_LIMIT;
use crate::output_of;
use crate::process::{Daemon, Memory, with_workers};
use crate::row::Measurement;
use crate::sandbox::SandboxExt;

/// A WebSocket takes two sockets, and the ingress may use 70% of the data plane's open files.
const FILES_PER_WEBSOCKET: u32 = 3;

/// The benchmark with TLS opens this many times fewer WebSockets, because the handshakes are sequential.
const TLS_DIVISOR: u32 = 5;

const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket";

/// The example in RFC 6455, section 1.3.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

/// Text frames. A client's frame is masked, here with zeros.
const CLIENT_FRAME: &[u8] = b"\x81\x85\0\0\0\0hello";
const SERVER_FRAME: &[u8] = b"\x81\x05hello";

pub(crate) fn plain(lab: &mut Lab) -> Result<Measurement> {
    compare(lab, lab.websockets, 80)
}

pub(crate) fn tls(lab: &mut Lab) -> Result<Measurement> {
    compare(lab, lab.websockets.div_ceil(TLS_DIVISOR), 443)
}

fn compare(lab: &Lab, wanted: u32, port: u16) -> Result<Measurement> {
    let files = raise_file_limit()?;
    let count = wanted.min(files / FILES_PER_WEBSOCKET);

    let testbed = Testbed::up(lab, "bench-web", 1)?;
    let backend = TcpListener::bind((connect(testbed.at(80))?.local_addr()?.ip(), 0))?;
    let address = backend.local_addr()?;
    let objects = include_str!("websockets.yaml").replace("ADDRESS", &address.ip().to_string());
    testbed.sandbox.apply(&objects.replace("PORT", &address.port().to_string()))?;

    set_accept_timeout(&backend, Duration::from_secs(2))?;
    eventually("the first WebSocket", QUORUM_LIMIT, || WebSocket::open(testbed.at(80), &backend))?;
    set_accept_timeout(&backend, TIMEOUT)?;

    let measure = |pid, offset| {
        let proxy = testbed.at(offset + port);
        if port == 80 {
            return memory_for(count, pid, proxy, &backend);
        }

        // Another nginx, which is not measured, is the TLS client.
        let _client = start_nginx(&testbed, 2000, &format!("https://{proxy}"))?;
        memory_for(count, pid, testbed.at(2080), &backend)
    };
    let mesh = measure(testbed.dataplane()?, 0).context("mesh")?;
    let peer = start_nginx(&testbed, 1000, &format!("http://{address}"))?;
    let nginx = measure(peer.pid(), 1000).context("nginx")?;

    let kib_each = |usage: &Usage| usage.growth * 1024.0 / f64::from(count);
    let mut note = format!(
        "{:.2} of nginx ({:.1} KiB); in total with {count} open: mesh {:.1} MiB, nginx {:.1} MiB",
        mesh.growth / nginx.growth,
        kib_each(&nginx),
        mesh.total,
        nginx.total
    );
    if count < wanted {
        note += &format!("; NOT {wanted}, because `ulimit -Hn` is {files}");
    }
    Ok(Measurement { value: kib_each(&mesh), note, ..Measurement::default() })
}

/// A proxy's anonymous memory, in MiB.
struct Usage {
    growth: f64,
    total: f64,
}

/// Opens WebSockets, and then checks that each still carries a message in both directions.
fn memory_for(count: u32, pid: u32, proxy: SocketAddr, backend: &TcpListener) -> Result<Usage> {
    let memory = || with_workers(pid).into_iter().map(|pid| Ok(Memory::of(pid)?.own)).sum::<Result<f64>>();

    // The first connection waits for the worker's startup, which would otherwise count as growth.
    let _first = WebSocket::open(proxy, backend)?;
    let before = memory()?;

    let open = |number| WebSocket::open(proxy, backend).with_context(|| format!("cannot open WebSocket {number}"));
    let sockets = (1..=count).map(open).collect::<Result<Vec<_>>>()?;
    for socket in &sockets {
        transfer(&socket.client, &socket.server, CLIENT_FRAME)?;
        transfer(&socket.server, &socket.client, SERVER_FRAME)?;
    }

    let total = memory()?;
    Ok(Usage { growth: total - before, total })
}

/// Both ends of a proxied connection.
struct WebSocket {
    client: TcpStream,
    server: TcpStream,
}

impl WebSocket {
    fn open(proxy: SocketAddr, backend: &TcpListener) -> Result<Self> {
        let request = format!(
            "GET /socket HTTP/1.1\r\nHost: {HOST}\r\n{UPGRADE}\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {KEY}\r\n\r\n"
        );
        let mut client = connect(proxy)?;
        client.write_all(request.as_bytes())?;

        let (mut server, _) = backend.accept().context("the proxy did not connect to the backend")?;
        server.set_read_timeout(Some(TIMEOUT))?;
        read_head(&server, "GET /socket")?;

        let response =
            format!("HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\nSec-WebSocket-Accept: {ACCEPT}\r\n\r\n");
        server.write_all(response.as_bytes())?;
        read_head(&client, "HTTP/1.1 101")?;
        Ok(Self { client, server })
    }
}

/// Reads an HTTP message head that no data follows yet.
fn read_head(stream: &TcpStream, start: &str) -> Result<()> {
    let mut reader = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0, "the proxy closed the connection");
    }

    ensure!(head.starts_with(start), "expected {start}, but received {head}");
    Ok(())
}

fn transfer(mut from: &TcpStream, mut to: &TcpStream, frame: &[u8]) -> Result<()> {
    from.write_all(frame)?;

    let mut received = vec![0; frame.len()];
    to.read_exact(&mut received).context("an open WebSocket stopped working")?;
    ensure!(received == frame, "the proxy changed a frame");
    Ok(())
}

/// Starts nginx with its default buffer sizes, on ports that are `offset` above 80 and 443.
fn start_nginx(testbed: &Testbed, offset: u16, upstream: &str) -> Result<Daemon> {
    let plain_port = offset + 80;
    let tls_port = offset + 443;
    let http = format!(
        "server {{
             listen {plain_port}; listen {tls_port} ssl; {NGINX_TLS}
             location / {{
                 proxy_pass {upstream}; proxy_http_version 1.1; proxy_read_timeout 1h;
                 proxy_ssl_protocols TLSv1.3; proxy_ssl_server_name on; proxy_ssl_name {HOST};
                 proxy_set_header Host $host;
                 proxy_set_header Connection upgrade;
                 proxy_set_header Upgrade $http_upgrade;
             }}
         }}"
    );

    let nginx = testbed.nginx(&testbed.sandbox.namespace_path("node-1"), &format!("nginx-{offset}"), "1", &http)?;
    nginx.ready_when(|| testbed.check_listening(plain_port))
}

/// Linux applies the receive timeout to `accept`, but the standard library can set it only on a stream.
fn set_accept_timeout(listener: &TcpListener, timeout: Duration) -> Result<()> {
    Ok(TcpStream::from(OwnedFd::from(listener.try_clone()?)).set_read_timeout(Some(timeout))?)
}

/// Raises the limit on open files to the hard limit, for this process and its later children. Returns the limit.
fn raise_file_limit() -> Result<u32> {
    let limit: u32 = output_of(Command::new("sh").args(["-c", "ulimit -Hn"]))?.trim().parse()?;
    output_of(Command::new("prlimit").args([format!("--pid={}", process::id()), format!("--nofile={limit}")]))?;
    Ok(limit)
}
