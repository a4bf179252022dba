//! Stands in for the kubelets of all Nodes. A pod starts and stops at once, with two status writes when it starts and
//! one when it ends. There are no Events or Leases.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::pin::pin;

use anyhow::Result;
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::objects::{self, Stage};
use super::{PODS, address, patch};
use crate::Target;
use crate::client::{Client, JSON};
use crate::events::Events;

pub(super) struct Kubelets {
    client: Client,
    events: Events,
    /// The block from which this phase takes addresses, and how many it has taken.
    addresses: (u32, u64),
    /// By UID.
    pods: HashMap<String, Pod>,
    /// Each task returns its pod's UID.
    writes: JoinSet<Result<String>>,
}

struct Pod {
    object: Value,
    address: Ipv4Addr,
    /// The last stage that was reported or is being reported.
    stage: Option<Stage>,
    is_writing: bool,
}

impl Kubelets {
    /// Lists the existing pods, which must be at rest. A watch cannot send them if upstream runs on an older etcd.
    pub(super) async fn start(target: &Target, block: u32) -> Result<Self> {
        let client = Client::connect(&target.access).await?;
        let events = Events::of(&client, PODS).await?;
        let mut list = client.json(Method::GET, PODS, Bytes::new()).await?;
        let mut this = Self { client, events, addresses: (block, 0), pods: HashMap::new(), writes: JoinSet::new() };
        list["items"].as_array_mut().into_iter().flatten().for_each(|pod| this.observe("ADDED", pod.take()));
        Ok(this)
    }

    /// Runs the pods until `work` has finished and `remaining` pods are left.
    pub(super) async fn run_with(mut self, work: impl Future<Output = Result<()>>, remaining: u64) -> Result<()> {
        let mut work = pin!(work);
        let mut is_finished = false;
        while !is_finished || self.pods.len() as u64 != remaining {
            tokio::select! {
                result = &mut work, if !is_finished => is_finished = result.map(|()| true)?,
                event = self.events.next() => event.map(|(change, pod)| self.observe(&change, pod))?,
                Some(written) = self.writes.join_next() => {
                    let uid = written??;
                    self.pods.entry(uid.clone()).and_modify(|pod| pod.is_writing = false);
                    self.advance(uid);
                }
            }
        }
        Ok(())
    }

    fn observe(&mut self, change: &str, object: Value) {
        let Some(uid) = object["metadata"]["uid"].as_str().map(str::to_owned) else { return };
        if change == "DELETED" {
            self.pods.remove(&uid);
            return;
        }
        let pod = self.pods.entry(uid.clone()).or_insert_with(|| {
            let running: Option<Ipv4Addr> = object["status"]["podIP"].as_str().and_then(|ip| ip.parse().ok());
            self.addresses.1 += 1;
            let address = running.unwrap_or_else(|| address(self.addresses.0, self.addresses.1));
            Pod { object: Value::Null, address, stage: running.map(|_| Stage::Ready), is_writing: false }
        });
        pod.object = object;
        self.advance(uid);
    }

    /// Starts the pod's next write, if it has one.
    fn advance(&mut self, uid: String) {
        let Some(pod) = self.pods.get_mut(&uid).filter(|pod| !pod.is_writing) else { return };
        let Some(stage) = pod.next_stage() else { return };
        (pod.stage, pod.is_writing) = (Some(stage), true);
        let path = format!("{PODS}/{}", pod.object["metadata"]["name"].as_str().unwrap_or_default());
        let client = self.client.clone();
        let status = objects::status(&pod.object, pod.address, stage);
        self.writes.spawn(async move {
            let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } });
            let result = match stage {
                Stage::Deleted => client.call(Method::DELETE, &path, JSON, options.to_string().into()).await.map(drop),
                _ => patch(&client, &format!("{path}/status"), &status).await,
            };
            match result {
                // A controller may remove a pod that has ended.
                Err(error) if !error.to_string().starts_with("404") => Err(error),
                _ => Ok(uid),
            }
        });
    }
}

impl Pod {
    fn next_stage(&self) -> Option<Stage> {
        let metadata = &self.object["metadata"];
        let spec = &self.object["spec"];
        let stages: &[Stage] = match metadata["deletionGracePeriodSeconds"].as_u64() {
            _ if spec["nodeName"].is_null() => &[],
            Some(0) => &[],
            Some(_) => &[Stage::Ended, Stage::Deleted],
            None if spec["restartPolicy"] == "Never" => &[Stage::Started, Stage::Ready, Stage::Ended],
            None => &[Stage::Started, Stage::Ready],
        };
        stages.iter().copied().find(|stage| Some(*stage) > self.stage)
    }
}
