//! Sends and receives the passes of a move.

use std::io::{self, Read, Write};

use net_cluster::calls::RECEIVE_VOLUME;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tracing::Instrument;
use volume_data::job::Job;
use volume_data::transfer::{self, Pass};

use super::{TaskRunner, Worker};
use crate::handles::local_volumes::Access;
use crate::volumes::s3::Bridge;
use crate::volumes::span;
use crate::volumes::wire::{self, PartRef};

impl Worker {
    /// Returns the bytes of content that the pass sent.
    pub(super) fn send_pass(&self, operation: u64, pass: Pass<'_>) -> io::Result<u64> {
        let receiver = self.parts[0].peer.ok_or_else(|| io::Error::other("the task names no receiver"))?;
        let access =
            Access::Volume { handle: self.volume().handle.clone(), operation, is_limited: self.volume().is_limited };

        let opening = async {
            let mut channel = self.runner.endpoint.open(receiver, Protocol::Rpc, RECEIVE_VOLUME).await?;
            wire::send(&mut channel, &access).await.map(|()| channel)
        };
        let channel = self.bridge.block_on(async { opening.await.map_err(io::Error::other) })?;

        let (from, to) = streams(channel, &self.bridge);
        transfer::send(pass, from, to, &self.job)
    }
}

/// Receives one pass from a member that the leader has named.
pub(in crate::volumes) async fn serve(runner: &TaskRunner, caller: NodeId, mut channel: Channel) -> Result<(), Error> {
    let access = wire::receive(&mut channel).await?;
    let revoked = runner.volumes.granted(caller, &access).ok_or("the leader has not granted this transfer")?;
    let Access::Volume { handle, operation, is_limited } = access else { return Err("not a volume".into()) };

    let dir = super::disk(&runner.node).volume(&handle)?;
    let receive = move |worker: &Worker| {
        let (from, to) = streams(channel, &worker.bridge);
        transfer::receive(dir.incoming(operation, is_limited), from, to, || dir.mark_complete(operation))
    };

    let mut part = PartRef::default();
    part.subject.volume.handle = handle;
    let span = span::named("receive", &part.subject.volume);
    Ok(Worker::spawn(runner.clone(), vec![part], Job::default(), revoked, receive).instrument(span).await?)
}

fn streams(channel: Channel, bridge: &Bridge) -> (impl Read + use<>, impl Write + use<>) {
    let (from, to) = channel.into_raw();
    (Blocking { stream: from, bridge: bridge.clone() }, Blocking { stream: to, bridge: bridge.clone() })
}

/// One direction of a channel, for a blocking job.
struct Blocking<T> {
    stream: T,
    bridge: Bridge,
}

impl<T: AsyncRead + Unpin> Read for Blocking<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.bridge.block_on(self.stream.read(buffer))
    }
}

impl<T: AsyncWrite + Unpin> Write for Blocking<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.bridge.block_on(self.stream.write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.bridge.block_on(self.stream.flush())
    }
}
