//! The gRPC client of a registered DRA driver.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use api::meta;
use serde_json::Value;

use super::wire::{Asked, Claim, Prepared, Unprepared};
use super::{Device, Record};
use crate::grpc::client::{Socket, refusal};
use crate::plugins::wire::Info;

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
    socket: Socket,
    /// The endpoint that the driver advertised.
    pub(super) endpoint: String,
    methods: &'static [&'static str; 2],
}

impl Driver {
    /// Creates a client. Fails if the driver supports no known API version.
    pub(super) fn of(socket: Socket, info: &Info) -> Result<Self, String> {
        let versions = &info.versions;
        let spoken = VERSIONS.iter().find(|(name, _)| versions.iter().any(|version| version == name));
        let known: Vec<&str> = VERSIONS.iter().map(|(name, _)| *name).collect();
        let (_, methods) = spoken.ok_or_else(|| {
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
        let asked = Claim { namespace: meta::namespace(claim).into(), uid: uid.into(), name: of.into() };
        let told: Result<Prepared, _> = self.socket.ask(self.methods[0], Asked { claims: vec![asked] }).await;
        let mut told = told.map_err(|status| format!("NodePrepareResources: {}", refusal(&status)))?;
        let ready = told.claims.remove(uid).ok_or("NodePrepareResources skipped 1 ResourceClaims")?;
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

    /// Calls `NodeUnprepareResources` for a claim.
    pub(super) async fn unprepare(&self, uid: &str, record: &Record) -> Result<(), String> {
        let asked = Claim { namespace: record.namespace.clone(), uid: uid.into(), name: record.name.clone() };
        let told: Result<Unprepared, _> = self.socket.ask(self.methods[1], Asked { claims: vec![asked] }).await;
        let mut told = told.map_err(|status| format!("NodeUnprepareResources: {}", refusal(&status)))?;
        let gone = told.claims.remove(uid).ok_or("NodeUnprepareResources skipped 1 ResourceClaims")?;
        match gone.error.as_str() {
            "" => Ok(()),
            why => Err(format!("NodeUnprepareResources failed for ResourceClaim {}: {why}", record.name)),
        }
    }
}
