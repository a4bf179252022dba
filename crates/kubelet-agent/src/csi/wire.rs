//! The messages and fields of the CSI v1 node service that the kubelet uses.
//!
//! See <https://github.com/container-storage-interface/spec/blob/master/csi.proto>.

use std::collections::HashMap;

use prost::Message;

/// The types of [`Capability`].
pub(super) const STAGES: i32 = 1;
pub(super) const GIVES_USAGE: i32 = 2;
pub(super) const GROWS: i32 = 3;
pub(super) const TELLS_WRITERS_APART: i32 = 5;
pub(super) const GIVES_TO_GROUP: i32 = 6;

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
pub(super) struct NodeInfo {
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
pub(super) struct Use {
    #[prost(message, optional, tag = "1")]
    pub(super) device: Option<Empty>,
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<MountUse>,
    #[prost(message, optional, tag = "3")]
    pub(super) access: Option<Access>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MountUse {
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
pub(super) struct Stage {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(map = "string, string", tag = "2")]
    pub(super) attached: HashMap<String, String>,
    #[prost(string, tag = "3")]
    pub(super) staging_path: String,
    #[prost(message, optional, tag = "4")]
    pub(super) usage: Option<Use>,
    #[prost(map = "string, string", tag = "5")]
    pub(super) secrets: HashMap<String, String>,
    #[prost(map = "string, string", tag = "6")]
    pub(super) attributes: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Unstage {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) staging_path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Publish {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(map = "string, string", tag = "2")]
    pub(super) attached: HashMap<String, String>,
    #[prost(string, tag = "3")]
    pub(super) staging_path: String,
    #[prost(string, tag = "4")]
    pub(super) target_path: String,
    #[prost(message, optional, tag = "5")]
    pub(super) usage: Option<Use>,
    #[prost(bool, tag = "6")]
    pub(super) read_only: bool,
    #[prost(map = "string, string", tag = "7")]
    pub(super) secrets: HashMap<String, String>,
    #[prost(map = "string, string", tag = "8")]
    pub(super) attributes: HashMap<String, String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Unpublish {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) target_path: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Expand {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) path: String,
    #[prost(message, optional, tag = "3")]
    pub(super) range: Option<Range>,
    #[prost(string, tag = "4")]
    pub(super) staging_path: String,
    #[prost(message, optional, tag = "5")]
    pub(super) usage: Option<Use>,
    #[prost(map = "string, string", tag = "6")]
    pub(super) secrets: HashMap<String, String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Range {
    #[prost(int64, tag = "1")]
    pub(super) required: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(super) struct Expanded {
    #[prost(int64, tag = "1")]
    pub(super) bytes: i64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct UsageOf {
    #[prost(string, tag = "1")]
    pub(super) volume: String,
    #[prost(string, tag = "2")]
    pub(super) path: String,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct UsageTold {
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
