//! The plugins that the kubelet talks to over gRPC: CSI drivers, device plugins and DRA drivers.

pub mod csi;
pub mod devices;
pub mod dra;
pub mod grpc;
pub mod plugin_watcher;
pub mod pod_resources;
