//! Exec and attach over SPDY. Each standard stream is a SPDY stream, identified by its headers.

use std::io;
use std::time::Duration;

use api::status::Status;
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::node_client::kubelet::Command;
use crate::streams::session::{ERROR, ExitFormat, Incoming, LINGER, Outgoing, STDERR, STDOUT};
use crate::streams::spdy;
use crate::streams::upgrade::UNNAMED;

/// Only version 4 reports the exit as a Status.
const V4: &str = "v4.channel.k8s.io";
const V3: &str = "v3.channel.k8s.io";
const V2: &str = "v2.channel.k8s.io";
const V1: &str = "channel.k8s.io";

/// All supported subprotocols.
pub(super) const PROTOCOLS: &[&str] = &[V4, V3, V2, V1, UNNAMED];

/// Subprotocols that have a resize stream.
const WITH_SIZES: [&str; 2] = [V4, V3];

/// Sent on the error stream when a session starts. A client reports success if that stream ends empty, even if the
/// connection broke. A space alone is not a valid Status, so the client fails, and it is harmless before a Status.
const STATUS_PREFIX: Bytes = Bytes::from_static(b" ");

/// Timeout for the client to open its streams.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves a client until the command exits or the client disconnects.
pub(super) async fn serve<S: AsyncRead + AsyncWrite>(
    io: S,
    protocol: &'static str,
    command: &Command,
    input: mpsc::Sender<Incoming>,
    mut output: mpsc::Receiver<Outgoing>,
) -> io::Result<()> {
    let (mut streams, connection) = spdy::serve(io);
    let exit_format = if protocol == V4 { ExitFormat::Status } else { ExitFormat::PlainText };

    let session = async {
        let mut expected = expected(protocol, command);
        let mut opened = Vec::new();
        let _ = timeout(HANDSHAKE_TIMEOUT, accept(&mut streams, &mut expected, &mut opened)).await;
        if !expected.is_empty() {
            return report_missing(&opened, &expected, exit_format).await;
        }

        let mut outputs = Vec::new();
        let mut inputs = Vec::new();
        for (name, stream) in opened {
            match name.as_str() {
                "stdin" | "resize" => inputs.push((name == "stdin", stream)),
                "stdout" => outputs.push((STDOUT, stream)),
                "stderr" => outputs.push((STDERR, stream)),
                _ => {
                    if exit_format == ExitFormat::Status {
                        stream.output.data(STATUS_PREFIX).await;
                    }
                    outputs.push((ERROR, stream));
                }
            }
        }

        let reading = async {
            let inputs = inputs.into_iter().map(|(is_stdin, stream)| read(is_stdin, stream, input.clone()));
            futures::future::join_all(inputs).await;
            // The end of input does not end the session.
            std::future::pending::<()>().await;
        };

        let writing = async {
            while let Some(message) = output.recv().await {
                let (number, data, is_end) = match message {
                    Outgoing::Started => continue,
                    Outgoing::Data(number, data) => (number, Some(data), false),
                    Outgoing::Ended(status) => (ERROR, exit_format.write(&status), true),
                };
                if let (Some((_, stream)), Some(data)) =
                    (outputs.iter().find(|(own_number, _)| *own_number == number), data)
                {
                    stream.output.data(data).await;
                }
                if is_end {
                    for (_, stream) in &outputs {
                        stream.output.finish().await;
                    }
                    return;
                }
            }
        };

        tokio::select! {
            () = reading => {}
            () = writing => {}
        }
    };

    tokio::pin!(connection);
    tokio::select! {
        ended = &mut connection => return ended,
        () = session => {}
    }

    // The client closes once it has read everything.
    drop(input);
    drop(streams);
    timeout(LINGER, connection).await.unwrap_or(Ok(()))
}

/// Returns the streams that the client must open.
fn expected(protocol: &str, command: &Command) -> Vec<&'static str> {
    let resized = command.tty && WITH_SIZES.contains(&protocol);
    let all = [
        ("error", true),
        ("stdin", command.stdin),
        ("stdout", command.stdout),
        ("stderr", command.stderr),
        ("resize", resized),
    ];
    all.into_iter().filter_map(|(name, is_expected)| is_expected.then_some(name)).collect()
}

/// Accepts streams until all expected ones are open or the client disconnects.
async fn accept(
    streams: &mut mpsc::Receiver<spdy::Stream>,
    expected: &mut Vec<&'static str>,
    opened: &mut Vec<(String, spdy::Stream)>,
) {
    while !expected.is_empty() {
        let Some(stream) = streams.recv().await else { return };
        let name = stream.header("streamtype").to_owned();
        match take_expected(expected, &name) {
            true => opened.push((name, stream)),
            false => stream.output.reset().await,
        }
    }
}

