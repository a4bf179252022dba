//! The messages and fields of the device plugin API `v1beta1` that the kubelet uses.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/deviceplugin/v1beta1/api.proto>.

use std::collections::HashMap;

use prost::Message;

/// The only API version.
pub(super) const VERSION: &str = "v1beta1";

/// The health of a usable device.
pub(super) const HEALTHY: &str = "Healthy";

#[derive(Clone, PartialEq, Message)]
pub(super) struct Empty {}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Options {
    /// Whether to call `PreStartContainer` before each container start.
    #[prost(bool, tag = "1")]
    pub(super) pre_start_required: bool,
    /// Whether the plugin implements `GetPreferredAllocation`.
    #[prost(bool, tag = "2")]
    pub(super) has_preferences: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct RegisterRequest {
    #[prost(string, tag = "1")]
    pub(super) version: String,
    /// The name of the plugin's socket.
    #[prost(string, tag = "2")]
    pub(super) endpoint: String,
    #[prost(string, tag = "3")]
    pub(super) resource: String,
    #[prost(message, optional, tag = "4")]
    pub(super) options: Option<Options>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ListAndWatchResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) devices: Vec<Device>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Device {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "2")]
    pub(super) health: String,
}

/// A list of device IDs: the request of `PreStartContainer`, and part of [`AllocateRequest`].
#[derive(Clone, PartialEq, Message)]
pub(super) struct Ids {
    #[prost(string, repeated, tag = "1")]
    pub(super) ids: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PreferredAllocationRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<ContainerPreference>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ContainerPreference {
    #[prost(string, repeated, tag = "1")]
    pub(super) available: Vec<String>,
    #[prost(int32, tag = "3")]
    pub(super) count: i32,
}

/// Device IDs by container: the request of `Allocate` and the response of `GetPreferredAllocation`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AllocateRequest {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<Ids>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AllocateResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<ContainerResponse>,
}

/// The changes that a container needs for its devices.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ContainerResponse {
    #[prost(map = "string, string", tag = "1")]
    pub(super) env: HashMap<String, String>,
    #[prost(message, repeated, tag = "2")]
    pub(super) mounts: Vec<Mount>,
    #[prost(message, repeated, tag = "3")]
    pub(super) devices: Vec<DeviceSpec>,
    #[prost(map = "string, string", tag = "4")]
    pub(super) annotations: HashMap<String, String>,
    #[prost(message, repeated, tag = "5")]
    pub(super) cdi: Vec<CdiDevice>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Mount {
    #[prost(string, tag = "1")]
    pub(super) target: String,
    #[prost(string, tag = "2")]
    pub(super) source: String,
    #[prost(bool, tag = "3")]
    pub(super) read_only: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DeviceSpec {
    #[prost(string, tag = "1")]
    pub(super) target: String,
    #[prost(string, tag = "2")]
    pub(super) source: String,
    #[prost(string, tag = "3")]
    pub(super) access: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct CdiDevice {
    #[prost(string, tag = "1")]
    pub(super) name: String,
}
