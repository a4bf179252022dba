//! The stored form of requests and limits.

use api_json::Map;
use api_views::ResourceRequirements;
use serde::{Deserialize, Serialize};

/// The requests and limits of a container or pod: quantities by resource name.
///
/// Pod checkpoints and container labels hold this type, and outlive an upgrade. Its serialized form must not change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Resource limits.
    pub limits: Map,
    /// Resource requests.
    pub requests: Map,
}

impl Resources {
    pub(crate) fn of(requirements: &ResourceRequirements) -> Self {
        Self { limits: requirements.limits().clone(), requests: requirements.requests().clone() }
    }

    pub(super) fn write_to(&self, requirements: &mut ResourceRequirements) {
        requirements.set_limits(&self.limits);
        requirements.set_requests(&self.requests);
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn stored_form_is_stable() {
        let limits = json!({"memory": "1Gi", "cpu": "1", "example.com/gpu": "2"});
        let resources = Resources::of(&json!({"limits": limits, "claims": [{"name": "gpu"}]}).into());
        let stored = r#"{"limits":{"cpu":"1","example.com/gpu":"2","memory":"1Gi"},"requests":{}}"#;

        assert_eq!(serde_json::to_string(&resources).unwrap(), stored);
        assert_eq!(serde_json::from_str::<Resources>(stored).unwrap(), resources);
    }
}
