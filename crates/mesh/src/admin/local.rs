//! Lets the cluster commands reach the node on this machine.

use std::path::Path;
use std::time::Duration;

use admin_protocol::Request;
use admin_protocol::status::Status;
use anyhow::Result;
use api_json::Value;
use async_trait::async_trait;
use futures::{StreamExt, stream};
use kubectl_mesh::local::{LocalNode, Presence};
use kubectl_mesh::target::Frames;
use node_base::data_dir::state::MachineState;
use node_base::data_dir::waiting;

/// Reaches a node through its admin socket, and reads its data directory while it is not running.
pub(crate) struct ThisMachine;

#[async_trait(?Send)]
impl LocalNode for ThisMachine {
    async fn presence(&self, data_dir: &Path) -> Presence {
        match admin_socket::running(data_dir).await {
            Ok(true) => Presence::Running,
            Ok(false) if waiting::reason(data_dir).is_some() => Presence::Stopped,
            Ok(false) if MachineState::read(data_dir).is_ok_and(|state| state.has_node()) => Presence::Stopped,
            Ok(false) => Presence::Absent,
            Err(_) => Presence::Inaccessible,
        }
    }

    fn explain_absence(&self, data_dir: &Path) -> Option<String> {
        match MachineState::read(data_dir).ok()? {
            MachineState::New | MachineState::Uninstalled => None,
            state => Some(format!("mesh is not running: {}", state.explain(data_dir))),
        }
    }

    async fn call(&self, data_dir: &Path, request: &Request, limit: Duration) -> Result<Value> {
        admin_socket::call_with_timeout(data_dir, request, limit).await
    }

    async fn stream(&self, data_dir: &Path, request: &Request) -> Result<(Value, Frames)> {
        let (response, channel) = admin_socket::stream(data_dir, request).await?;

        let frames = stream::try_unfold(channel, async |mut channel| {
            let frame = channel.receive().await?;
            Ok(frame.map(|frame| (frame, channel)))
        });
        Ok((response, frames.boxed_local()))
    }

    async fn wait_until_ready(&self, data_dir: &Path, seconds: u64) -> Result<Status> {
        if !admin_socket::running(data_dir).await? {
            match waiting::reason(data_dir) {
                Some(reason) => eprintln!("waiting up to {seconds} s for this machine to find its cluster: {reason}"),
                None => eprintln!("mesh is not running at {}; waiting up to {seconds} s for it", data_dir.display()),
            }
        }

        let request = Request::Status { wait_seconds: Some(seconds) };
        admin_socket::call_when_running(data_dir, &request, Duration::from_secs(seconds)).await
    }
}
