//! The messages of the plugin registration API.
//!
//! See <https://github.com/kubernetes/kubelet/blob/master/pkg/apis/pluginregistration/v1/api.proto>.

use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Empty {}

/// A plugin's `GetInfo` response.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PluginInfo {
    /// The plugin type, such as `CSIPlugin`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// The plugin's name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The plugin's service socket. Empty means the registration socket.
    #[prost(string, tag = "3")]
    pub endpoint: String,
    /// The supported API versions.
    #[prost(string, repeated, tag = "4")]
    pub versions: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct RegistrationStatus {
    #[prost(bool, tag = "1")]
    pub(super) is_registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}
