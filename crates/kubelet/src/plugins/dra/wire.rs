//! The DRA messages and fields that the kubelet uses. They are the same in both API versions.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use std::collections::HashMap;

use prost::Message;

/// The request of `NodePrepareResources` and `NodeUnprepareResources`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ClaimsRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) claims: Vec<Claim>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Claim {
    #[prost(string, tag = "1")]
    pub(super) namespace: String,
    #[prost(string, tag = "2")]
    pub(super) uid: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
}

/// The response of `NodePrepareResources`, by claim UID.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PrepareResponse {
    #[prost(map = "string, message", tag = "1")]
    pub(super) claims: HashMap<String, PrepareResult>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PrepareResult {
    #[prost(message, repeated, tag = "1")]
    pub(super) devices: Vec<Device>,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Device {
    #[prost(string, repeated, tag = "1")]
    pub(super) requests: Vec<String>,
    #[prost(string, tag = "2")]
    pub(super) pool: String,
    #[prost(string, tag = "3")]
    pub(super) device: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) cdi: Vec<String>,
}

/// The response of `NodeUnprepareResources`, by claim UID.
#[derive(Clone, PartialEq, Message)]
pub(super) struct UnprepareResponse {
    #[prost(map = "string, message", tag = "1")]
    pub(super) claims: HashMap<String, UnprepareResult>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct UnprepareResult {
    #[prost(string, tag = "1")]
    pub(super) error: String,
}

/// The request of `NodeWatchResources`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct HealthRequest {}

/// One message of the `NodeWatchResources` stream.
#[derive(Clone, PartialEq, Message)]
pub(super) struct HealthResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) devices: Vec<HealthReport>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HealthReport {
    #[prost(message, optional, tag = "1")]
    pub(super) device: Option<DeviceId>,
    /// 1 is healthy and 2 is unhealthy.
    #[prost(int32, tag = "2")]
    pub(super) health: i32,
    #[prost(int64, tag = "4")]
    pub(super) timeout_seconds: i64,
    #[prost(string, tag = "5")]
    pub(super) message: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct DeviceId {
    #[prost(string, tag = "1")]
    pub(super) pool: String,
    #[prost(string, tag = "2")]
    pub(super) device: String,
}
