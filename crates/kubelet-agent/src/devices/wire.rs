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
    pub(super) before_start: bool,
    /// Whether the plugin implements `GetPreferredAllocation`.
    #[prost(bool, tag = "2")]
    pub(super) has_preferences: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Register {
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
pub(super) struct Listed {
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
pub(super) struct Prefer {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<Choice>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Choice {
    #[prost(string, repeated, tag = "1")]
    pub(super) available: Vec<String>,
    #[prost(int32, tag = "3")]
    pub(super) count: i32,
}

/// Device IDs by container: the request of `Allocate` and the response of `GetPreferredAllocation`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Allocate {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<Ids>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Allocated {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<Gear>,
}

/// The changes that a container needs for its devices.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Gear {
    #[prost(map = "string, string", tag = "1")]
    pub(super) env: HashMap<String, String>,
    #[prost(message, repeated, tag = "2")]
    pub(super) mounts: Vec<Mount>,
    #[prost(message, repeated, tag = "3")]
    pub(super) devices: Vec<Node>,
    #[prost(map = "string, string", tag = "4")]
    pub(super) annotations: HashMap<String, String>,
    #[prost(message, repeated, tag = "5")]
    pub(super) cdi: Vec<Named>,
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
pub(super) struct Node {
    #[prost(string, tag = "1")]
    pub(super) target: String,
    #[prost(string, tag = "2")]
    pub(super) source: String,
    #[prost(string, tag = "3")]
    pub(super) access: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Named {
    #[prost(string, tag = "1")]
    pub(super) name: String,
}
