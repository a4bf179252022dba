//! The protobuf messages that the driver uses, with the field numbers of the public API.
//! Spec: <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/dra/v1/api.proto>.

use std::collections::HashMap;

use prost::Message;

/// A request to prepare or unprepare claims.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClaimsRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) claims: Vec<Claim>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Claim {
    #[prost(string, tag = "1")]
    pub(crate) namespace: String,
    #[prost(string, tag = "2")]
    pub(crate) uid: String,
    #[prost(string, tag = "3")]
    pub(crate) name: String,
}

/// The results of preparing, by claim UID.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Prepared {
    #[prost(map = "string, message", tag = "1")]
    pub(crate) claims: HashMap<String, PrepareResult>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct PrepareResult {
    #[prost(message, repeated, tag = "1")]
    pub(crate) devices: Vec<Device>,
    #[prost(string, tag = "2")]
    pub(crate) error: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Device {
    #[prost(string, repeated, tag = "1")]
    pub(crate) requests: Vec<String>,
    #[prost(string, tag = "2")]
    pub(crate) pool: String,
    #[prost(string, tag = "3")]
    pub(crate) device: String,
    #[prost(string, repeated, tag = "4")]
    pub(crate) cdi: Vec<String>,
}

/// The results of unpreparing, by claim UID.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Unprepared {
    #[prost(map = "string, message", tag = "1")]
    pub(crate) claims: HashMap<String, UnprepareResult>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct UnprepareResult {
    #[prost(string, tag = "1")]
    pub(crate) error: String,
}

/// One message of the health stream.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct HealthReports {
    #[prost(message, repeated, tag = "1")]
    pub(crate) devices: Vec<DeviceHealth>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeviceHealth {
    #[prost(message, optional, tag = "1")]
    pub(crate) device: Option<DeviceId>,
    /// 1 is healthy and 2 is unhealthy.
    #[prost(int32, tag = "2")]
    pub(crate) health: i32,
    #[prost(int64, tag = "4")]
    pub(crate) timeout_seconds: i64,
    #[prost(string, tag = "5")]
    pub(crate) message: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeviceId {
    #[prost(string, tag = "1")]
    pub(crate) pool: String,
    #[prost(string, tag = "2")]
    pub(crate) device: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Empty {}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Registered {
    #[prost(bool, tag = "1")]
    pub(crate) is_registered: bool,
    #[prost(string, tag = "2")]
    pub(crate) error: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Info {
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(string, tag = "3")]
    pub(crate) endpoint: String,
    #[prost(string, repeated, tag = "4")]
    pub(crate) versions: Vec<String>,
}
