//! Images' layers, and the registries that they come from.

pub(crate) mod layers;
pub(crate) mod pull;
pub(crate) mod registry;

use image_format::go_json;
use image_format::spec::{Configuration, sha256};

use crate::RuntimeError;

pub(crate) fn parse_configuration(bytes: &[u8]) -> Result<Configuration, RuntimeError> {
    go_json::from_slice(bytes).map_err(|error| RuntimeError::Invalid {
        field: "image configuration",
        value: sha256(bytes),
        reason: error.to_string(),
    })
}
