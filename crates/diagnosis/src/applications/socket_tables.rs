//! Reads the sockets of a process's network namespace from `/proc`. The application notices nothing.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;

use controllers::verdict::sockets::{Transport, parse_listener};

/// Maximum number of rows that are read from one table. The listeners of a pod with more are unknown.
const ROWS_MAX: usize = 10_000;

/// Returns the addresses that listen. It takes milliseconds, because the kernel walks a hash table of the whole machine.
pub(super) fn listening(pid: u32, transport: Transport) -> io::Result<Vec<SocketAddr>> {
    let path = format!("/proc/{pid}/net/{}", if transport == Transport::Tcp { "tcp" } else { "udp" });

    // A kernel without IPv6 lacks this table. If the process has exited instead, the next read fails too.
    let mut sockets = match read_table(&format!("{path}6"), transport) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        sockets => sockets?,
    };

    sockets.extend(read_table(&path, transport)?);
    Ok(sockets)
}

fn read_table(path: &str, transport: Transport) -> io::Result<Vec<SocketAddr>> {
    let mut sockets = Vec::new();

    for (index, row) in BufReader::new(File::open(path)?).lines().skip(1).enumerate() {
        if index == ROWS_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        match parse_listener(&row?) {
            Some(socket) => sockets.push(socket),
            // TCP listeners come before all connections.
            None if transport == Transport::Tcp => break,
            None => {}
        }
    }
    Ok(sockets)
}

/// Returns a text that changes with the number of sockets. It takes microseconds.
pub(super) fn counts(pid: u32) -> String {
    let files = ["sockstat", "sockstat6"].map(|name| fs::read_to_string(format!("/proc/{pid}/net/{name}")));
    let rows = files.iter().flatten().flat_map(|text| text.lines());

    // A row begins like `TCP: inuse 2`. Its other numbers count the whole machine.
    rows.flat_map(|row| row.split(' ').take(3)).collect()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream, UdpSocket};

    use super::*;

    #[test]
    fn lists_listeners_but_not_connections() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();

        let tcp = listening(std::process::id(), Transport::Tcp).unwrap();
        assert!(tcp.contains(&server.local_addr().unwrap()) && !tcp.contains(&client.local_addr().unwrap()));
        assert!(listening(std::process::id(), Transport::Udp).unwrap().contains(&datagrams.local_addr().unwrap()));
        assert!(listening(u32::MAX, Transport::Tcp).is_err());
    }
}
