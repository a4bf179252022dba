//! Sends and receives the passes of a move.

use std::io::{self, Read, Write};
use std::sync::Arc;

use net_cluster::calls::RECEIVE_VOLUME;
use net_cluster::{Channel, Dial, NodeId, Protocol};
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use volume_data::job::Job;
use volume_data::transfer::{self, Pass};

use super::Worker;
use crate::context::Context;
use crate::context::local_volumes::Access;
use crate::volumes::s3::Bridge;
use crate::volumes::wire::{self, VolumeRef};

/// Maximum passes while the pods run. A volume that changes faster than it is copied never catches up.
const PASSES_MAX: usize = 5;

/// Once a pass sends less than this many bytes, the pods can stop.
const CAUGHT_UP_BYTES: u64 = 32 << 20;

impl Worker {
    pub(super) fn send(&self, to: NodeId, operation: u64, is_last: bool) -> io::Result<()> {
        let dir = self.dir()?;
        dir.to_send(operation, !self.volume.is_initialized)?;
        if is_last {
            self.wait_until_unused()?;
            dir.detach(operation)?;
            // A container may have started just before the rename.
            self.wait_until_unused()?;
        }
        let (root, manifest) = dir.to_send(operation, false)?;
        let access =
            Access::Volume { handle: self.volume.handle.clone(), operation, is_limited: self.volume.is_limited };
        for _ in 0..PASSES_MAX {
            let opening = async {
                let mut channel = self.context.endpoint.open(to, Protocol::Rpc, RECEIVE_VOLUME).await?;
                wire::send(&mut channel, &access).await.map(|()| channel)
            };
            let (from, to) =
                streams(self.bridge.block_on(async { opening.await.map_err(io::Error::other) })?, &self.bridge);
            if transfer::send(Pass { root: &root, manifest: &manifest, is_last }, from, to, &self.job)?
                < CAUGHT_UP_BYTES
                || is_last
            {
                break;
            }
        }
        Ok(())
    }
}

/// Receives one pass from a member that the leader has named.
pub(in crate::volumes) async fn serve(
    context: Arc<Context>,
    caller: NodeId,
    mut channel: Channel,
) -> Result<(), Error> {
    let access = wire::receive(&mut channel).await?;
    let revoked = context.volumes.granted(caller, &access).ok_or("the leader has not granted this transfer")?;
    let Access::Volume { handle, operation, is_limited } = access else { return Err("not a volume".into()) };
    let receive = move |worker: &Worker| {
        let ((from, to), dir) = (streams(channel, &worker.bridge), worker.dir()?);
        let incoming = dir.incoming(operation, is_limited);
        transfer::receive(incoming, from, to, || dir.mark_complete(operation))
    };
    Ok(Worker::spawn(context, VolumeRef { handle, ..VolumeRef::default() }, Job::default(), revoked, receive).await?)
}

fn streams(channel: Channel, bridge: &Bridge) -> (impl Read + use<>, impl Write + use<>) {
    let (from, to) = channel.into_raw();
    (Blocking(from, bridge.clone()), Blocking(to, bridge.clone()))
}

/// One direction of a channel, for a blocking job.
struct Blocking<T>(T, Bridge);

impl<T: AsyncRead + Unpin> Read for Blocking<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.1.block_on(self.0.read(buffer))
    }
}

impl<T: AsyncWrite + Unpin> Write for Blocking<T> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.block_on(self.0.write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.block_on(self.0.flush())
    }
}
