//! The protobuf messages that the driver uses, with the field numbers of the public APIs.
//! Spec: <https://github.com/container-storage-interface/spec/blob/master/csi.proto>,
//! <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/pluginregistration/v1/api.proto>.

use std::collections::HashMap;

use prost::Message;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Empty {}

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

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Registered {
    #[prost(bool, tag = "1")]
    pub(crate) is_registered: bool,
    #[prost(string, tag = "2")]
    pub(crate) error: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct NodeInfo {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(int64, tag = "2")]
    pub(crate) volumes_max: i64,
    #[prost(message, optional, tag = "3")]
    pub(crate) topology: Option<Topology>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Topology {
    #[prost(map = "string, string", tag = "1")]
    pub(crate) segments: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub(crate) all: Vec<Capability>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Capability {
    #[prost(message, optional, tag = "1")]
    pub(crate) rpc: Option<Rpc>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Rpc {
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub(crate) device: Option<Empty>,
    #[prost(message, optional, tag = "2")]
    pub(crate) mount: Option<MountUse>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct MountUse {
    #[prost(string, tag = "1")]
    pub(crate) fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub(crate) options: Vec<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Stage {
    #[prost(string, tag = "1")]
    pub(crate) volume: String,
    #[prost(map = "string, string", tag = "2")]
    pub(crate) attached: HashMap<String, String>,
    #[prost(string, tag = "3")]
    pub(crate) path: String,
    #[prost(message, optional, tag = "4")]
    pub(crate) usage: Option<VolumeCapability>,
    #[prost(map = "string, string", tag = "5")]
    pub(crate) secrets: HashMap<String, String>,
}

/// A volume and a path, the shape of most requests.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct VolumePath {
    #[prost(string, tag = "1")]
    pub(crate) volume: String,
    #[prost(string, tag = "2")]
    pub(crate) path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Publish {
    #[prost(string, tag = "1")]
    pub(crate) volume: String,
    #[prost(string, tag = "3")]
    pub(crate) staged: String,
    #[prost(string, tag = "4")]
    pub(crate) path: String,
    #[prost(message, optional, tag = "5")]
    pub(crate) usage: Option<VolumeCapability>,
    #[prost(bool, tag = "6")]
    pub(crate) read_only: bool,
    #[prost(map = "string, string", tag = "7")]
    pub(crate) secrets: HashMap<String, String>,
    #[prost(map = "string, string", tag = "8")]
    pub(crate) attributes: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Statistics {
    #[prost(message, repeated, tag = "1")]
    pub(crate) usage: Vec<Usage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Usage {
    #[prost(int64, tag = "1")]
    pub(crate) available: i64,
    #[prost(int64, tag = "2")]
    pub(crate) total: i64,
    #[prost(int64, tag = "3")]
    pub(crate) used: i64,
    #[prost(int32, tag = "4")]
    pub(crate) unit: i32,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Grow {
    #[prost(string, tag = "1")]
    pub(crate) volume: String,
    #[prost(string, tag = "2")]
    pub(crate) path: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) range: Option<Range>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Range {
    #[prost(int64, tag = "1")]
    pub(crate) required: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Grown {
    #[prost(int64, tag = "1")]
    pub(crate) bytes: i64,
}