/// Removes `name` from the expected streams and returns whether it was expected. client-go takes the tty flag twice,
/// for the URL and for the streams, and the second decides between `resize` and `stderr`. Clients where the two differ
/// work with upstream's kubelet, which only counts streams.
fn take_expected(expected: &mut Vec<&'static str>, name: &str) -> bool {
    let depends_on_tty = |name: &str| matches!(name, "stderr" | "resize");
    let index =
        expected.iter().position(|candidate| *candidate == name || depends_on_tty(candidate) && depends_on_tty(name));
    index.map(|index| expected.remove(index)).is_some()
}

/// Reports the missing streams, because a client treats an empty error stream as success.
async fn report_missing(opened: &[(String, spdy::Stream)], missing: &[&str], exit_format: ExitFormat) {
    let why = format!("timed out waiting for client to create streams: {}", missing.join(", "));
    let encoded = exit_format.write(&Status::failure(400, "BadRequest", why, None));
    if let (Some((_, stream)), Some(encoded)) = (opened.iter().find(|(name, _)| name == "error"), encoded) {
        stream.output.data(encoded).await;
    }

    for (_, stream) in opened {
        stream.output.finish().await;
    }
}

/// Forwards a client's input stream. Its end closes the input, not the session.
async fn read(is_stdin: bool, mut stream: spdy::Stream, input: mpsc::Sender<Incoming>) {
    while let Some(data) = stream.input.recv().await {
        let message = match is_stdin {
            true => Some(Incoming::Stdin(data)),
            false => Incoming::resize(&data),
        };
        if let Some(message) = message
            && input.send(message).await.is_err()
        {
            return;
        }
    }

    if is_stdin {
        // The send fails if the session has already ended.
        let _ = input.send(Incoming::StdinEnd).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::streams::session::QUEUE;
    use crate::streams::spdy::frame::{self, Frame, HeaderCompressor, HeaderDecompressor};

    /// Returns what a client reads from its error stream if the session produces this status, or none.
    async fn error_stream(protocol: &'static str, status: Option<Status>) -> Vec<u8> {
        let (server, mut client) = tokio::io::duplex(1 << 16);
        let mut compressor = HeaderCompressor::new().unwrap();
        for (stream, name) in [(1, "error"), (3, "stdout")] {
            let open = Frame::Open { stream, end: false, headers: vec![("streamtype".into(), name.into())] };
            client.write_all(&frame::encode(open, &mut compressor).unwrap().0).await.unwrap();
        }

        let (input, _from) = mpsc::channel(QUEUE);
        let (to, output) = mpsc::channel(QUEUE);
        if let Some(status) = status {
            to.send(Outgoing::Ended(status.into())).await.unwrap();
        }

        // The timeout stands for the death of the server.
        let command = Command { stdout: true, ..Command::default() };
        timeout(LINGER / 2, serve(server, protocol, &command, input, output)).await.unwrap_err();

        let mut decompressor = HeaderDecompressor::default();
        let mut received = Vec::new();
        while let Some(frame) = frame::read(&mut client, &mut decompressor).await.unwrap() {
            if let Frame::Data { stream: 1, data, .. } = frame {
                received.extend(data);
            }
        }
        received
    }

    #[tokio::test(start_paused = true)]
    async fn error_stream_of_a_broken_session_is_neither_empty_nor_a_status() {
        let broken = error_stream(V4, None).await;
        assert!(!broken.is_empty() && serde_json::from_slice::<Status>(&broken).is_err());

        let complete = error_stream(V4, Some(Status::success(None))).await;
        assert_eq!(serde_json::from_slice::<Status>(&complete).unwrap(), Status::success(None));

        // In older versions, any text is an error.
        assert!(error_stream(V3, Some(Status::success(None))).await.is_empty());
    }

    #[test]
    fn accepts_streams_that_disagree_with_tty_flag() {
        let check = |tty: bool, opened: &[&str], missing: &[&str]| {
            let mut expected =
                expected(V4, &Command { command: Vec::new(), stdin: false, stdout: true, stderr: !tty, tty });
            for name in opened {
                take_expected(&mut expected, name);
            }
            assert_eq!(expected, missing, "{tty} {opened:?}");
        };
        for tty in [false, true] {
            check(tty, &["error", "stdout", "stderr"], &[]);
            check(tty, &["error", "stdout", "resize"], &[]);
            check(tty, &["error", "error", "stdin", "stderr", "resize"], &["stdout"]);
        }
        check(true, &["error", "stdout"], &["resize"]);
    }
}
