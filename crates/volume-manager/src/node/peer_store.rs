//! Stores other members' repositories in `<dataDir>/backups`, and accesses those on other members.
//!
//! A call is a JSON header and then the content in frames, in each direction. The storing node never has a key.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster_backup::s3::Bridge;
use net_cluster::rpc::{Encoding, Json, Many, Raw, Receiver, Sender, Then};
use net_cluster::{Endpoint, NodeId, declare_calls};
use node_base::handles::LocalNode;
use node_base::handles::local_volumes::{Access, Granted, LocalVolumes};
use serde::{Deserialize, Serialize};
use supervisor::Error;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use volume::Share;
use volume_data::Store;
use volume_data::store::FILE_BYTES_MAX;

use super::{TaskRunner, Worker, disk};
use crate::wire::Grant;

const FRAME_BYTES: usize = 256 << 10;

/// The timeout for one call. A pack takes this long at 14 KiB/s.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

declare_calls! {
    /// Accesses a repository that the leader has granted to the caller.
    pub(super) BACKUP_STORE = Rpc 0x038 for Members: RequestFrames => ResponseFrames;
}

/// The header has the repository's path.
type RequestFrames = Then<Json<(String, Call)>, Content>;
type ResponseFrames = Then<Json<Response>, Content>;
type Content = Many<Raw<FRAME_BYTES>>;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Call {
    List(String),
    Read(String, Option<Range<u64>>),
    /// A path and the length of the content that follows.
    Write(String, usize),
    Remove(String),
    Destroy,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Response {
    /// The length of the content that follows.
    Done(usize),
    NotFound,
    Failed(String),
}

/// Removes what earlier writers left, before a new one starts. Returns the limit if that is an automatic backup.
pub(super) async fn prepare(node: &LocalNode, grant: &Grant) -> Result<Option<Share>, Error> {
    let Access::Repository { path, is_writable: true } = &grant.access else { return Ok(None) };
    let disk = disk(node);
    let directory = disk.repository(path)?;
    let automatic_bytes = grant.automatic_bytes;

    let preparing = move || -> io::Result<Option<Share>> {
        directory.remove_unfinished()?;

        // A volume that cannot fit must not use up the share of the others with a partial upload.
        let Some(bytes) = automatic_bytes else { return Ok(None) };
        let share = Share::of(&disk)?;
        share.check(&disk, bytes)?;
        Ok(Some(share))
    };
    Ok(spawn_blocking(preparing).await??)
}

/// Serves one call to a repository on this node, if the leader has granted it to the caller.
pub(super) async fn serve(
    runner: TaskRunner,
    caller: NodeId,
    sender: Sender<ResponseFrames>,
    receiver: Receiver<RequestFrames>,
) -> Result<(), Error> {
    let ((path, call), mut receiver) = receiver.receive().await?;
    let Some(Granted { share, .. }) = granted(&runner.volumes, caller, &path, &call) else {
        return send(sender, &Response::Failed("it restarted, or the leader changed".into()), &Bytes::new()).await;
    };

    let length = if let Call::Write(_, length) = call { length } else { 0 };
    let content = timeout(CALL_TIMEOUT, receive_content(&mut receiver, length)).await??;
    let disk = disk(&runner.node);
    let store = disk.repository(&path)?;

    let result = spawn_blocking(move || match call {
        Call::List(directory) => Ok(serde_json::to_vec(&store.list(&directory)?)?.into()),
        Call::Read(path, range) => store.read(&path, range),
        Call::Write(path, _) => {
            if let Some(share) = share {
                share.check(&disk, content.len() as u64)?;
            }
            store.write(&path, content).map(|()| Bytes::new())
        }
        Call::Remove(path) => store.remove(&path).map(|()| Bytes::new()),
        Call::Destroy => store.destroy().map(|()| Bytes::new()),
    });

    let (response, content) = match result.await? {
        Ok(content) => (Response::Done(content.len()), content),
        Err(error) if error.kind() == io::ErrorKind::NotFound => (Response::NotFound, Bytes::new()),
        Err(error) => (Response::Failed(error.to_string()), Bytes::new()),
    };
    timeout(CALL_TIMEOUT, send(sender, &response, &content)).await?
}

/// Returns the grant that allows a call. A grant to write also allows reading.
fn granted(volumes: &LocalVolumes, caller: NodeId, path: &str, call: &Call) -> Option<Granted> {
    let find = |is_writable| volumes.granted(caller, &Access::Repository { path: path.to_owned(), is_writable });

    match call {
        Call::List(_) | Call::Read(..) => find(true).or_else(|| find(false)),
        Call::Write(..) | Call::Remove(_) | Call::Destroy => find(true),
    }
}

async fn send<E: Encoding>(
    sender: Sender<Then<E, Content>>,
    header: &E::Message,
    content: &Bytes,
) -> Result<(), Error> {
    let mut sender = sender.send(header).await?;
    for frame in content.chunks(FRAME_BYTES) {
        sender.send(&content.slice_ref(frame)).await?;
    }
    Ok(sender.finish().await?)
}

async fn receive_content(receiver: &mut Receiver<Content>, length: usize) -> Result<Bytes, Error> {
    if length > FILE_BYTES_MAX {
        return Err(format!("{length} bytes exceed the limit for a repository's file").into());
    }

    let mut content = Vec::with_capacity(length);
    while content.len() < length {
        let frame = receiver.receive().await?.ok_or("the connection closed during a transfer")?;
        if frame.len() > length - content.len() {
            return Err(format!("the content is longer than the announced {length} bytes").into());
        }
        content.extend_from_slice(&frame);
    }
    Ok(content.into())
}

/// Returns the store of a repository on a member, which may be this node.
pub(super) fn open(worker: &Worker, peer: NodeId, path: &str) -> io::Result<Arc<dyn Store>> {
    if peer == worker.runner.node.id() {
        return Ok(Arc::new(disk(&worker.runner.node).repository(path)?));
    }

    let endpoint = worker.runner.endpoint.clone();
    Ok(Arc::new(Remote { endpoint, peer, path: path.to_owned(), bridge: worker.bridge.clone() }))
}

struct Remote {
    endpoint: Endpoint,
    peer: NodeId,
    path: String,
    bridge: Bridge,
}

impl Remote {
    fn call(&self, call: Call, content: &Bytes) -> io::Result<Bytes> {
        self.bridge.block_on(async {
            let response = timeout(CALL_TIMEOUT, self.exchange(call, content)).await;
            match response.unwrap_or_else(|_| Err("it did not respond".into())) {
                Ok(Some(content)) => Ok(content),
                Ok(None) => Err(io::ErrorKind::NotFound.into()),
                Err(error) => Err(io::Error::other(format!("the node that stores the backups failed: {error}"))),
            }
        })
    }

    /// Returns the content of the response, or `None` if the file does not exist.
    async fn exchange(&self, call: Call, content: &Bytes) -> Result<Option<Bytes>, Error> {
        let (sender, receiver) = BACKUP_STORE.open(&self.endpoint, self.peer).await?;

        // A node that rejects a write stops reading it, and its response says why.
        let sent = send(sender, &(self.path.clone(), call), content).await;
        let (response, mut receiver) = receiver.receive().await.map_err(|error| sent.err().unwrap_or(error.into()))?;

        match response {
            Response::Done(length) => receive_content(&mut receiver, length).await.map(Some),
            Response::NotFound => Ok(None),
            Response::Failed(why) => Err(why.into()),
        }
    }
}

impl Store for Remote {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        Ok(serde_json::from_slice(&self.call(Call::List(directory.to_owned()), &Bytes::new())?)?)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.call(Call::Read(path.to_owned(), range), &Bytes::new())
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.call(Call::Write(path.to_owned(), content.len()), &content).map(drop)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call(Call::Remove(path.to_owned()), &Bytes::new()).map(drop)
    }

    fn destroy(&self) -> io::Result<()> {
        self.call(Call::Destroy, &Bytes::new()).map(drop)
    }
}
