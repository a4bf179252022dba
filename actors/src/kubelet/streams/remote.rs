//! Requests pod streams from another node. Closing either end of a stream ends the exchange.

use std::io;
use std::time::Duration;

use apiserver::streams::{Command, Duplex, Exit, Log, LogOptions, PodTarget, Process, Size, StreamError};
use bytes::Bytes;
use futures::{StreamExt, stream};
use net_cluster::rpc::{Call, End, Hold, Receiver, Sender};
use net_cluster::{Dial, NodeId};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::wire::{
    ATTACH, EXEC, FRAME_BYTES_MAX, Input, Inputs, LOG_MARKER, LOGS, LogFrames, Output, Outputs, PORT_FORWARD, Request,
    Response, StreamRequest,
};

/// Timeout for the node's response, including starting a command.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Buffer size of each stream.
const STREAM_BYTES: usize = 64 << 10;

/// Queued terminal resizes.
const SIZES_MAX: usize = 4;

/// Sends a request and returns the stream that follows the response.
async fn open_stream<Sent, Received>(
    dial: &impl Dial,
    node: NodeId,
    call: Call<Request<Sent>, Response<Received>>,
    request: StreamRequest,
) -> Result<End<Sent, Received>, StreamError> {
    let name = request.target.node.clone();
    let unreachable = |error: &dyn std::fmt::Display| StreamError::Unreachable(format!("node {name:?}: {error}"));

    let exchange = async {
        let (sender, receiver) = call.open(dial, node).await.map_err(|error| unreachable(&error))?;
        let sender = sender.send(&request).await.map_err(|error| unreachable(&error))?;

        let (response, receiver) = receiver.receive().await.map_err(|error| unreachable(&error))?;
        response.map(|()| (sender, receiver))
    };

    let result = timeout(RESPONSE_TIMEOUT, exchange).await;
    result.map_err(|_| unreachable(&format_args!("no response within {RESPONSE_TIMEOUT:?}")))?
}

/// See [`apiserver::streams::Kubelets::logs`].
pub(super) async fn logs(
    dial: &impl Dial,
    node: NodeId,
    target: &PodTarget,
    options: &LogOptions,
) -> Result<Log, StreamError> {
    let request = StreamRequest { target: target.clone(), log: options.clone(), ..StreamRequest::default() };
    let (hold, frames) = open_stream(dial, node, LOGS, request).await?;
    Ok(RemoteLog::new(hold, frames).into_stream())
}

/// A log that another node sends.
struct RemoteLog {
    _hold: Sender<Hold>,
    frames: Receiver<LogFrames>,
    /// Whether the first marker has arrived, and the second has not.
    is_incomplete: bool,
}

impl RemoteLog {
    fn new(hold: Sender<Hold>, frames: Receiver<LogFrames>) -> Self {
        Self { _hold: hold, frames, is_incomplete: false }
    }

    fn into_stream(self) -> Log {
        stream::try_unfold(self, |mut log| async move { Ok(log.next_part().await?.map(|part| (part, log))) }).boxed()
    }

    async fn next_part(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            match self.frames.receive().await {
                Ok(Some(frame)) if frame == LOG_MARKER && self.is_incomplete => return Ok(None),
                Ok(Some(frame)) if frame == LOG_MARKER => self.is_incomplete = true,
                Ok(Some(part)) => return Ok(Some(part)),
                Ok(None) if !self.is_incomplete => return Ok(None),
                Ok(None) => return Err(io::Error::other("the pod's node stopped sending the log")),
                Err(_) => return Err(io::Error::other("the connection to the pod's node was lost")),
            }
        }
    }
}

/// See [`apiserver::streams::Kubelets::exec`].
pub(super) async fn exec(
    dial: &impl Dial,
    node: NodeId,
    target: &PodTarget,
    command: &Command,
) -> Result<Process, StreamError> {
    run(dial, node, EXEC, target, command).await
}

/// See [`apiserver::streams::Kubelets::attach`].
pub(super) async fn attach(
    dial: &impl Dial,
    node: NodeId,
    target: &PodTarget,
    command: &Command,
) -> Result<Process, StreamError> {
    run(dial, node, ATTACH, target, command).await
}

/// See [`apiserver::streams::Kubelets::port_forward`].
pub(super) async fn port_forward(
    dial: &impl Dial,
    node: NodeId,
    target: &PodTarget,
    port: u16,
) -> Result<Box<dyn Duplex>, StreamError> {
    let request = StreamRequest { target: target.clone(), port, ..StreamRequest::default() };
    let (sender, receiver) = open_stream(dial, node, PORT_FORWARD, request).await?;
    Ok(Box::new(tokio::io::join(receiver.into_reader(), sender.into_writer())))
}

