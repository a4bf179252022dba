//! Exec and attach over a WebSocket. The first byte of each message is the stream number, and the rest is data.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::node_client::kubelet::Command;
use crate::streams::session::{ERROR, ExitFormat, Incoming, LINGER, Outgoing, RESIZE, STDERR, STDIN, STDOUT};
use crate::streams::upgrade::UNNAMED;
use crate::streams::websocket::{CLOSE_TIMEOUT, WebSocket, numbered};

/// Only version 5 can close stdin.
const V5: &str = "v5.channel.k8s.io";
const V4: &str = "v4.channel.k8s.io";
const V4_TEXT: &str = "v4.base64.channel.k8s.io";
const V1: &str = "channel.k8s.io";
const V1_TEXT: &str = "base64.channel.k8s.io";

/// All supported subprotocols.
pub(super) const PROTOCOLS: &[&str] = &[V5, V4, V4_TEXT, V1, V1_TEXT, UNNAMED];

/// Subprotocols for text-only clients: data is base64 and stream numbers are ASCII digits.
const TEXT_PROTOCOLS: [&str; 2] = [V4_TEXT, V1_TEXT];

/// Subprotocols that report the exit as a Status.
const WITH_STATUS: [&str; 3] = [V5, V4, V4_TEXT];

/// The version 5 channel whose messages close another stream.
const CLOSE: u8 = 255;

/// Serves a client until the command exits or the client disconnects.
pub(super) async fn serve<S: AsyncRead + AsyncWrite + Unpin>(
    io: S,
    protocol: &'static str,
    command: &Command,
    input: mpsc::Sender<Incoming>,
    mut output: mpsc::Receiver<Outgoing>,
) -> io::Result<()> {
    let socket = WebSocket::new(io).await;
    let is_text = TEXT_PROTOCOLS.contains(&protocol);
    let exit_format = if WITH_STATUS.contains(&protocol) { ExitFormat::Status } else { ExitFormat::PlainText };

    let reading = async {
        while let Some(data) = socket.receive().await? {
            if let Some(message) = incoming(&data, is_text) {
                // Keep reading after the command has exited. Otherwise a client that is still sending would be cut off
                // before it receives the exit status.
                let _ = input.send(message).await;
            }
        }

        drop(input);
        Ok::<_, io::Error>(())
    };

    let writing = async {
        // Some clients wait for an initial message to know that they are connected. kubectl uses version 5, and prints
        // "Unknown stream id" if a message arrives before it has set up its streams (kubernetes/kubernetes#131189).
        let waits_for_start = protocol == V5;
        if !waits_for_start {
            socket.send_numbered(first_output_stream(command), &[], is_text).await?;
        }

        while let Some(message) = output.recv().await {
            match message {
                Outgoing::Started if waits_for_start => {
                    socket.send_numbered(first_output_stream(command), &[], is_text).await?;
                }
                Outgoing::Started => {}
                Outgoing::Data(number, data) => socket.send_numbered(number, &data, is_text).await?,
                Outgoing::Ended(status) => {
                    if let Some(encoded) = exit_format.write(&status) {
                        socket.send_numbered(ERROR, &encoded, is_text).await?;
                    }
                    break;
                }
            }
        }
        socket.close().await?;

        // The client's close frame ends `reading`. A client that sends none waits for the end of the stream instead.
        sleep(CLOSE_TIMEOUT).await;
        socket.shutdown().await?;
        sleep(LINGER).await;
        Ok(())
    };

    tokio::select! {
        read = reading => read,
        written = writing => written,
    }
}

/// Returns the first stream that the client reads.
fn first_output_stream(command: &Command) -> u8 {
    match (command.stdout, command.stderr) {
        (true, _) => STDOUT,
        (_, true) => STDERR,
        _ => ERROR,
    }
}

