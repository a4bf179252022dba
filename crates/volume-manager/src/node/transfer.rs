//! Sends and receives the passes of a move, and the refreshes of replicas.

use std::io::{self, Read, Write};

use cluster_backup::s3::Bridge;
use net_cluster::rpc::{CallError, End, Json, Receiver, Sender, Then, Tunnel};
use net_cluster::{NodeId, declare_calls};
use node_base::handles::local_volumes::Access;
use supervisor::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;
use volume_core::{Lane, Subject, VolumeRef};
use volume_data::Pause;
use volume_data::job::Job;
use volume_data::replica::{self, Original, ReceiverError, Sent};
use volume_data::transfer::{self, Pass};

use super::{TaskRunner, Worker};
use crate::span;
use crate::wire::PartRef;

declare_calls! {
    /// Sends one pass or refresh that the leader has granted. The `volume-data` crate defines the tunnelled protocol.
    pub(super) RECEIVE_VOLUME = Rpc 0x039 for Members: Then<Json<Access>, Tunnel> => Tunnel;
}

impl Worker {
    /// Returns the bytes of content that the pass sent.
    pub(super) fn send_pass(&self, operation: u64, pass: Pass<'_>) -> io::Result<u64> {
        let access =
            Access::Volume { handle: self.volume().handle.clone(), operation, is_limited: self.volume().is_limited };

        let (from, to) = streams(self.connect(&access)?, &self.bridge);
        transfer::send(pass, from, to, &self.job)
    }

    pub(super) fn send_refresh(&self, originals: &[Original<'_>], pause: &dyn Pause) -> io::Result<Sent> {
        let access = Access::Replicas(self.parts.iter().map(|part| part.subject.volume.clone()).collect());

        let (from, to) = streams(self.connect(&access)?, &self.bridge);
        replica::send(originals, pause, from, to, &self.job)
    }

    fn connect(&self, access: &Access) -> io::Result<End<Tunnel, Tunnel>> {
        let peer = self.parts[0].peer.ok_or_else(|| io::Error::other("the task names no receiver"))?;

        let opening = async {
            let (sender, receiver) = RECEIVE_VOLUME.open(&self.runner.endpoint, peer).await?;
            Ok::<_, CallError>((sender.send(access).await?, receiver))
        };
        self.bridge.block_on(async { opening.await.map_err(ReceiverError::wrap) })
    }
}

/// Receives one pass or refresh from a member that the leader has named.
pub(super) async fn serve(
    runner: TaskRunner,
    caller: NodeId,
    sender: Sender<Tunnel>,
    receiver: Receiver<Then<Json<Access>, Tunnel>>,
) -> Result<(), Error> {
    let (access, receiver) = receiver.receive().await?;
    let tunnel = (sender, receiver);

    let revoked = runner.volumes.granted(caller, &access).ok_or("the leader has not granted this transfer")?.revoked;
    if let Access::Replicas(volumes) = access {
        runner.leases.table.witness.note_owner(caller);
        return receive_refresh(&runner, volumes, revoked, tunnel).await;
    }

    let Access::Volume { handle, operation, is_limited } = access else { return Err("not a volume".into()) };

    let dir = super::disk(&runner.node).volume(&handle)?;
    let receive = move |worker: &Worker| {
        let (from, to) = streams(tunnel, &worker.bridge);
        transfer::receive(dir.incoming(operation, is_limited), from, to, || dir.mark_complete(operation))
    };

    let mut part = PartRef::default();
    part.subject.volume.handle = handle;
    let span = span::named("receive", &part.subject.volume);
    Ok(Worker::spawn(runner.clone(), vec![part], &[Lane::Main], Job::default(), revoked, receive)
        .instrument(span)
        .await?)
}

async fn receive_refresh(
    runner: &TaskRunner,
    volumes: Vec<VolumeRef>,
    revoked: CancellationToken,
    tunnel: End<Tunnel, Tunnel>,
) -> Result<(), Error> {
    let first = volumes.first().ok_or("the refresh names no volume")?;
    let capture = first.revision;
    let span = span::named("receive-replica", first);

    let subjects = volumes.iter().map(|volume| Subject { volume: volume.clone(), ..Subject::default() });
    let parts = subjects.map(|subject| PartRef { subject, ..PartRef::default() }).collect();

    let receive = move |worker: &Worker| {
        let replicas = volume::open_replicas(&super::disk(&worker.runner.node), &volumes);
        let (from, to) = streams(tunnel, &worker.bridge);
        replica::receive(replicas, capture, from, to)
    };
    Ok(Worker::spawn(runner.clone(), parts, &[Lane::Replica], Job::default(), revoked, receive)
        .instrument(span)
        .await?)
}

fn streams((sender, receiver): End<Tunnel, Tunnel>, bridge: &Bridge) -> (impl Read + use<>, impl Write + use<>) {
    let from = Blocking { stream: receiver.into_reader(), bridge: bridge.clone() };
    let to = Blocking { stream: sender.into_writer(), bridge: bridge.clone() };
    (from, to)
}

/// One direction of a tunnel, for a blocking job.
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
