//! Port forwarding over WebSocket channels, as used by the Python client. The query lists the ports, and each gets one
//! connection. Port `n` uses channel `2 * n` for data and `2 * n + 1` for errors. Both channels start with the port
//! number as two little-endian bytes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::{Sink, forward_error, splice};
use crate::http::query::Query;
use crate::node_client::kubelet::{Kubelets, PodTarget};
use crate::status::ApiError;
use crate::streams::session::{Idle, QUEUE};
use crate::streams::websocket::{WebSocket, numbered};

/// The first byte of each message is the channel number. The base64 variant sends text messages.
pub(super) const BINARY_PROTOCOL: &str = "v4.channel.k8s.io";
pub(super) const TEXT_PROTOCOL: &str = "v4.base64.channel.k8s.io";

/// Maximum number of ports per request: a channel number is one byte, and each port uses two channels.
const PORTS_MAX: usize = 128;

/// Parses the requested ports, in order.
pub(super) fn ports(query: &Query) -> Result<Vec<u16>, ApiError> {
    let number = |text: &str| {
        let port = text.parse().map_err(|_| format!("unable to parse {text:?} as a port"))?;
        if port > 0 { Ok(port) } else { Err(format!("port {text:?} must be > 0")) }
    };
    let ports: Result<Vec<u16>, String> = query.all("ports").flat_map(|list| list.split(',')).map(number).collect();
    match ports.map_err(ApiError::bad_request)? {
        ports if ports.is_empty() => Err(ApiError::bad_request("query parameter \"ports\" is required")),
        ports if ports.len() > PORTS_MAX => Err(ApiError::bad_request(format!("at most {PORTS_MAX} ports at once"))),
        ports => Ok(ports),
    }
}

/// One channel of a WebSocket.
#[derive(Clone)]
pub(super) struct Channel {
    number: u8,
    to: mpsc::Sender<(u8, Bytes)>,
}

impl Channel {
    /// Writes to the channel, waiting if the client is slow.
    pub(super) async fn write(&self, bytes: Bytes) {
        // If the connection has closed, its reader notices.
        let _ = self.to.send((self.number, bytes)).await;
    }
}

/// Forwards until all connections have closed or the client disconnects.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    io: S,
    is_text: bool,
    ports: &[u16],
    kubelets: &Arc<dyn Kubelets>,
    destination: &PodTarget,
) -> io::Result<()> {
    let socket = WebSocket::new(io).await;
    let (to, mut frames) = mpsc::channel(QUEUE);
    let idle = Idle::new();

    let mut inputs = Vec::new();
    let mut connections = JoinSet::new();
    for (number, port) in (0..=u8::MAX).step_by(2).zip(ports.iter().copied()) {
        let (input, from) = mpsc::channel(QUEUE);
        inputs.push(input);
        let pair = [number, number + 1].map(|number| Channel { number, to: to.clone() });
        connections.spawn(connect(kubelets.clone(), destination.clone(), port, from, pair, idle.clone()));
    }
    // `frames` must end when the last connection has closed.
    drop(to);

    let reading = async {
        while let Some(message) = socket.receive().await? {
            let Some((channel, data)) = numbered(&message, is_text) else { continue };
            let input = inputs.get(usize::from(channel / 2)).filter(|_| channel % 2 == 0);
            if let Some(input) = input {
                // The send fails only if the connection has already closed.
                let _ = input.send(data).await;
            }
        }
        Ok(())
    };

    let writing = async {
        while let Some((channel, data)) = frames.recv().await {
            socket.send_numbered(channel, &data, is_text).await?;
        }
        socket.close().await
    };

    tokio::select! {
        outcome = reading => outcome,
        outcome = writing => outcome,
        () = idle.expired() => Ok(()),
    }
}

/// Serves one port's connection, starting with the port number on both channels.
async fn connect(
    kubelets: Arc<dyn Kubelets>,
    destination: PodTarget,
    port: u16,
    mut from: mpsc::Receiver<Bytes>,
    [data, error]: [Channel; 2],
    idle: Idle,
) {
    for channel in [&data, &error] {
        channel.write(Bytes::copy_from_slice(&port.to_le_bytes())).await;
    }
    if let Err(why) = splice(&*kubelets, &destination, port, &mut from, &Sink::Channel(data), &idle).await {
        error.write(forward_error(&destination, &port.to_string(), &why)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expect: Result<&[u16], &str>) {
        let found = ports(&Query::parse(query)).map_err(|error| error.status.message.clone());
        assert_eq!(found, expect.map(<[u16]>::to_vec).map_err(str::to_owned), "{query}");
    }

    #[test]
    fn parses_ports_from_query() {
        check("ports=80", Ok(&[80]));
        check("ports=80,443&ports=1", Ok(&[80, 443, 1]));
        check("", Err("query parameter \"ports\" is required"));
        check("ports=x", Err("unable to parse \"x\" as a port"));
        check("ports=0", Err("port \"0\" must be > 0"));
        check("ports=65536", Err("unable to parse \"65536\" as a port"));
        let many = ["1"; 129].join(",");
        check(&format!("ports={many}"), Err("at most 128 ports at once"));
    }
}
