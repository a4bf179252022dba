//! Serves other nodes' requests for the streams of this node's pods.

use std::sync::Arc;
use std::time::Duration;

use apiserver::streams::{Log, Process, StreamError};
use bytes::Bytes;
use futures::StreamExt;
use net_cluster::rpc::{Handlers, Hold, Receiver, Sender};
use node_base::handles::pod_streams::LocalStreams;
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::wire::{
    ATTACH, EXEC, FRAME_BYTES_MAX, Input, Inputs, LOG_MARKER, LOGS, LogFrames, Output, Outputs, PORT_FORWARD, Response,
};

/// Timeout for receiving the request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Frames queued for sending.
const QUEUE: usize = 4;

pub(crate) fn register(local: Arc<LocalStreams>, handlers: &Handlers) {
    handlers.stream(LOGS, local.clone(), |local, _, sender, receiver| async move {
        let (request, hold) = timeout(REQUEST_TIMEOUT, receiver.receive()).await??;
        let (log, sender) = respond(sender, local.logs(&request.target, &request.log).await).await?;
        send_log(sender, hold, log).await
    });

    handlers.stream(EXEC, local.clone(), |local, _, sender, receiver| async move {
        let (request, receiver) = timeout(REQUEST_TIMEOUT, receiver.receive()).await??;
        let (process, sender) = respond(sender, local.exec(&request.target, &request.command).await).await?;
        relay(sender, receiver, process).await
    });

    handlers.stream(ATTACH, local.clone(), |local, _, sender, receiver| async move {
        let (request, receiver) = timeout(REQUEST_TIMEOUT, receiver.receive()).await??;
        let (process, sender) = respond(sender, local.attach(&request.target, &request.command).await).await?;
        relay(sender, receiver, process).await
    });

    handlers.stream(PORT_FORWARD, local, |local, _, sender, receiver| async move {
        let (request, receiver) = timeout(REQUEST_TIMEOUT, receiver.receive()).await??;
        let (mut connection, sender) = respond(sender, local.port_forward(&request.target, request.port).await).await?;

        let mut tunnel = tokio::io::join(receiver.into_reader(), sender.into_writer());
        tokio::io::copy_bidirectional(&mut tunnel, &mut connection).await?;
        Ok(())
    });
}

/// Reports to the caller whether the stream has started, and fails if it has not.
async fn respond<T, Rest>(
    sender: Sender<Response<Rest>>,
    started: Result<T, StreamError>,
) -> Result<(T, Sender<Rest>), Error> {
    let response = started.as_ref().map(drop).map_err(StreamError::clone);
    let sender = sender.send(&response).await?;
    Ok((started?, sender))
}

pub(super) async fn send_log(
    mut sender: Sender<LogFrames>,
    mut hold: Receiver<Hold>,
    mut log: Log,
) -> Result<(), Error> {
    let sending = async {
        sender.send(&LOG_MARKER).await?;
        while let Some(part) = log.next().await.transpose()? {
            for frame in part.chunks(FRAME_BYTES_MAX) {
                sender.send(&part.slice_ref(frame)).await?;
            }
        }

        sender.send(&LOG_MARKER).await?;
        Ok(sender.finish().await?)
    };

    tokio::select! {
        sent = sending => sent,
        () = hold.closed() => Ok(()),
    }
}

/// Relays a command's streams until it exits or the client disconnects.
async fn relay(mut sender: Sender<Outputs>, mut receiver: Receiver<Inputs>, process: Process) -> Result<(), Error> {
    let Process { mut stdin, stdout, stderr, resize, exit } = process;
    let (frames, mut queue) = mpsc::channel(QUEUE);

    let running = async {
        let (_, _, exit) =
            tokio::join!(copy(Output::Stdout, stdout, &frames), copy(Output::Stderr, stderr, &frames), exit);
        let _ = frames.send(Output::Exit(exit)).await;
        drop(frames);
    };

    let sending = async {
        while let Some(frame) = queue.recv().await {
            sender.send(&frame).await?;
        }
        Ok::<_, Error>(sender.finish().await?)
    };

    let receiving = async {
        while let Some(frame) = receiver.receive().await? {
            match frame {
                Input::Stdin(bytes) if bytes.is_empty() => {
                    if let Some(mut input) = stdin.take() {
                        let _ = input.shutdown().await;
                    }
                }
                Input::Stdin(bytes) => {
                    let Some(input) = &mut stdin else { continue };
                    // A process that has closed its stdin may still produce output.
                    if input.write_all(&bytes).await.is_err() || input.flush().await.is_err() {
                        stdin = None;
                    }
                }
                Input::Resize(size) => {
                    // If the queue is full, drop this resize. Another one will follow.
                    let _ = resize.try_send(size);
                }
                Input::Unknown => {}
            }
        }
        Ok::<_, Error>(())
    };

    tokio::select! {
        (sent, ()) = async { tokio::join!(sending, running) } => sent,
        result = receiving => result,
    }
}

/// Queues what it reads from a process's output, each part wrapped by `frame`, until the output ends or the queue
/// closes.
async fn copy(
    frame: fn(Bytes) -> Output,
    from: Option<Box<dyn AsyncRead + Send + Unpin>>,
    frames: &mpsc::Sender<Output>,
) {
    let Some(mut from) = from else { return };
    let mut buffer = vec![0; FRAME_BYTES_MAX];

    loop {
        match from.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(read) => {
                if frames.send(frame(Bytes::copy_from_slice(&buffer[..read]))).await.is_err() {
                    return;
                }
            }
        }
    }
}
