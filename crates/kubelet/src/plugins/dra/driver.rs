//! The gRPC client of a registered DRA driver.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use api::meta;
use api_json::Value;
use tonic::{Status, Streaming};

use super::wire::{Claim, ClaimsRequest, HealthRequest, HealthResponse, PrepareResponse, UnprepareResponse};
use super::{Device, Record};
use crate::plugins::grpc::client::{PluginClient, format_status};
use crate::plugins::plugin_watcher::wire::PluginInfo;

/// The supported API versions in order of preference, each with its service name and two methods.
const VERSIONS: &[(&str, [&str; 2])] = &[
    (
        "v1.DRAPlugin",
        [
            "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
            "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
        ],
    ),
    (
        "v1beta1.DRAPlugin",
        [
            "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
            "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
        ],
    ),
];

/// A registered DRA driver.
#[derive(Clone, Debug)]
pub(super) struct Driver {
    socket: PluginClient,
    /// The endpoint that the driver advertised.
    pub(super) endpoint: String,
    methods: &'static [&'static str; 2],
}

impl Driver {
    /// Creates a client. Fails if the driver supports no known API version.
    pub(super) fn of(socket: PluginClient, info: &PluginInfo) -> Result<Self, String> {
        let versions = &info.versions;
        let supported = VERSIONS.iter().find(|(name, _)| versions.iter().any(|version| version == name));
        let known: Vec<&str> = VERSIONS.iter().map(|(name, _)| *name).collect();
        let (_, methods) = supported.ok_or_else(|| {
            format!(
                "none of the versions specified {versions:?} are supported, the kubelet supports {}",
                known.join(", ")
            )
        })?;
        Ok(Self { socket, endpoint: info.endpoint.clone(), methods })
    }

    /// Calls `NodePrepareResources` for a claim. `name` is the driver's name.
    pub(super) async fn prepare(&self, name: &str, claim: &Value) -> Result<Vec<Device>, String> {
        let (uid, of) = (meta::uid(claim), meta::name(claim));
        let claim_ref = Claim { namespace: meta::namespace(claim).into(), uid: uid.into(), name: of.into() };
        let response: Result<PrepareResponse, _> =
            self.socket.call(self.methods[0], ClaimsRequest { claims: vec![claim_ref] }).await;
        let mut response = response.map_err(|status| format!("NodePrepareResources: {}", format_status(&status)))?;
        let ready = response.claims.remove(uid).ok_or("NodePrepareResources skipped 1 ResourceClaims")?;
        if !ready.error.is_empty() {
            return Err(format!("NodePrepareResources failed for ResourceClaim {of}: {}", ready.error));
        }
        let device = |one: super::wire::Device| Device {
            driver: name.to_owned(),
            pool: one.pool,
            device: one.device,
            requests: one.requests,
            cdi: one.cdi,
        };
        Ok(ready.devices.into_iter().map(device).collect())
    }

    /// Calls `NodeWatchResources`, which is optional and streams the health of the driver's devices.
    pub(super) async fn watch_health(&self) -> Result<Streaming<HealthResponse>, Status> {
        self.socket.stream("/v1alpha1.DRAResourceHealth/NodeWatchResources", HealthRequest {}).await
    }

    /// Calls `NodeUnprepareResources` for a claim.
    pub(super) async fn unprepare(&self, uid: &str, record: &Record) -> Result<(), String> {
        let claim_ref = Claim { namespace: record.namespace.clone(), uid: uid.into(), name: record.name.clone() };
        let response: Result<UnprepareResponse, _> =
            self.socket.call(self.methods[1], ClaimsRequest { claims: vec![claim_ref] }).await;
        let mut response = response.map_err(|status| format!("NodeUnprepareResources: {}", format_status(&status)))?;
        let result = response.claims.remove(uid).ok_or("NodeUnprepareResources skipped 1 ResourceClaims")?;
        match result.error.as_str() {
            "" => Ok(()),
            why => Err(format!("NodeUnprepareResources failed for ResourceClaim {}: {why}", record.name)),
        }
    }
}
