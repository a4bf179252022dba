//! Sends the ConfigMap `coredns-custom` to every node's DNS server. It is encoded as a route without rules, which older
//! releases ignore.

use std::collections::BTreeMap;

use api::kinds::config_map::CONFIG_MAP;
use api_views::ConfigMap;
use apiserver::object;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use serde::{Deserialize, Serialize};
use store::View;

/// The ConfigMap's keys and values.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CustomDns {
    /// The text of each file, by its key in the ConfigMap.
    pub corefiles: BTreeMap<String, String>,
}

impl CustomDns {
    /// Copies the ConfigMap's data.
    pub fn of(config_map: &ConfigMap) -> Self {
        let files =
            config_map.data().iter().map(|(key, text)| (key.to_string(), text.as_str().unwrap_or_default().to_owned()));
        Self { corefiles: files.collect() }
    }
}

/// Returns the ConfigMap's storage key.
pub fn key() -> store::Key {
    object::key(&CONFIG_MAP, "kube-system", "coredns-custom")
}

/// Returns its name among the routes.
pub fn object() -> ObjectRef {
    ObjectRef { kind: ObjectKind::Route, namespace: String::new(), name: "coredns-custom".into() }
}

/// Returns the published JSON, or `None` if the ConfigMap does not exist.
pub fn encode(view: &View) -> Option<Vec<u8>> {
    let config_map = ConfigMap::from(object::decode(view.get(&key())?));
    serde_json::to_vec(&CustomDns::of(&config_map)).ok()
}
