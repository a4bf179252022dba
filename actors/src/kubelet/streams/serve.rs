//! Serves other nodes' requests for the streams of this node's pods.

use std::time::Duration;

use apiserver::streams::{Exit, Process, Size, StreamError};
use futures::StreamExt;
use net_cluster::calls::{ATTACH, EXEC, LOGS, PORT_FORWARD};
use net_cluster::{Channel, Method};
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::wire::{FRAME_BYTES_MAX, FrameType, MAX_REQUEST_BYTES, StreamRequest, StreamResponse};
use crate::handles::pod_streams::LocalStreams;

/// Timeout for receiving the request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Frames queued for sending.
const QUEUE: usize = 4;

/// Serves one stream request to completion.
///
/// # Errors
/// Fails if the channel fails or carries no valid request.
pub(crate) async fn serve(local: &LocalStreams, method: Method, mut channel: Channel) -> Result<(), Error> {
    let request = timeout(REQUEST_TIMEOUT, channel.receive_within(MAX_REQUEST_BYTES)).await??;
    let request: StreamRequest = serde_json::from_slice(&request.ok_or("no request received")?)?;
    let StreamRequest { target, log, command, port } = &request;

    match method {
        LOGS => match local.logs(target, log).await {
            Ok(log) => send_log(accept(channel).await?, log).await,
            Err(error) => reject(channel, error).await,
        },
        EXEC | ATTACH => {
            let started = match method {
                EXEC => local.exec(target, command).await,
                _ => local.attach(target, command).await,
            };
            match started {
                Ok(process) => relay(accept(channel).await?, process).await,
                Err(error) => reject(channel, error).await,
            }
        }
        PORT_FORWARD => match local.port_forward(target, *port).await {
            Ok(mut connection) => {
                let (reader, writer) = accept(channel).await?.into_raw();
                let mut raw = tokio::io::join(reader, writer);
                tokio::io::copy_bidirectional(&mut raw, &mut connection).await?;
                Ok(())
            }
            Err(error) => reject(channel, error).await,
        },
        _ => Err("no such stream".into()),
    }
}

async fn accept(mut channel: Channel) -> Result<Channel, Error> {
    let response: StreamResponse = Ok(());
    channel.send(&serde_json::to_vec(&response)?).await?;
    Ok(channel)
}

async fn reject(mut channel: Channel, error: StreamError) -> Result<(), Error> {
    let response: StreamResponse = Err(error);
    channel.send(&serde_json::to_vec(&response)?).await?;
    Ok(channel.finish().await?)
}

async fn send_log(channel: Channel, mut log: futures::stream::BoxStream<'static, bytes::Bytes>) -> Result<(), Error> {
    let (mut receiver, mut sender) = channel.split();
    let sending = async {
        while let Some(part) = log.next().await {
            for frame in part.chunks(FRAME_BYTES_MAX) {
                sender.send(frame).await?;
            }
        }
        Ok(sender.finish().await?)
    };

    tokio::select! {
        sent = sending => sent,
        // The client sends nothing more, so any result means that it has disconnected.
        _ = receiver.receive() => Ok(()),
    }
}

/// Relays a command's streams until it exits or the client disconnects.
async fn relay(channel: Channel, process: Process) -> Result<(), Error> {
    let Process { mut stdin, stdout, stderr, resize, exit } = process;
    let (mut receiver, mut sender) = channel.split();
    let (frames, mut queue) = mpsc::channel::<Vec<u8>>(QUEUE);

    let running = async {
        let (_, _, exit) =
            tokio::join!(copy(FrameType::Stdout, stdout, &frames), copy(FrameType::Stderr, stderr, &frames), exit);
        let _ = frames.send(FrameType::Exit.frame(&serde_json::to_vec::<Exit>(&exit).unwrap_or_default())).await;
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
            match FrameType::of(&frame) {
                Some((FrameType::Stdin, [])) => {
                    if let Some(mut input) = stdin.take() {
                        let _ = input.shutdown().await;
                    }
                }
                Some((FrameType::Stdin, bytes)) => {
                    let Some(input) = &mut stdin else { continue };
                    // A process that has closed its stdin may still produce output.
                    if input.write_all(bytes).await.is_err() || input.flush().await.is_err() {
                        stdin = None;
                    }
                }
                Some((FrameType::Resize, size)) => {
                    let size: Size = serde_json::from_slice(size)?;
                    // If the queue is full, drop this resize. Another one will follow.
                    let _ = resize.try_send(size);
                }
                _ => {}
            }
        }
        Ok::<_, Error>(())
    };

    tokio::select! {
        (sent, ()) = async { tokio::join!(sending, running) } => sent,
        result = receiving => result,
    }
}

async fn copy(frame_type: FrameType, from: Option<Box<dyn AsyncRead + Send + Unpin>>, frames: &mpsc::Sender<Vec<u8>>) {
    let Some(mut from) = from else { return };
    let mut buffer = vec![0; FRAME_BYTES_MAX];

    loop {
        match from.read(&mut buffer).await {
            Ok(0) | Err(_) => return,
            Ok(read) => {
                if frames.send(frame_type.frame(&buffer[..read])).await.is_err() {
                    return;
                }
            }
        }
    }
}
