//! Short requests, each on a new connection.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::Full;
use http_client::{Stream, Tls, Trust};
use tokio::time::timeout;

use super::{Clients, TIMEOUT, connect, dns};
use crate::Target;
use crate::agent::{APP_HEADER, DOWNLOAD_BYTES_MAX, HTTP_PORT, INSTANCE_HEADER, NODE_HEADER};
use crate::observations::{Attempt, Sample, VolumeWrite};
use crate::pods::Pod;
use crate::setup::{EVERYWHERE, LEDGER, MERGE_PATCH, app_of, host_of, writes_path};

/// With the headers, these bodies about fill a packet. A wrong MTU can drop those while larger batches pass.
const ONE_PACKET_BYTES: Range<usize> = 1000..1240;
const ONE_PACKET_STEP: usize = 80;

/// The largest response. The ledger of five nodes takes weeks to reach it.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

const SERVICE_ACCOUNT: &str = "var/run/secrets/kubernetes.io/serviceaccount";

impl Clients {
    pub(super) async fn request(&self, target: &Target, pod: &Pod) -> io::Result<Attempt> {
        match target {
            Target::Api => {
                let token = pod.read(&format!("{SERVICE_ACCOUNT}/token"))?;
                self.write_to_api(pod, &token, &pod.namespace(), (self.deployed.api_ip, 443).into()).await
            }
            Target::ApiAddress => {
                let lan = self.settings.lan.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                let address = self.deployed.api_address.ok_or(io::ErrorKind::Unsupported)?;
                self.write_to_api(pod, &self.deployed.outside_token, &lan.namespace, address.into()).await
            }
            Target::Volume => self.write_to_volume(pod).await,
            Target::Service(backend) => self.call_service(pod, &app_of(backend), 0).await,
            Target::Download(backend) => self.download(pod, &app_of(backend)).await,
            Target::Ingress(backend) => {
                let address = self.node_addresses.lock().get(&pod.node).copied();
                let address = address.ok_or(io::ErrorKind::AddrNotAvailable)?;
                fetch(&pod.namespace(), (address, 80).into(), &app_of(backend), 0).await
            }
            Target::ClusterDns => {
                let name = format!("{EVERYWHERE}.{}", dns::resolver_setting(pod, "search")?);
                dns::resolve(pod, &name, self.deployed.cluster_ips[EVERYWHERE]).await
            }
            Target::UpstreamDns => {
                let (name, address) = self.settings.upstream_name.as_ref().ok_or(io::ErrorKind::Unsupported)?;
                dns::resolve(pod, name, *address).await
            }
            Target::Pool | Target::Talking(_) | Target::Listening(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    pub(super) async fn call_pool(&self) -> io::Result<Attempt> {
        let lan = self.settings.lan.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let address = self.deployed.pool_address.ok_or(io::ErrorKind::Unsupported)?;
        fetch(&lan.namespace, (address, HTTP_PORT).into(), EVERYWHERE, 0).await
    }

    async fn call_service(&self, pod: &Pod, app: &str, bytes: usize) -> io::Result<Attempt> {
        fetch(&pod.namespace(), self.deployed.service(app, HTTP_PORT), app, bytes).await
    }

    /// Downloads several bodies of about one packet, then the largest one. Returns the first failure.
    async fn download(&self, pod: &Pod, app: &str) -> io::Result<Attempt> {
        let offset = rand::random_range(0..ONE_PACKET_STEP);
        for bytes in ONE_PACKET_BYTES.skip(offset).step_by(ONE_PACKET_STEP).chain([DOWNLOAD_BYTES_MAX]) {
            let attempt = self.call_service(pod, app, bytes).await?;
            if attempt != Attempt::Succeeded {
                return Ok(attempt);
            }
        }
        Ok(Attempt::Succeeded)
    }

    /// Adds a key to the ConfigMap of the pod's node, so that a later write cannot hide the loss of an earlier one.
    async fn write_to_api(&self, pod: &Pod, token: &str, namespace: &Path, address: SocketAddr) -> io::Result<Attempt> {
        let trust = Trust::only(pod.read(&format!("{SERVICE_ACCOUNT}/ca.crt"))?.as_bytes());
        let tls = Tls::from(trust.map_err(io::Error::other)?);

        let stream = connect(namespace, address).await?;
        let stream = tls.handshake("kubernetes", Box::new(stream)).await.map_err(io::Error::other)?;

        let id: u64 = rand::random();
        let request = Request::patch(writes_path(&pod.node))
            .header(header::HOST, "kubernetes")
            .header(header::AUTHORIZATION, format!("Bearer {token}"))
            .header(header::CONTENT_TYPE, MERGE_PATCH);
        send(stream, request, format!(r#"{{"data":{{"{id}":""}}}}"#)).await?;

        self.recorder.api_writes.lock().push((pod.node.clone(), id));
        Ok(Attempt::Succeeded)
    }

    async fn write_to_volume(&self, pod: &Pod) -> io::Result<Attempt> {
        let id: u64 = rand::random();
        let address = self.deployed.service(LEDGER, HTTP_PORT);

        let sent = self.recorder.now();
        let response = get(&pod.namespace(), address, LEDGER, &format!("/append?{id}")).await?;
        let finished = self.recorder.now();

        let node = header_of(&response, NODE_HEADER);
        let value = VolumeWrite { id, node, instance: header_of(&response, INSTANCE_HEADER) };
        self.recorder.volume_writes.lock().push(Sample { sent, finished, value });
        Ok(Attempt::Succeeded)
    }

    /// Returns the IDs of the writes that the volume has. The request does not leave the volume's pod.
    pub(crate) async fn read_ledger(&self) -> io::Result<BTreeSet<u64>> {
        let pod = self.any_pod(LEDGER).ok_or_else(|| io::Error::other("the volume's pod is not running"))?;
        let address = (Ipv4Addr::LOCALHOST, HTTP_PORT).into();
        let response = timeout(TIMEOUT, get(&pod.namespace(), address, LEDGER, "/ledger")).await??;

        let (ids, _) = response.body().as_chunks();
        Ok(ids.iter().copied().map(u64::from_le_bytes).collect())
    }
}

/// Requests a body of `bytes` bytes. The attempt succeeds if a pod of `app` sends all of it.
async fn fetch(namespace: &Path, address: SocketAddr, app: &str, bytes: usize) -> io::Result<Attempt> {
    let response = get(namespace, address, app, &format!("/bytes?{bytes}")).await?;

    let responder = header_of(&response, APP_HEADER);
    if responder != app {
        return Ok(Attempt::WrongPod(responder));
    }
    if response.body().len() != bytes {
        return Ok(Attempt::Failed(format!("received {} of {bytes} bytes", response.body().len())));
    }
    Ok(Attempt::Succeeded)
}

async fn get(namespace: &Path, address: SocketAddr, app: &str, path: &str) -> io::Result<Response<Bytes>> {
    let stream = connect(namespace, address).await?;
    send(stream, Request::get(path).header(header::HOST, host_of(app)), String::new()).await
}

async fn send(stream: impl Stream, request: http::request::Builder, body: String) -> io::Result<Response<Bytes>> {
    let request = request.body(Full::new(Bytes::from(body))).map_err(io::Error::other)?;
    let (head, body) = http_client::send_over(stream, request).await.map_err(io::Error::other)?.into_parts();
    if !head.status.is_success() {
        return Err(io::Error::other(head.status.to_string()));
    }

    Ok(Response::from_parts(head, body.read(RESPONSE_BYTES_MAX).await.map_err(io::Error::other)?))
}

fn header_of(response: &Response<Bytes>, name: &str) -> String {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or("(unknown)").to_owned()
}
