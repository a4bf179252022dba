//! `echo-server NAME PORT` runs in the pods of the Services suite. It responds to each datagram, and to each byte on a
//! TCP connection, with its name and the client's address. Without arguments it only holds a pod's namespaces.
//!
//! As a container's first process it ignores SIGTERM, so a deleted pod keeps serving until the suite kills it.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::{env, thread};

fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = env::args().collect();
    let [_, name, port] = &arguments[..] else {
        loop {
            thread::park();
        }
    };

    let address = (Ipv4Addr::UNSPECIFIED, port.parse::<u16>()?);
    let socket = UdpSocket::bind(address)?;
    let listener = TcpListener::bind(address)?;

    thread::scope(|scope| {
        scope.spawn(|| serve_datagrams(name, &socket));
        for stream in listener.incoming().flatten() {
            scope.spawn(move || serve_stream(name, stream));
        }
    });
    Ok(())
}

fn serve_datagrams(name: &str, socket: &UdpSocket) {
    while let Ok((_, client)) = socket.recv_from(&mut [0]) {
        // The client reports a missing response.
        let _ = socket.send_to(format!("{name} {}", client.ip()).as_bytes(), client);
    }
}

fn serve_stream(name: &str, mut stream: TcpStream) -> io::Result<()> {
    let response = format!("{name} {}", stream.peer_addr()?.ip());
    while stream.read(&mut [0])? > 0 {
        stream.write_all(response.as_bytes())?;
    }
    Ok(())
}