/// Parses a client's message. Returns `None` if it is malformed or for a stream that takes no input.
fn incoming(data: &Bytes, is_text: bool) -> Option<Incoming> {
    let (number, data) = numbered(data, is_text)?;
    match number {
        STDIN => Some(Incoming::Stdin(data)),
        RESIZE => Incoming::resize(&data),
        CLOSE if data.first() == Some(&STDIN) => Some(Incoming::StdinEnd),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use api::status::Status;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::timeout;

    use super::*;
    use crate::streams::session::QUEUE;

    static COMMAND: Command = Command { command: Vec::new(), stdin: true, stdout: true, stderr: false, tty: false };

    /// Returns the bytes that a client receives for some output and an exit status.
    async fn received(protocol: &'static str, status: Status) -> Vec<u8> {
        let (server, mut client) = duplex(1 << 16);
        let (input, _from) = mpsc::channel(QUEUE);
        let (to, output) = mpsc::channel(QUEUE);
        let client_side = async {
            to.send(Outgoing::Started).await.expect("taken");
            to.send(Outgoing::Data(STDOUT, Bytes::from_static(b"hi"))).await.expect("taken");
            to.send(Outgoing::Ended(status.into())).await.expect("taken");
            let mut received = Vec::new();
            while !received.ends_with(&[0x88, 2, 3, 0xe8]) {
                client.read_buf(&mut received).await.expect("more");
            }
            client.write_all(&[0x88, 0x80, 0, 0, 0, 0]).await.expect("taken");
            received
        };
        let (served, received) = tokio::join!(serve(server, protocol, &COMMAND, input, output), client_side);
        served.expect("serving succeeds");
        received
    }

    #[tokio::test]
    async fn encodes_output_for_each_subprotocol() {
        let failed = || Status::failure(500, "InternalError", "no", None);
        let binary = [0x82, 1, 1, 0x82, 3, 1, b'h', b'i'];
        let text = b"\x81\x011\x81\x051aGk=";
        let end = [0x88, 2, 3, 0xe8];
        for old in ["", "channel.k8s.io"] {
            assert_eq!(received(old, Status::success(None)).await, [&binary[..], &end].concat(), "{old}");
            assert_eq!(received(old, failed()).await, [&binary[..], &[0x82, 3, 3, b'n', b'o'], &end].concat(), "{old}");
        }
        assert_eq!(received("base64.channel.k8s.io", failed()).await, [&text[..], b"\x81\x053bm8=", &end].concat());
        for new in ["v4.channel.k8s.io", "v5.channel.k8s.io"] {
            let received = received(new, Status::success(None)).await;
            let encoded = &received[binary.len() + 3..received.len() - end.len()];
            let encoded: Status = serde_json::from_slice(encoded).expect("a Status");
            assert_eq!((encoded, received[binary.len() + 2]), (Status::success(None), ERROR), "{new}");
        }
        assert!(received("v4.base64.channel.k8s.io", failed()).await.starts_with(text));
    }

    #[tokio::test]
    async fn client_that_is_still_sending_gets_exit_status() {
        let (server, mut client) = duplex(1 << 16);
        let (input, from) = mpsc::channel(QUEUE);
        let (to, output) = mpsc::channel(QUEUE);
        drop(from); // the command has exited
        let stdin = [0x82, 0x83, 0, 0, 0, 0, STDIN, b'a', b'b'];
        let goodbye = [0x88, 0x80, 0, 0, 0, 0];
        let client_side = async {
            let mut connected = [0; 3];
            client.read_exact(&mut connected).await.expect("the initial message");
            client.write_all(&stdin).await.expect("taken");
            to.send(Outgoing::Ended(Status::failure(500, "", "no", None).into())).await.expect("taken");
            let mut received = [0; 9];
            client.read_exact(&mut received).await.expect("the exit status");
            client.write_all(&goodbye).await.expect("taken");
            received
        };
        let (served, received) = tokio::join!(serve(server, "channel.k8s.io", &COMMAND, input, output), client_side);
        served.expect("serving succeeds");
        assert_eq!(received, [0x82, 3, ERROR, b'n', b'o', 0x88, 2, 3, 0xe8]);
    }

    #[tokio::test(start_paused = true)]
    async fn version_5_gets_no_message_before_the_command_starts() {
        for (protocol, gets_message) in [(V4, true), (V5, false)] {
            let (server, mut client) = duplex(1 << 16);
            let (input, _from) = mpsc::channel(QUEUE);
            let (_to, output) = mpsc::channel(QUEUE);
            tokio::spawn(serve(server, protocol, &COMMAND, input, output));
            assert_eq!(timeout(CLOSE_TIMEOUT, client.read_u8()).await.is_ok(), gets_message, "{protocol}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn connection_waits_for_a_slow_reader() {
        let (server, _client) = duplex(1 << 16);
        let (input, _from) = mpsc::channel(QUEUE);
        let (_, ended_output) = mpsc::channel(QUEUE);
        let mut serving = tokio::spawn(serve(server, V5, &COMMAND, input, ended_output));

        assert!(timeout(std::time::Duration::from_secs(60), &mut serving).await.is_err());
        assert!(timeout(LINGER, serving).await.is_ok());
    }
}
