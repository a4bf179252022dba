//! The messages and fields of the CSI v1 node service that the kubelet uses.
//!
//! See <https://github.com/container-storage-interface/spec/blob/master/csi.proto>.

use std::collections::HashMap;

use prost::Message;

/// The types of [`Capability`].
pub(super) const STAGE_UNSTAGE_VOLUME: i32 = 1;
pub(super) const GET_VOLUME_STATS: i32 = 2;
pub(super) const EXPAND_VOLUME: i32 = 3;
pub(super) const SINGLE_NODE_MULTI_WRITER: i32 = 5;
pub(super) const VOLUME_MOUNT_GROUP: i32 = 6;

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Empty {}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub(super) all: Vec<Capability>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Capability {
    #[prost(message, optional, tag = "1")]
    pub(super) rpc: Option<Rpc>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Rpc {
    #[prost(int32, tag = "1")]
    pub(super) kind: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct NodeGetInfoResponse {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(int64, tag = "2")]
    pub(super) volumes_max: i64,
    #[prost(message, optional, tag = "3")]
    pub(super) topology: Option<Topology>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Topology {
    #[prost(map = "string, string", tag = "1")]
    pub(super) segments: HashMap<String, String>,
}

/// How a volume is accessed: as a block device or as a filesystem.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VolumeCapability {
    #[prost(message, optional, tag = "1")]
    pub(super) device: Option<Empty>,
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub(super) access: Option<Access>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MountVolume {
    #[prost(string, tag = "1")]
    pub(super) fs_type: String,
    #[prost(string, repeated, tag = "2")]
    pub(super) options: Vec<String>,
    #[prost(string, tag = "3")]
    pub(super) group: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Access {
    #[prost(int32, tag = "1")]
    pub(super) mode: i32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StageRequest {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(map = "string, string", tag = "2")]
    pub(super) publish_context: HashMap<String, String>,
    #[prost(string, tag = "3")]
    pub(super) staging_path: String,
    #[prost(message, optional, tag = "4")]
    pub(super) capability: Option<VolumeCapability>,
    #[prost(map = "string, string", tag = "5")]
    pub(super) secrets: HashMap<String, String>,
    #[prost(map = "string, string", tag = "6")]
    pub(super) attributes: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct UnstageRequest {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) staging_path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PublishRequest {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(map = "string, string", tag = "2")]
    pub(super) publish_context: HashMap<String, String>,
    #[prost(string, tag = "3")]
    pub(super) staging_path: String,
    #[prost(string, tag = "4")]
    pub(super) target_path: String,
    #[prost(message, optional, tag = "5")]
    pub(super) capability: Option<VolumeCapability>,
    #[prost(bool, tag = "6")]
    pub(super) read_only: bool,
    #[prost(map = "string, string", tag = "7")]
    pub(super) secrets: HashMap<String, String>,
    #[prost(map = "string, string", tag = "8")]
    pub(super) attributes: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct UnpublishRequest {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) target_path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct ExpandRequest {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) path: String,
    #[prost(message, optional, tag = "3")]
    pub(super) range: Option<CapacityRange>,
    #[prost(string, tag = "4")]
    pub(super) staging_path: String,
    #[prost(message, optional, tag = "5")]
    pub(super) capability: Option<VolumeCapability>,
    #[prost(map = "string, string", tag = "6")]
    pub(super) secrets: HashMap<String, String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct CapacityRange {
    #[prost(int64, tag = "1")]
    pub(super) required: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct ExpandResponse {
    #[prost(int64, tag = "1")]
    pub(super) bytes: i64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct VolumeStatsRequest {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) path: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct VolumeStatsResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) usage: Vec<Usage>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Usage {
    #[prost(int64, tag = "1")]
    pub(super) available: i64,
    #[prost(int64, tag = "2")]
    pub(super) total: i64,
    #[prost(int64, tag = "3")]
    pub(super) used: i64,
    #[prost(int32, tag = "4")]
    pub(super) unit: i32,
}
