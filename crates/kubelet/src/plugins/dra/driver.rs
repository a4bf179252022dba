//! The gRPC client of a registered DRA driver.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use api_views::ResourceClaim;
use tonic::{Status, Streaming};

use super::wire::{Claim, ClaimsRequest, HealthRequest, HealthResponse, PrepareResponse, UnprepareResponse};
use super::{Device, DraError, Record};
use crate::plugins::grpc::client::PluginClient;
use crate::plugins::plugin_watcher::RegistrationError;
use crate::plugins::plugin_watcher::wire::PluginInfo;

/// A version of the DRA API, with the paths of its methods.
#[derive(Debug)]
struct ApiVersion {
    name: &'static str,
    prepare: &'static str,
    unprepare: &'static str,
}

/// The supported versions, in order of preference.
const VERSIONS: &[ApiVersion] = &[
    ApiVersion {
        name: "v1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1.DRAPlugin/NodeUnprepareResources",
    },
    ApiVersion {
        name: "v1beta1.DRAPlugin",
        prepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodePrepareResources",
        unprepare: "/k8s.io.kubelet.pkg.apis.dra.v1beta1.DRAPlugin/NodeUnprepareResources",
    },
];

/// The service that a driver lists among its versions if it reports device health through `v1`.
const HEALTH_V1: &str = "v1.DRAResourceHealth";

/// A registered DRA driver.
#[derive(Clone, Debug)]
pub(super) struct Driver {
    socket: PluginClient,
    /// The endpoint that the driver advertised.
    pub(super) endpoint: String,
    version: &'static ApiVersion,
    /// The path of `NodeWatchResources`.
    health_method: &'static str,
}

impl Driver {
    /// Creates a client. Fails if the driver supports no known API version.
    pub(super) fn of(socket: PluginClient, info: &PluginInfo) -> Result<Self, RegistrationError> {
        for version in VERSIONS {
            if info.versions.iter().any(|name| name == version.name) {
                return Ok(Self {
                    socket,
                    endpoint: info.endpoint.clone(),
                    version,
                    health_method: health_method(&info.versions),
                });
            }
        }

        let supported = VERSIONS.iter().map(|version| version.name).collect();
        Err(RegistrationError::DraVersion { versions: info.versions.clone(), supported })
    }

    /// Calls `NodePrepareResources` for a claim. `name` is the driver's name.
    pub(super) async fn prepare(&self, name: &str, claim: &ResourceClaim) -> Result<Vec<Device>, DraError> {
        let method = "NodePrepareResources";
        let metadata = claim.metadata();
        let claim_ref =
            Claim { namespace: metadata.namespace().into(), uid: metadata.uid().into(), name: metadata.name().into() };

        let response = self.socket.call(self.version.prepare, ClaimsRequest { claims: vec![claim_ref] }).await;
        let mut response: PrepareResponse = response.map_err(|status| DraError::Rpc { method, status })?;

        let result = response.claims.remove(metadata.uid()).ok_or(DraError::Skipped { method })?;
        if !result.error.is_empty() {
            return Err(DraError::Driver { method, claim: metadata.name().to_owned(), message: result.error });
        }

        let devices = result.devices.into_iter().map(|prepared| Device {
            driver: name.to_owned(),
            pool: prepared.pool,
            device: prepared.device,
            requests: prepared.requests,
            cdi: prepared.cdi,
        });
        Ok(devices.collect())
    }

    /// Calls `NodeWatchResources`, which is optional and streams the health of the driver's devices.
    pub(super) async fn watch_health(&self) -> Result<Streaming<HealthResponse>, Status> {
        self.socket.stream(self.health_method, HealthRequest {}).await
    }

    /// Calls `NodeUnprepareResources` for a claim.
    pub(super) async fn unprepare(&self, uid: &str, record: &Record) -> Result<(), DraError> {
        let method = "NodeUnprepareResources";
        let claim_ref = Claim { namespace: record.namespace.clone(), uid: uid.into(), name: record.name.clone() };

        let response = self.socket.call(self.version.unprepare, ClaimsRequest { claims: vec![claim_ref] }).await;
        let mut response: UnprepareResponse = response.map_err(|status| DraError::Rpc { method, status })?;

        let result = response.claims.remove(uid).ok_or(DraError::Skipped { method })?;
        if !result.error.is_empty() {
            return Err(DraError::Driver { method, claim: record.name.clone(), message: result.error });
        }
        Ok(())
    }
}

/// Prefers `v1`, which has the same messages as `v1alpha1`. That one is tried even if the driver does not list it.
fn health_method(services: &[String]) -> &'static str {
    if services.iter().any(|name| name == HEALTH_V1) {
        "/v1.DRAResourceHealth/NodeWatchResources"
    } else {
        "/v1alpha1.DRAResourceHealth/NodeWatchResources"
    }
}