/// Starts an exec or attach call, and returns a process whose streams a background task connects to the node.
async fn run(
    dial: &impl Dial,
    node: NodeId,
    call: Call<Request<Inputs>, Response<Outputs>>,
    target: &PodTarget,
    command: &Command,
) -> Result<Process, StreamError> {
    let request = StreamRequest { target: target.clone(), command: command.clone(), ..StreamRequest::default() };
    let (sender, receiver) = open_stream(dial, node, call, request).await?;

    let (stdin, input) = tokio::io::duplex(STREAM_BYTES);
    let (stdout, output) = tokio::io::duplex(STREAM_BYTES);
    let (stderr, errors) = tokio::io::duplex(STREAM_BYTES);
    let (resize, sizes) = mpsc::channel(SIZES_MAX);
    let (mut exit_sender, exit) = oneshot::channel();
    let (stdin, input) = if command.stdin { (Some(stdin), Some(input)) } else { (None, None) };

    tokio::spawn(async move {
        let sending = send(sender, input, sizes);
        tokio::select! {
            exit = receive(receiver, output, errors) => drop(exit_sender.send(exit)),
            () = sending => {}
            // The caller no longer waits for the exit status.
            () = exit_sender.closed() => {}
        }
    });

    Ok(Process {
        stdin: stdin.map(|stdin| Box::new(stdin) as _),
        stdout: Some(Box::new(stdout)),
        stderr: Some(Box::new(stderr)),
        resize,
        exit: Box::pin(async move { exit.await.unwrap_or_else(|_| connection_lost()) }),
    })
}

fn connection_lost() -> Exit {
    Exit::Failed("the connection to its node was lost".to_owned())
}

/// Sends stdin and resizes until the node stops accepting them. The end of stdin is sent as a frame, and the channel
/// stays open.
async fn send(mut to: Sender<Inputs>, mut input: Option<DuplexStream>, mut sizes: mpsc::Receiver<Size>) {
    // The frame's type takes one byte.
    let mut buffer = vec![0; FRAME_BYTES_MAX - 1];

    loop {
        let frame = tokio::select! {
            read = read(&mut input, &mut buffer) => {
                if read == 0 {
                    input = None;
                }
                Input::Stdin(Bytes::copy_from_slice(&buffer[..read]))
            }
            Some(size) = sizes.recv() => Input::Resize(size),
        };

        if to.send(&frame).await.is_err() {
            // Keep receiving what the node has already sent.
            return std::future::pending().await;
        }
    }
}

/// Reads stdin and returns the byte count, or 0 at its end. After that it never completes.
async fn read(input: &mut Option<DuplexStream>, buffer: &mut [u8]) -> usize {
    match input {
        Some(input) => input.read(buffer).await.unwrap_or(0),
        None => std::future::pending().await,
    }
}

async fn receive(mut from: Receiver<Outputs>, mut output: DuplexStream, mut errors: DuplexStream) -> Exit {
    while let Ok(Some(frame)) = from.receive().await {
        // Ignore write errors from a reader that has gone away.
        match frame {
            Output::Stdout(bytes) => drop(output.write_all(&bytes).await),
            Output::Stderr(bytes) => drop(errors.write_all(&bytes).await),
            Output::Exit(exit) => return exit,
            Output::Unknown => {}
        }
    }
    connection_lost()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::super::serve::send_log;
    use super::*;

    /// Returns the parts that a caller reads from this callee, and `None` for an error.
    async fn read_log(callee: impl AsyncFnOnce(Sender<LogFrames>, Receiver<Hold>)) -> Vec<Option<Bytes>> {
        let ((request, response), (responder, requests)) = LOGS.pair();
        let hold = request.send(&StreamRequest::default()).await.unwrap();
        let (_, held) = requests.receive().await.unwrap();
        let sender = responder.send(&Ok(())).await.unwrap();
        let (_, frames) = response.receive().await.unwrap();

        callee(sender, held).await;
        RemoteLog::new(hold, frames).into_stream().map(Result::ok).collect().await
    }

    #[tokio::test]
    async fn log_ends_cleanly_only_if_it_is_complete() {
        let line = Bytes::from_static(b"line");
        let then = |rest: Log| stream::iter([Ok(Bytes::new()), Ok(line.clone())]).chain(rest).boxed();

        let complete =
            read_log(async |sender, hold| send_log(sender, hold, then(stream::empty().boxed())).await.unwrap());
        assert_eq!(complete.await, [Some(line.clone())]);

        let unreadable = read_log(async |sender, hold| {
            let failure = stream::iter([Err(io::Error::other("bad sector"))]);
            send_log(sender, hold, then(failure.boxed())).await.unwrap_err();
        });
        assert_eq!(unreadable.await, [Some(line.clone()), None]);

        let stopped = read_log(async |sender, hold| {
            assert!(send_log(sender, hold, then(stream::pending().boxed())).now_or_never().is_none());
        });
        assert_eq!(stopped.await, [Some(line.clone()), None]);

        let without_markers = read_log(async |mut sender, _| sender.send(&line).await.unwrap());
        assert_eq!(without_markers.await, [Some(line.clone())]);
    }
}
